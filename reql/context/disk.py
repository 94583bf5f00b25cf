"""The interface through which queries load uncached rows without blocking the serving thread."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from rewinddb.model.catalog import Table
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.responses import DoneCallback

Load = Callable[[DoneCallback], object]
"""Starts loading, and calls its argument when that has ended."""

RowChange = tuple[bytes, bytes | None, bytes | None]
"""(key, old row, new row)"""


class ScanChunk(NamedTuple):
    """The first `limit` rows or index entries of each range. An `index_id` of 0 stands for the primary key."""

    index_id: int
    ranges: Sequence[Range]
    limit: int
    reverse: bool = False


class Disk(Protocol):
    """The cache of the live data. Methods that plan a load return None if everything is cached.

    A load must be started before the query yields, or never.
    """

    @property
    def is_slow(self) -> bool: ...
    def is_cold(self, table_id: int) -> bool:
        """Whether the disk is slow and the table was not just read from the cache alone, so that scans should check."""

    def is_cached(self, table_id: int, key: bytes) -> bool: ...
    def plan_get(self, table_id: int, key: bytes) -> Load | None:
        """Like `plan_rows` for a query that does nothing but read this row."""

    def plan_rows(
        self, table_id: int, keys: Sequence[bytes], is_view: bool, is_write: bool, query: object = None
    ) -> Load | None:
        """Later queries on the rows of a write, or on a single row, wait for this one, which `query` identifies."""

    def plan_unique(self, table: Table, changes: Sequence[RowChange], query: object) -> Load | None:
        """Plans the load of what the check of unique indexes reads. Later queries on the rows wait for this one."""

    def plan_scan(self, table_id: int, chunk: ScanChunk) -> Load | None: ...
    def primary_keys(self, chunk: ScanChunk) -> list[bytes]:
        """Reads the primary keys in a chunk of an index."""


class _NoDisk:
    is_slow = False

    def is_cold(self, table_id: int) -> bool:
        return False

    def is_cached(self, table_id: int, key: bytes) -> bool:
        return True

    def plan_get(self, table_id: int, key: bytes) -> None:
        return None

    def plan_rows(
        self, table_id: int, keys: Sequence[bytes], is_view: bool, is_write: bool, query: object = None
    ) -> None:
        return None

    def plan_unique(self, table: Table, changes: Sequence[RowChange], query: object) -> None:
        return None

    def plan_scan(self, table_id: int, chunk: ScanChunk) -> None:
        return None

    def primary_keys(self, chunk: ScanChunk) -> list[bytes]:
        return []


NO_DISK: Final[Disk] = _NoDisk()
"""For worlds whose reads never need a prefetch."""
