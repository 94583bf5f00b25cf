"""A reader's data access for queries: ensures that reads are as recent as the server's, or forwards the query.

Invariant: NotLeader is raised before any side effect, so the whole query can be forwarded to the server.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import NotLeader
from rewinddb.os_calls import boot_ns
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.ports import FixedRows, LiveRows
from rewinddb.server.readers.log_follower import LogFollower
from rewinddb.server.readers.page import APPLIED, LEASE, SOFT, TERMS_TOLD
from rewinddb.wal.log_tail import EntriesGone

log = logging.getLogger("rewinddb.readers")

PATIENCE_S: Final = 0.25  # a read that would wait longer is forwarded to the server
LOOK_S: Final = 0.001
INLINE_BYTES: Final = 16 << 10  # log bytes applied inline for a point read, blocking other queries


def for_server(why: str = "a reader does not answer this") -> NotLeader:
    """The exception that forwards a query to the server."""
    return NotLeader(why)


class ReaderData:
    """Implements the evaluator's `Data` interface in a reader.

    Args:
        numbers: The slots of the shared page.
        lost: Called when the next log entry is no longer available.
    """

    newest_soft: Final = (0, 0)  # unused: soft writes are tracked on the shared page

    def __init__(
        self, rows: LiveRows, numbers: memoryview, follower: LogFollower, fibers: FiberPool, lost: Callable[[], None]
    ) -> None:
        self._numbers = numbers
        self._follower = follower
        self._fibers = fibers
        self._lost = lost
        self._rows = rows
        self.catalog: Catalog = rows.catalog
        self.get = rows.get
        self.get_many = rows.get_many
        self.scan_rows = rows.scan_rows
        self.scan_index_chunk = rows.scan_index_chunk
        self.scan_index_rows = rows.scan_index_rows
        self.count = rows.count
        self.index_progress = rows.index_progress
        self.view: Callable[[], FixedRows] = rows.view
        self.is_behind = False  # waiting for a new checkpoint; all queries are forwarded

    @property
    def applied_index(self) -> int:
        return self._follower.applied_index

    def can_read(self, log_index: int = 0) -> bool:
        """Whether reads are allowed now: every write acknowledged before this call is applied here."""
        numbers = self._numbers
        if boot_ns() >= numbers[LEASE] or self.is_behind:
            return False
        soft, applied = numbers[SOFT], numbers[APPLIED]
        return soft <= applied and (applied <= self._follower.applied_index or self.follow(applied, INLINE_BYTES))

    def prepare_read(self, read_mode: str) -> None:
        """Waits until the local state is recent enough to read. Raises NotLeader if the server must answer.

        An outdated read sees at least what the server has applied and, while the server is the leader, also the soft
        writes that it has acknowledged.
        """
        if read_mode == "majority":
            raise for_server()
        is_outdated = read_mode == "outdated"
        numbers, fibers = self._numbers, self._fibers
        if self.can_read() or (is_outdated and boot_ns() >= numbers[LEASE] and self._has_servers_state()):
            return
        if fibers.current is None:
            raise for_server()
        applied = numbers[APPLIED]
        until_s = fibers.seconds() + PATIENCE_S
        while not self.is_behind:
            if boot_ns() < numbers[LEASE]:
                wanted = max(numbers[SOFT], applied)
            elif is_outdated:
                wanted = applied
            else:
                break
            if self.follow(min(wanted, numbers[APPLIED])) and self._follower.applied_index >= wanted:
                return
            if fibers.seconds() >= until_s:
                break
            fibers.rest(LOOK_S)
        raise for_server("this reader is behind")

    def _has_servers_state(self) -> bool:
        applied = self._numbers[APPLIED]
        return not self.is_behind and (applied <= self._follower.applied_index or self.follow(applied))

    def catch_up(self) -> None:
        """Applies everything that the server has applied, without a time limit, for work that cannot be forwarded."""
        applied, before = self._numbers[APPLIED], -1
        while before < self._follower.applied_index < applied:
            before = self._follower.applied_index
            self.follow(applied)

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        """`prepare_read` for a single row."""
        self.prepare_read(read_mode)
        return True

    def follow(self, up_to: int, max_bytes: int = INLINE_BYTES) -> bool:
        """Applies up to `max_bytes` of the log towards entry `up_to`. Returns whether it was reached.

        Applies nothing beyond the server's applied index, nor while a TERMS message is in transit to this reader.
        """
        if up_to > self._numbers[APPLIED] or self._numbers[TERMS_TOLD] != self._follower.terms_told:
            return False
        try:
            return self._follower.follow(up_to, max_bytes)
        except EntriesGone as error:
            if not self.is_behind:
                log.warning("this reader needs a newer state: %s", error.message)
                self.is_behind = True
                self._lost()
            return False

    def index_ready(self, index_id: int) -> bool:
        """Returns True, or forwards the query: an index that is not ready here may be ready on the server."""
        if not self._rows.index_ready(index_id):
            raise for_server("the index is not ready here")
        return True

    # -- operations forwarded to the server

    def can_write(self) -> bool:
        return False

    def log_first_index(self) -> NoReturn:
        raise for_server()

    def read_log(self, low: int, high: int, max_bytes: int) -> NoReturn:
        raise for_server()

    def replaced(self, table_id: int, log_index: int) -> NoReturn:
        raise for_server()

    def get_pending(self, table_id: int, key: bytes) -> NoReturn:
        raise for_server()

    def get_pending_many(self, table_id: int, keys: Sequence[bytes]) -> NoReturn:
        raise for_server()

    def commit(self, effects: list[Effect], durability: str, query: Any = None, new: int = 0) -> NoReturn:
        raise for_server()

    promise = commit

    def confirm(self) -> NoReturn:
        raise for_server()

    def change_catalog(self, change: Any, query: Any = None) -> NoReturn:
        raise for_server()

    def hold(self) -> NoReturn:
        raise for_server()

    def sync(self, table_id: int) -> NoReturn:
        raise for_server()


class Elsewhere:
    """A placeholder for a server component that readers lack. Using it forwards the query to the server."""

    def __init__(self, **known: Any) -> None:
        vars(self).update(known)

    def __getattr__(self, name: str) -> Any:
        raise for_server()
