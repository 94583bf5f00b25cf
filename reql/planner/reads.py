"""The reads that replace a filtered table scan: they return the rows that an index names, in primary key order.

Invariant: a row that passes the filters throughout the read is returned exactly once. A read only ever continues after
the scan's last key, so it can leave any chunk, or all the rest, to the scan.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final, Protocol

from rewinddb.model.catalog import Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.datum_types import MAXVAL, MINVAL
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import key_range
from rewinddb.reql.env import Env
from rewinddb.reql.prefetch import prefetch_rows
from rewinddb.reql.profile import TimedData

SCANNED_PER_LOOKUP: Final = 16  # an index is given up once it names more than one row in this many
MAX_CANDIDATES: Final = 50_000  # primary keys that one read sorts and keeps; each has at most about 130 bytes
CHUNK_ENTRIES: Final = 256  # index entries that are read without yielding
CHUNK_RANGES: Final = 32
BUDGET_GROWTH: Final = 8
ENTRIES_PER_SCANNED_ROW: Final = 4  # after a failed attempt to collect candidates

ALL_KEYS: Final = key_range(MINVAL, MAXVAL)  # the bounds of a scan of a whole table

_ScanIndex = Callable[[int, bytes, bytes, int], tuple[list[bytes], list[bytes]]]

Chunk = tuple[list[bytes], bytes]
"""Rows, and the primary key up to which they are complete. The key is empty if no more follow."""


class ScannedTable(Protocol):
    """What a plan needs of a `stored_tables.StoredTable`."""

    table: CatalogTable

    def prefetch(
        self, env: Env, index_id: int, keys: Range, limit: int, reverse: bool = False, with_rows: bool = False
    ) -> None: ...


@dataclass(slots=True)
class IndexPath:
    """Ranges of a secondary index. `only_key` is set if they are one key, whose entries are in primary key order."""

    index: Index
    ranges: list[Range]
    only_key: bytes | None


class PlannedRead:
    """A substitute for the chunks of a table scan. Once `is_abandoned`, the scan reads the rest."""

    __slots__ = ("_source", "is_abandoned")

    def __init__(self, source: ScannedTable) -> None:
        self._source = source
        self.is_abandoned = False

    def chunk(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        """Returns up to `limit` candidates within the primary keys, or None if the scan is to read this chunk."""
        try:
            return self._read(env, keys, limit, reverse)
        except ReqlOpFailedError:  # the index is gone, which the query never named; the scan fails if the table is
            self.is_abandoned = True
            return None

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        raise NotImplementedError

    def _max_lookups(self, env: Env) -> int:
        rows: int = estimation_data(env).count(self._source.table.table_id)
        return max(CHUNK_ENTRIES, rows // SCANNED_PER_LOOKUP)


class KeyList(PlannedRead):
    """Reads the rows of sorted primary keys."""

    __slots__ = ("_keys",)

    def __init__(self, source: ScannedTable, keys: list[bytes]) -> None:
        super().__init__(source)
        self._keys = keys

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk:
        listed, table = self._keys, self._source.table
        begin, end = bisect_left(listed, keys[0]), bisect_left(listed, keys[1])
        chunk = listed[max(begin, end - limit) : end][::-1] if reverse else listed[begin : min(end, begin + limit)]
        if env.world.disk.is_cold(table.table_id):
            prefetch_rows(env, table, chunk)
        rows = list(filter(None, env.data.get_many(table.table_id, chunk)))
        return rows, chunk[-1] if end - begin > limit else b""


class OneKeyRead(PlannedRead):
    """Reads the rows under one index key, chunk by chunk."""

    __slots__ = ("_lookups", "_path")

    def __init__(self, source: ScannedTable, path: IndexPath) -> None:
        super().__init__(source)
        self._path = path
        self._lookups = 0

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        if self._lookups >= CHUNK_ENTRIES and self._lookups >= self._max_lookups(env):
            self.is_abandoned = True
            return None
        source, index = self._source, self._path.index
        [(key, end)] = self._path.ranges
        entries = key if keys[0] == ALL_KEYS[0] else key + keys[0], end if keys[1] == ALL_KEYS[1] else key + keys[1]
        source.prefetch(env, index.index_id, entries, limit, reverse, with_rows=True)
        rows, count, last = env.data.scan_index_rows(index.index_id, source.table.table_id, *entries, limit, reverse)
        self._lookups += count
        env.index_used = index.name
        return rows, last[len(key) :]


class RangeRead(PlannedRead):
    """Collects the primary keys in several keys or ranges of an index, and reads their rows.

    The number of entries is unknown, and the query may need only its first rows. So attempts with growing budgets
    alternate with stretches of the scan, until one succeeds or the index proves too unselective.
    """

    __slots__ = ("_budget", "_collected", "_path", "_rows_to_scan")

    def __init__(self, source: ScannedTable, path: IndexPath) -> None:
        super().__init__(source)
        self._path = path
        self._budget = max(CHUNK_ENTRIES, BUDGET_GROWTH * len(path.ranges))
        self._rows_to_scan = 0
        self._collected: KeyList | None = None

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        while self._collected is None:
            if self.is_abandoned or self._rows_to_scan > 0:
                self._rows_to_scan -= limit
                return None
            self._attempt(env)
        return self._collected.chunk(env, keys, limit, reverse)

    def _attempt(self, env: Env) -> None:
        budget = self._budget
        most = MAX_CANDIDATES if budget == CHUNK_ENTRIES else min(self._max_lookups(env), MAX_CANDIDATES)
        found = self._collect(env, min(budget, most)) if len(self._path.ranges) <= most else None
        if found is not None:
            self._collected = KeyList(self._source, sorted(found))
            env.index_used = self._path.index.name
        elif budget >= most:
            self.is_abandoned = True
        else:
            self._budget = budget * BUDGET_GROWTH
            self._rows_to_scan = 0 if env.records_reads else budget // ENTRIES_PER_SCANNED_ROW

    def _collect(self, env: Env, budget: int) -> set[bytes] | None:
        """Reads one state of the index: otherwise a row could move from an unread key to one that was read."""
        ranges = self._path.ranges
        if budget <= CHUNK_ENTRIES and len(ranges) <= CHUNK_RANGES:
            for keys in ranges:
                self._source.prefetch(env, self._path.index.index_id, keys, budget)
            return self._primary_keys(env, env.data.scan_index_chunk, budget, may_yield=False)
        if _untimed(env) is not env.world.data:  # a snapshot already
            return self._primary_keys(env, env.data.scan_index_chunk, budget, may_yield=True)
        with closing(env.data.view()) as view:
            scan = view.scan_index_chunk
            if isinstance(env.data, TimedData):
                scan = env.data.timed_index_scan(scan)
            return self._primary_keys(env, scan, budget, may_yield=True)

    def _primary_keys(self, env: Env, scan: _ScanIndex, budget: int, may_yield: bool) -> set[bytes] | None:
        """Returns the primary keys of all entries, or None if there are at least `budget`."""
        index_id = self._path.index.index_id
        found: set[bytes] = set()
        for low, high in self._path.ranges:
            start: bytes | None = low
            while start is not None:
                limit = min(budget, CHUNK_ENTRIES)
                if may_yield:
                    env.maybe_yield()
                    self._source.prefetch(env, index_id, (start, high), limit)
                entries, keys = scan(index_id, start, high, limit)
                found.update(keys)
                budget -= len(keys)
                if not budget:
                    return None
                start = entries[-1] + b"\0" if len(keys) == limit else None
        return found


def estimation_data(env: Env) -> Any:
    """The data for reads that only guide a choice. They are neither profiled nor a cause of conflicts."""
    return env.world.data if env.records_reads else _untimed(env)


def _untimed(env: Env) -> Any:
    data: Any = env.data
    return data.untimed if isinstance(data, TimedData) else data
