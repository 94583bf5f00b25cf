"""The interface of the commit gate, through which every row write enters the log.

`server/data/commit` implements it for the live data, and `server/data/attempt` for an atomic query.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ErasedKeys
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.reql.context.row_check import RowCheck

Subscribe = Callable[[DoneCallback], object]
"""Arranges for `done` to be called once the writes are applied, or with the error."""

JobEffects = Callable[[Catalog], list[Effect]]
"""Returns the effects that record a job's state, given the catalog at the end of the log. Raises to abort the entry."""

TABLE_DROPPED: Final = "The table was dropped or replaced while it was being written."


class TableDropped(ReqlOpFailedError):
    """The table of a write does not exist at the end of the log."""


class WriteDeclined(Exception):
    """`Data.write_row` wrote nothing. A batch will wait where necessary, or report the reason."""


class RowBatch(ABC):
    """Writes to one table that become one log entry. The fiber must not yield until it commits or abandons them.

    Attributes:
        effects: The writes so far. Only the batch may change them.
        rows: The newest version of each row in the batch; None if it is deleted.
        size: The bytes of the rows.
        new: The number of rows that did not exist before.
        hook: The write hook that the table has at the batch's place in the log.
        erased: The keys that were erased since the query began. It may have read their rows, and must not insert them.
    """

    __slots__ = ("_check", "_table_id", "effects", "erased", "hook", "new", "rows", "size")

    def __init__(self, table_id: int, check: RowCheck | None, hook: dict[str, Any] | None = None) -> None:
        self.hook = hook
        self.erased: ErasedKeys | None = None
        self._table_id = table_id
        self._check = check
        self.effects: list[Effect] = []
        self.rows: dict[bytes, bytes | None] = {}
        self.size = 0
        self.new = 0

    @property
    def has_checks(self) -> bool:
        """Whether `put` can refuse a row."""
        return self._check is not None

    def put(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Replaces the newest version of a row. None means no row. Adds nothing if it raises ConstraintViolation."""
        if self._check is not None and (violation := self._check.claim(key, old, new)) is not None:
            raise violation
        if new is None:
            self.effects.append((DELETE_ROW, self._table_id, key))
        else:
            self.effects.append((PUT_ROW, self._table_id, key, new))
            self.size += len(new)
            if old is None:
                self.new += 1
        self.rows[key] = new

    @abstractmethod
    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        """Proposes the entry, if it has any effect. Returns once it is applied ("hard") or in the log ("soft")."""

    @abstractmethod
    def promise(self, durability: str) -> Subscribe | None:
        """Like `commit` for a query's last write, but leaves the wait to the caller. None if there is no need."""
