"""The query engine's side of unique indexes: what writers call, and the error of a violation.

`server/data/unique` does the checks, and docs/unique-indexes.md describes them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from rewinddb.model import datum as d
from rewinddb.model.errors import ReqlOpFailedError


class Duplicate(NamedTuple):
    """A write was refused because the row with the primary key `holder` has one of its keys in an index."""

    index_name: str
    holder: bytes


class UniqueGuard(Protocol):
    """Checks a series of writes to one table against the end of the log and against each other.

    The results hold only until the fiber yields, so the accepted writes must be proposed before. `size` is its
    memory in bytes.
    """

    size: int

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> Duplicate | None:
        """Accepts the write, or returns why not."""

    def claim_together(
        self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]
    ) -> dict[bytes, Duplicate]:
        """Checks the new rows of one log entry, which may swap keys. Returns those that must be left out.

        Must be the only call on this guard.
        """


class UniqueChecks(Protocol):
    """The unique indexes of a server. After a restore or a failover, it may have to build them first."""

    def wait_until_ready(self, table_id: int) -> None:
        """Waits for a limited time."""

    def guard(self, table_id: int) -> UniqueGuard | None:
        """None if there is nothing to check. Raises ReqlOpFailedError if an index is not built yet."""


def duplicate_error(index: str, existing: bytes | None, new: bytes | None) -> ReqlOpFailedError:
    """Has the form of RethinkDB's error for a duplicate primary key."""
    rows = (d.print_datum(d.loads(row)) for row in (existing, new) if row is not None)
    return ReqlOpFailedError("\n".join((f"Duplicate key in unique index `{index}`:", *rows)))
