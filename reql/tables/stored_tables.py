"""Read access to stored tables: key lookups, and primary and secondary index scans that return rows as JSON text.

Between chunks a scan holds only its last key. Every read is prepared here, which keeps the query at one state
(`context/read_state`). If its table or index is dropped meanwhile, the next chunk raises.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any, Final

from rewinddb.model.catalog import Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.column_blocks import RowWatch
from rewinddb.model.errors import ReqlError, ReqlOpFailedError, ReqlQueryLogicError, transient_failure, wrong_name
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.succession import replaced_cluster, succession_of
from rewinddb.model.values.key_splits import Range, split_points, split_range
from rewinddb.model.values.keys import bound_key, key_range, prefix_range, primary_key_bytes
from rewinddb.reql.context.disk import ScanChunk
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.context.prefetch import prefetch_rows, prefetch_scan
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.reql.planner.plan import Order, RowFilter
from rewinddb.reql.planner.reads import ALL_KEYS, FirstRowsRead, PlannedRead, RowList
from rewinddb.reql.planner.scans import PlannedScan, ScanRequest
from rewinddb.reql.planner.table_indexes import TableIndexes
from rewinddb.reql.runtime.partial_decoding import CachedRows
from rewinddb.reql.runtime.stored_values import Conditions, Table, TableSlice
from rewinddb.reql.streams.operations import Rows, reads_of
from rewinddb.reql.streams.row_sources import IteratorStream, chunked
from rewinddb.reql.streams.stream_base import FIRST_CHUNK, MAX_CHUNK, Stream, texts_of
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.tables.cached_scans import CachedScan
from rewinddb.reql.tables.filtered_scans import FilteredScan
from rewinddb.reql.tables.index_conditions import InIndexRanges, InIndexSlice

FIRST_ENTRIES: Final = 64  # first chunk of an index scan or a bounded range, so that a short one needs no second
MIN_WANTED: Final = 4  # first chunk of a planned read that may stop early
EMPTY_RANGE: Final[Range] = (b"", b"")  # a range without keys
RANGES_PER_YIELD: Final = 32  # index ranges read between two yields
PREFETCHED_RANGES: Final = 8  # index ranges that one lookup loads from the disk in parallel


class StoredTable:
    """Implements `TableSource` for a table in the catalog."""

    __slots__ = ("_indexes", "db_name", "primary_key", "table", "traffic", "uuid")

    def __init__(self, table: CatalogTable, db_name: str, traffic: TableCounters) -> None:
        self.table = table
        self.traffic = traffic
        self.db_name = db_name
        self.uuid = table.uuid
        self.primary_key = table.primary_key
        self._indexes: TableIndexes | None = None

    def indexes(self) -> TableIndexes:
        """The indexes as of the first call. A query gets a new `StoredTable` after each change of the catalog."""
        if self._indexes is None:
            self._indexes = TableIndexes(self.table)
        return self._indexes

    def count_chunk(self, env: Env, rows: list[bytes]) -> None:
        """Counts rows that a query has read together."""
        self.traffic.add_chunk(rows)
        env.rows_read += len(rows)

    def get(self, env: Env, key: Any) -> bytes | None:
        """The row's JSON text; raises RethinkDB's errors for data that cannot be keys."""
        encoded = primary_key_bytes(key, env.pace if key.__class__ is list else never_yield)
        if env.permissions is not None:
            env.permissions.require("read", self.table.database, self.uuid)
        table_id = self.table.table_id
        if env.world.disk.is_slow:  # first, so that the state has the writes of this row that waited for the same load
            prefetch_rows(env, self.table, [encoded])
        if env.state is None or not env.read_prepared:
            env.prepare_get(table_id, encoded)
        if env.read_mode == "majority" or env.world.data.catalog.derived(replaced_cluster):
            require_current_rows(env)
        self.traffic.read += 1
        env.rows_read += 1
        row: bytes | None = env.rows.get(table_id, encoded)
        return row

    def get_many(self, env: Env, keys: Sequence[Any]) -> list[bytes | None]:
        encoded = list(map(primary_key_bytes, keys, repeat(env.pace)))
        self.prepare_read(env)
        if env.world.disk.is_cold(self.table.table_id):
            prefetch_rows(env, self.table, encoded)
        return self.read_rows(env, encoded)

    def read_rows(self, env: Env, keys: list[bytes]) -> list[bytes | None]:
        """Reads and counts the rows of encoded keys. The read must be prepared."""
        rows: list[bytes | None] = env.rows.get_many(self.table.table_id, keys)
        found = list(filter(None, rows))
        self.count_chunk(env, found)
        self.traffic.read += len(keys) - len(found)
        return rows

    def prefetch(
        self, env: Env, index_id: int, keys: Range, limit: int, reverse: bool = False, with_rows: bool = False
    ) -> None:
        """Waits until a chunk of a scan is cached, if the disk is slow. Other queries may run meanwhile."""
        if env.world.disk.is_cold(self.table.table_id):
            prefetch_scan(env, self.table, ScanChunk(index_id, [keys], limit, reverse), with_rows)

    def count(self, env: Env) -> int:
        """The exact number of rows, without reading them."""
        self.prepare_read(env)
        rows: int = env.rows.count(self.table.table_id)
        return rows

    def doc_counts(self, env: Env) -> list[int]:
        """The number of rows in each shard as RethinkDB estimates it: one too many for each of its 8 hash shards
        that has any. Shards are configuration only, so they share the rows evenly."""
        count = self.count(env)
        shards = self.table.options.get("shards", 1)
        whole, rest = divmod(count + min(count, 8), shards)
        return [whole + (at < rest) for at in range(shards)]

    def prepare_read(self, env: Env) -> None:
        """Must be called before each read, since the user's permission may have been revoked."""
        if env.permissions is not None:
            env.permissions.require("read", self.table.database, self.uuid)
        env.prepare_rows()
        if env.read_mode == "majority" or env.world.data.catalog.derived(replaced_cluster):
            require_current_rows(env)

    def index(self, env: Env, name: str) -> Index:
        """The secondary index of that name, when it can be read."""
        index = self.table.indexes.get(name)
        if index is None:
            raise wrong_name(f"Index `{name}` was not found on table `{self.db_name}.{self.table.name}`.")
        if env.resolved.setdefault((self.table.table_id, name), index.index_id) != index.index_id:
            raise transient_failure(
                f"Index `{name}` of table `{self.db_name}.{self.table.name}` was replaced while the query was using it."
            )
        if not env.rows.index_ready(index.index_id):
            env.rows.count(self.table.table_id)  # raises if the whole table is gone
            raise ReqlOpFailedError(
                f"Index `{name}` on table `{self.db_name}.{self.table.name}` "
                "was accessed before its construction was finished."
            )
        env.index_used = name
        return index

    def ordered_index(self, env: Env, name: str) -> Index:
        """Like `index`, but rejects geospatial indexes, which have no order."""
        index = self.index(env, name)
        if index.definition.get("geo"):
            raise _geospatial_error(name)
        return index

    def stream(self, env: Env, table: Table, part: TableSlice) -> Stream:
        """Returns the rows of a slice, in its order if it has one. Errors are deferred until the stream is read."""
        pace = env.fibers.maybe_yield
        try:
            if part.index is None or part.index == self.primary_key:
                bounds = ALL_KEYS
                if part.bounded:
                    bounds = key_range(part.low, part.high, part.low_open, part.high_open, primary=True, pace=pace)
                scan: Stream = TableScan(self, bounds, part)
            else:
                index = self.ordered_index(env, part.index)
                bounds = key_range(part.low, part.high, part.low_open, part.high_open, pace=pace)
                scan = IndexScan(self, index, bounds, part)
        except ReqlError as error:
            scan = TableScan(self, EMPTY_RANGE, part) if part.is_empty(pace) else FailingStream(error)
        scan.ordered = part.sorting != 0
        return scan

    def get_all(self, env: Env, table: Table, keys: list[Any], index_name: str | None) -> Stream:
        """The rows under any of the keys, as often as the key is given."""
        pace = env.pace
        if index_name is None or index_name == self.primary_key:
            return PrimaryKeyLookup(self, list(map(primary_key_bytes, stepwise(keys, pace), repeat(pace))), keys)
        try:
            index = self.index(env, index_name)
            ranges = list(map(_entry_range, stepwise(keys, pace), repeat(pace)))
            if index.definition.get("geo"):
                raise _geospatial_error(index_name)
            return IndexLookup(self, index, keys, ranges)
        except ReqlError as error:
            return FailingStream(error)


def _geospatial_error(name: str) -> ReqlError:
    return ReqlQueryLogicError(
        f"Index `{name}` is a geospatial index.  Only get_nearest and get_intersecting can use a geospatial index."
    )


class RangeScan(FilteredScan):
    """A scan in primary key or secondary index order. Implements `RangeSource`.

    `part` is the requested slice, for `changes`. With filters, it may skip rows that cannot pass (`planner`).
    """

    __slots__ = (
        "_done",
        "_has_scanned",
        "_high",
        "_limit",
        "_low",
        "_planned",
        "ends",
        "is_reverse",
        "may_wait",
        "part",
    )
    source: StoredTable
    has_texts = True
    is_stored = True
    growth = 4  # factor by which each chunk is larger than the last

    def __init__(self, source: StoredTable, bounds: Range, part: TableSlice, first_chunk: int) -> None:
        super().__init__(source)
        self.part = part
        self.is_reverse = part.sorting < 0
        self.ends: Callable[[], bool] | None = None
        self.may_wait = True  # whether other queries may run while a chunk is loaded from the disk
        self._limit = first_chunk
        self._planned: PlannedRead | None = None
        self._has_scanned = False
        self.restrict(*bounds)

    @property
    def scan(self) -> RangeScan:
        return self

    @property
    def scan_id(self) -> tuple[int, int]:
        """The table ID and the index ID."""
        raise NotImplementedError

    @property
    def rest(self) -> Range | None:
        return None if self._done else (self._low, self._high)

    def restrict(self, low: bytes, high: bytes) -> None:
        """Also discards the plan: a scan is divided into parts only if it has none."""
        self._low, self._high = low, high
        self._done = low >= high
        self._expanding.clear()
        self._may_plan = False

    def expect_output(self, rows: int) -> None:
        super().expect_output(rows)
        if self._request is not None and rows <= FIRST_ENTRIES:
            self._request.wanted = rows
        elif self._request is None and self.operations and all(one.kind == "map" for one in self.operations):
            self._limit = min(self._limit, max(rows, FIRST_CHUNK))

    def source_texts(self, env: Env) -> list[bytes] | None:
        if self._request is None:
            return self._scan_chunk(env) if self._may_read(env) else None
        if self._failure is not None:
            raise self._failure
        if env.is_live:
            with self._depending_on_matches(env):
                return self._requested_texts(env, self._request)
        return self._requested_texts(env, self._request)

    def _requested_texts(self, env: Env, request: ScanRequest) -> list[bytes] | None:
        """A plan ignores `ends`, since parallel scans would read all the rows that it skips."""
        if not self._may_plan:
            return self._searched(env, self._scan_chunk(env)) if self._may_read(env) else None
        if self._done:
            return None
        self.source.prepare_read(env)
        if self._planned is None and env.world.plans_filters:
            if not self._has_scanned and self._scans_first(env, request):
                self._has_scanned, self._limit = True, min(self._limit, self.chunk_size.rows)
                return self._scan_chunk(env)
            self._adopt(request, *self._plan(env, request))
        if self._planned is None or self._done:
            self._may_plan = False
            return self._requested_texts(env, request)
        self._limit = limit = min(self._limit, self.chunk_size.rows, self.source.traffic.chunk_rows)
        chunk = self._planned.chunk(env, (self._low, self._high), limit, self.is_reverse)
        if chunk is None:
            if self._planned.is_abandoned:
                self._may_plan, self._planned = False, None
                request.advise(env, self.source)
            return self._scan_chunk(env)
        rows, last = chunk
        self._advance(limit if last else 0, last)
        return rows

    def _adopt(self, request: ScanRequest, bounds: Range | None, planned: PlannedRead | None) -> None:
        self._planned = planned
        if bounds is not None:
            self._low, self._high = max(self._low, bounds[0]), min(self._high, bounds[1])
            self._done = self._low >= self._high
        if isinstance(planned, FirstRowsRead):
            self.is_reverse = planned.order.is_descending  # a sort follows, which has no ties
            self.expect(planned.order.limit)
        elif planned is not None or bounds is not None:
            self._limit = max(request.wanted, MIN_WANTED) if request.wanted else FIRST_ENTRIES

    def _scans_first(self, env: Env, request: ScanRequest) -> bool:
        return False

    def _plan(self, env: Env, request: ScanRequest) -> PlannedScan:
        raise NotImplementedError

    def _scan_chunk(self, env: Env) -> list[bytes]:
        raise NotImplementedError

    def cut(self, env: Env, keys: Range, count: int) -> list[Range]:
        first, last = (self._next_key(env, *keys, reverse) for reverse in (False, True))
        return split_range(keys, split_points(first, last, count))

    def _next_key(self, env: Env, low: bytes, high: bytes, reverse: bool) -> bytes:
        """The first key of a range, or the last one; empty if there is none."""
        raise NotImplementedError

    def expect(self, rows: int) -> None:
        self._limit = max(1, min(rows, MAX_CHUNK))

    def _may_read(self, env: Env) -> bool:
        """Whether there is more to read."""
        if self._done or (self.ends is not None and self.ends()):
            return False
        self.source.prepare_read(env)
        if self.operations:
            self._limit = min(self._limit, self.chunk_size.rows)
        return True

    def prefetch(self, env: Env, with_rows: bool = True) -> None:
        """Waits until the next chunk is cached, if the disk is slow."""
        if self.may_wait:
            index_id, keys = self.scan_id[1], (self._low, self._high)
            began_s = env.world.seconds()
            self.source.prefetch(env, index_id, keys, self._limit, self.is_reverse, with_rows and index_id != 0)
            self.chunk_size.note_wait(env.world.seconds() - began_s)

    def _advance(self, count: int, last: bytes) -> None:
        """Advances past `count` rows, the last of which had the key `last`."""
        limit = self._limit
        if count < limit:
            self._done = True
        elif self.is_reverse:
            self._high = last
        else:
            self._low = last + b"\x00"
        self._limit = min(limit * self.growth, MAX_CHUNK)

    def is_over(self) -> bool:
        return self._done and not self._expanding and self._failure is None

    def is_exhausted(self) -> bool:
        return self.part.is_empty(never_yield)


class TableScan(RangeScan):
    """Rows in the order of their primary keys."""

    __slots__ = ("_cached",)

    def __init__(self, source: StoredTable, bounds: Range, part: TableSlice) -> None:
        super().__init__(source, bounds, part, FIRST_CHUNK if bounds is ALL_KEYS else FIRST_ENTRIES)
        self._cached: CachedScan | None = None

    def source_texts(self, env: Env) -> list[bytes] | None:
        """With the cache, it returns only the rows that pass the leading filters."""
        if self._limit < MAX_CHUNK or not self._filter_count or not self._may_use_cache(env):
            return super().source_texts(env)
        if self._cached is None or not self._cached.is_for_filters:
            self._cached = CachedScan.of_filters(self.operations[: self._filter_count], self._required_keys(env))
        cached = self._cached
        found = self._next_chunk(env, cached)
        if not isinstance(found, CachedRows):
            return found
        try:
            passing = Stream._operate(self, env, found.rows, 0, cached.filter_count)
        except ReqlError:  # the operations decide whether it counts
            passing = found.rows
        return found.read(texts_of(passing, found.rows, found.keys))

    def source_rows(self, env: Env) -> list[bytes] | CachedRows | None:
        if self._limit < MAX_CHUNK or not self._may_use_cache(env):
            return super().source_texts(env)
        if self._cached is None and (fields := self.fields()) is not None:
            self._cached = CachedScan(fields, reads_of(self.operations, self.terminal_reads), self._required_keys(env))
        if self._cached is None or self._cached.is_for_filters:
            return self.source_texts(env)
        return self._next_chunk(env, self._cached)

    def apply_operations(self, env: Env, cached: CachedRows) -> tuple[Rows, list[bytes]]:
        """Like `filtered`, but returns the keys of the rows in place of their texts."""
        passing = self._operate(env, cached.rows, 0)
        return passing, texts_of(passing, cached.rows, cached.keys)

    def watch(self, env: Env) -> RowWatch | None:
        """Opens a watch for all rows that it has yet to return, unless it may have read some of them already."""
        if self._planned is not None or self._cached is not None or not self.keeps_texts():
            return None
        table = env.rows.cached_table(self.source.table.table_id)
        return None if table is None else table.watch()

    def _may_use_cache(self, env: Env) -> bool:
        """Whether it reads every row in key order, in full chunks, and from a disk that need not be waited for."""
        return not (
            self._may_plan
            or self.is_reverse
            or not self.may_wait
            or self._failure is not None
            or self.chunk_size.rows < MAX_CHUNK
            or env.is_live
            or env.world.disk.is_cold(self.source.table.table_id)
        )

    def _next_chunk(self, env: Env, cached: CachedScan) -> list[bytes] | CachedRows | None:
        """Returns the next rows from the cache, or else their texts, and then marks their range for the next scan."""
        if not self._may_read(env):
            return None
        source, low = self.source, self._low
        self._limit = limit = min(self._limit, source.traffic.chunk_rows)
        table = env.rows.cached_table(source.table.table_id) if cached.is_worthwhile else None
        if table is not None and (chunk := cached.cursor.read(table, (low, self._high), limit)) is not None:
            source.traffic.read += chunk.row_count
            env.rows_read += chunk.row_count
            self._advance(chunk.row_count, chunk.last)
            return cached.rows_of(chunk, partial(_stored_texts, env, source.table.table_id))
        texts = self._scan_chunk(env)
        if table is not None:
            table.mark((low, self._high if self._done else self._low), len(texts), limit)
        return self._searched(env, texts) if self._request is not None else texts

    def narrow_sort(self, filters: Sequence[RowFilter], order: Order | None) -> bool:
        """Hints that its rows are sorted and then filtered, and that only the first matter. The planner must be on.

        Returns whether a plan may skip rows. If so, the scan applies those filters, and see `raise_failure`.
        """
        request = self._open_request()
        request.filters += filters
        if not self.is_reverse and not self.part.bounded and all(one.is_repeatable for one in request.filters):
            request.order = order
        if not request.may_skip_rows(self.source):
            return False
        self._keep_failing_rows(filters)
        return True

    def sorted_texts(self, env: Env) -> list[bytes] | None:
        """Ends the scan and returns the first rows of `narrow_sort` in order, if a plan can. It must be unread."""
        request = self._request
        if request is None or request.order is None or self._planned is not None or not self._may_plan:
            return None
        self.source.prepare_read(env)
        if env.is_live:
            with self._depending_on_matches(env):
                bounds, planned = self._plan(env, request)
        else:
            bounds, planned = self._plan(env, request)
        if isinstance(planned, RowList) and planned.sorted_rows is not None:
            self._done = True
            return planned.sorted_rows
        self._adopt(request, bounds, planned)
        self._may_plan = planned is not None
        return None

    def _scans_first(self, env: Env, request: ScanRequest) -> bool:
        return request.scans_first(env)

    def _plan(self, env: Env, request: ScanRequest) -> PlannedScan:
        return request.plan_table_scan(env, self.source)

    @property
    def scan_id(self) -> tuple[int, int]:
        return self.source.table.table_id, 0

    def _next_key(self, env: Env, low: bytes, high: bytes, reverse: bool) -> bytes:
        key: bytes = env.rows.scan_rows(self.source.table.table_id, low, high, 1, reverse)[1]
        return key

    def _scan_chunk(self, env: Env) -> list[bytes]:
        table_id, traffic = self.source.table.table_id, self.source.traffic
        self._limit = min(self._limit, traffic.chunk_rows)
        if env.world.disk.is_cold(table_id):
            self.prefetch(env)
        rows, last = env.rows.scan_rows(table_id, self._low, self._high, self._limit, self.is_reverse)
        self.source.count_chunk(env, rows)
        self._advance(len(rows), last)
        return rows


def _stored_texts(env: Env, table_id: int, keys: list[bytes]) -> list[bytes]:
    """Returns the rows of keys that a scan has found in the query's state, and has counted."""
    texts: list[Any] = env.rows.get_many(table_id, keys)
    if None in texts:  # a query that writes continues after an erasure, but without its rows
        raise transient_failure("Rows were erased while the query was using them.")
    return texts


class IndexScan(RangeScan):
    """Rows in the order of a secondary index."""

    __slots__ = ("index",)
    growth = 2

    def __init__(self, source: StoredTable, index: Index, bounds: Range, part: TableSlice) -> None:
        super().__init__(source, bounds, part, FIRST_ENTRIES)
        self.index = index

    @property
    def scan_id(self) -> tuple[int, int]:
        return self.source.table.table_id, self.index.index_id

    @property
    def conditions(self) -> Conditions:
        return (InIndexSlice(self.index, self.part),)

    def _next_key(self, env: Env, low: bytes, high: bytes, reverse: bool) -> bytes:
        return next_entry(env, self.index, low, high, reverse)

    def entries(self, env: Env, with_rows: bool = False) -> tuple[list[bytes], list[bytes]] | None:
        """The next index keys and primary keys; None at the end. `with_rows` prefetches their rows."""
        if not self._may_read(env):
            return None
        self.prefetch(env, with_rows)
        index_keys, keys = env.rows.scan_index_chunk(
            self.index.index_id, self._low, self._high, self._limit, self.is_reverse
        )
        self.source.traffic.read += len(keys)
        env.rows_read += len(keys)
        self._advance(len(keys), index_keys[-1] if index_keys else b"")
        return index_keys, keys

    def source_count(self, env: Env) -> int | None:
        found = self.entries(env)
        return None if found is None else len(found[1])

    def _plan(self, env: Env, request: ScanRequest) -> PlannedScan:
        return request.plan_index_scan(env, self.source, self.index)

    def _scan_chunk(self, env: Env) -> list[bytes]:
        traffic = self.source.traffic
        self._limit = min(self._limit, traffic.chunk_rows)
        if env.world.disk.is_cold(self.source.table.table_id):
            self.prefetch(env)
        rows, count, last = env.rows.scan_index_rows(
            self.index.index_id, self.source.table.table_id, self._low, self._high, self._limit, self.is_reverse
        )
        self.source.count_chunk(env, rows)
        self._advance(count, last)
        return rows


def next_entry(env: Env, index: Index, low: bytes, high: bytes, reverse: bool) -> bytes:
    """The first key of an index in a range, or the last one; empty if there is none."""
    keys: list[bytes] = env.rows.scan_index_chunk(index.index_id, low, high, 1, reverse)[0]
    return keys[0] if keys else b""


class PrimaryKeyLookup(Stream):
    """get_all by primary key."""

    __slots__ = ("_at", "_encoded", "keys", "source")
    has_texts = True
    is_stored = True

    def __init__(self, source: StoredTable, encoded: list[bytes], keys: list[Any]) -> None:
        super().__init__()
        self.source = source
        self.keys = keys
        self._encoded = sorted(encoded)
        self._at = 0

    def source_texts(self, env: Env) -> list[bytes] | None:
        at = self._at
        if at >= len(self._encoded):
            return None
        self.source.prepare_read(env)
        keys = self._encoded[at : at + min(self.chunk_size.rows, self.source.traffic.chunk_rows)]
        if env.world.disk.is_cold(self.source.table.table_id):
            prefetch_rows(env, self.source.table, keys)
        self._at = at + len(keys)
        return list(filter(None, self.source.read_rows(env, keys)))

    def is_over(self) -> bool:
        return self._at >= len(self._encoded) and not self._expanding


def _entry_range(key: Any, pace: MaybeYield = never_yield) -> Range:
    """The range of an index's entries under a key."""
    return prefix_range(bound_key(key, primary=False, pace=pace))


class IndexLookup(Stream):
    """get_all by secondary index: one range for each key, in the order of the keys' bytes."""

    __slots__ = ("_high", "_key_ranges", "_limit", "_low", "_ranges", "_target_rows", "ends", "index", "keys", "source")
    has_texts = True
    is_stored = True
    is_reverse = False

    def __init__(self, source: StoredTable, index: Index, keys: list[Any], ranges: list[Range]) -> None:
        super().__init__()
        self.source = source
        self.index = index
        self.keys = keys
        self.ends: Callable[[], bool] | None = None
        self._key_ranges = sorted(ranges, reverse=True)
        self._ranges = self._key_ranges.copy()  # the remaining ranges
        self._low = self._high = b""  # the remainder of the current range
        self._target_rows = self._limit = FIRST_ENTRIES

    @property
    def conditions(self) -> Conditions:
        return (InIndexRanges(self.index, self._key_ranges),)

    @property
    def scan(self) -> IndexLookup | None:
        ranges = self._key_ranges
        return self if len(ranges) == 1 or len(set(ranges)) == len(ranges) else None

    @property
    def scan_id(self) -> tuple[int, int]:
        return self.source.table.table_id, self.index.index_id

    @property
    def rest(self) -> Range | None:
        if not self._ranges:
            return (self._low, self._high) if self._low else None
        return self._low or self._ranges[-1][0], self._ranges[0][1]

    def restrict(self, low: bytes, high: bytes) -> None:
        self._ranges = self._within(low, high)
        self._low = b""
        self._expanding.clear()

    def cut(self, env: Env, keys: Range, count: int) -> list[Range]:
        ranges = self._within(*keys)[::-1]
        if len(ranges) >= count:
            boundaries = [ranges[len(ranges) * at // count][0] for at in range(count)]
        else:
            boundaries = []
            for low, high in ranges:
                first, last = (next_entry(env, self.index, low, high, reverse) for reverse in (False, True))
                boundaries += [low, *split_points(first, last, -(-count // len(ranges)))]
        return split_range(keys, boundaries[1:])

    def _within(self, low: bytes, high: bytes) -> list[Range]:
        return [(max(first, low), min(last, high)) for first, last in self._key_ranges if first < high and last > low]

    def expect(self, rows: int) -> None:
        self._target_rows = max(1, min(rows, MAX_CHUNK))

    def source_texts(self, env: Env) -> list[bytes] | None:
        if (not self._low and not self._ranges) or (self.ends is not None and self.ends()):
            return None
        source = self.source
        source.prepare_read(env)
        table_id, index_id = source.table.table_id, self.index.index_id
        rows: list[bytes] = []
        max_rows = min(self.chunk_size.rows, source.traffic.chunk_rows)
        target_rows = min(self._target_rows, max_rows)
        is_cold = env.world.disk.is_cold(table_id)
        for _ in range(self._prefetch(env, target_rows, max_rows) if is_cold else RANGES_PER_YIELD):
            if not self._low:
                if not self._ranges:
                    break
                self._low, self._high = self._ranges.pop()
                self._limit = target_rows
            limit = min(self._limit, max_rows)
            more, _, last = env.rows.scan_index_rows(index_id, table_id, self._low, self._high, limit)
            rows += more
            self._low = last and last + b"\x00"
            if last:
                self._limit = min(limit * 4, MAX_CHUNK)
            if len(rows) >= target_rows:
                break
        source.count_chunk(env, rows)
        return rows

    def _prefetch(self, env: Env, target_rows: int, max_rows: int) -> int:
        """Waits until the next ranges and their rows are cached. Returns their number."""
        if self._low:
            chunk = ScanChunk(self.index.index_id, [(self._low, self._high)], min(self._limit, max_rows))
        else:
            chunk = ScanChunk(self.index.index_id, self._ranges[: -PREFETCHED_RANGES - 1 : -1], target_rows)
        began_s = env.world.seconds()
        prefetch_scan(env, self.source.table, chunk, with_rows=True)
        self.chunk_size.note_wait(env.world.seconds() - began_s)
        return len(chunk.ranges)

    def source_count(self, env: Env) -> int | None:
        if not self._low:
            if not self._ranges:
                return None
            self._low, self._high = self._ranges.pop()
        self.source.prepare_read(env)
        self.source.prefetch(env, self.index.index_id, (self._low, self._high), MAX_CHUNK)
        entries, _ = env.rows.scan_index_chunk(self.index.index_id, self._low, self._high, MAX_CHUNK)
        self.source.traffic.read += len(entries)
        env.rows_read += len(entries)
        self._low = entries[-1] + b"\x00" if len(entries) == MAX_CHUNK else b""
        return len(entries)

    def is_over(self) -> bool:
        return not self._low and not self._ranges and not self._expanding


class FailingStream(Stream):
    """A stream that raises a deferred error when it is read. The error has an empty backtrace."""

    __slots__ = ("error",)

    def __init__(self, error: ReqlError) -> None:
        super().__init__()
        error.path = ()
        self.error = error

    def source_chunk(self, env: Env) -> Rows | None:
        raise self.error


class SystemTableRows(IteratorStream):
    """The rows of a system table at one point in time. `recompute` recomputes them, for changefeeds."""

    __slots__ = ("_is_empty", "recompute", "source")

    def __init__(self, source: Any, recompute: Callable[[Any], Rows], rows: Rows) -> None:
        super().__init__(chunked(rows))
        self.source = source
        self.recompute = recompute
        self._is_empty = not rows

    def is_exhausted(self) -> bool:
        return self._is_empty


def conditions_of_slice(part: TableSlice) -> Conditions:
    """Returns the `conditions` that the stream of a slice will have."""
    source = part.table.source
    index = source.table.indexes.get(part.index or "") if isinstance(source, StoredTable) else None
    return () if index is None else (InIndexSlice(index, part),)


def has_constant_name(node: Node) -> bool:
    """Whether a compiled `table` stands for the same stored table as long as the catalog stays as it is."""
    databases = [*node.arguments[:-1], *node.optargs.values()]
    return (
        set(node.optargs) <= {"db"}
        and node.arguments[-1].constant.__class__ is str
        and all(d.term == Term.DB and d.arguments[0].constant.__class__ is str for d in databases)
        and all(d.arguments[0].constant != SYSTEM_DB for d in databases)
    )


def require_current_rows(env: Env) -> None:
    """A successor may have changed any row. A cluster that is only demoted does not know whether it has one."""
    succession = succession_of(env.world.data.catalog, env.world.cluster_id)
    if succession.replaced_by is not None and env.read_mode != "outdated":
        raise ReqlOpFailedError(
            f'{succession.refusal()}  Its rows may be stale, so reading them needs the read mode "outdated" '
            "(--read-outdated)."
        )
    if env.read_mode == "majority" and (reason := succession.refusal()):
        raise ReqlOpFailedError(f'{reason}  Its rows may be stale, so it refuses the read mode "majority".')
