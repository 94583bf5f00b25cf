"""Keeps the fields that repeated scans read, so that these neither read nor decode whole rows.

The unit is a segment: a key range of about a thousand rows of one table.

    first scan     marks the range as a segment, which costs almost nothing
    second scan    loads the segment's block (`model/column_blocks`)
    a write        notes its key in the segment; after too many of them, the segment is dropped
    later scans    read the noted rows again, and use the block

States are identified by `version`, which counts the writes of the engine, including the parts of a divided entry.

Invariant: in every state from `Segment.version` on, the rows of a segment differ from those of its block only at its
`written` keys. A scan of an earlier state gets no block. Every write of the engine is reported to `written`, and every
other change of its rows to `clear`.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from rewinddb.model.column_blocks import Block, Column, ColumnRequest, Decoders, RowWatch, UnfitColumn
from rewinddb.model.values.key_splits import Range
from rewinddb.storage.layout import PREFIX_BYTES

SEGMENT_CHUNKS: Final = 4  # chunks of a scan in one segment
MAX_SEGMENT_ROWS: Final = 2048  # a segment that inserts have grown to this size is dropped, and then marked as several
MAX_COLUMNS: Final = 24  # of a block; one more starts a new block, without those that are no longer used
WRITTEN_SHARE: Final = 6  # once 1/N of a block's rows are noted, looking them up costs as much as scanning all rows
WRITTEN_SHARE_UNLOADED: Final = 16  # loading does not pay if 1/N of the rows change between two scans
MIN_WRITTEN: Final = 16  # keys that any segment may note
BLOCKS_SHARE: Final = 0.75  # of the budget; the rest is for noted keys and for segments without a block
SEGMENT_BYTES: Final = 700  # the objects of a segment
WRITTEN_KEY_BYTES: Final = 130  # the objects of a noted key
EXPECTED_ROW_BYTES: Final = 64  # in a block that is yet to be loaded


class Segment:
    """The keys [low, high) of a table.

    Attributes:
        written: The version of the last write to each key that the block may not show.
        unfit: The sets of columns that could not be loaded.
        used: When a scan last needed it, by the cache's count of such uses.
    """

    __slots__ = (
        "block", "high", "low", "max_written", "prefix", "row_count", "size_bytes", "unfit", "used", "version",
        "written",
    )  # fmt: skip

    def __init__(self, prefix: bytes, keys: Range, row_count: int, version: int, used: int) -> None:
        self.prefix = prefix
        self.low, self.high = keys
        self.row_count = row_count
        self.version = version
        self.used = used
        self.block: Block | None = None
        self.written: dict[bytes, int] = {}
        self.max_written = max(MIN_WRITTEN, row_count // WRITTEN_SHARE_UNLOADED)
        self.unfit: tuple[Sequence[Column], ...] = ()
        self.size_bytes = 0


class _Table(NamedTuple):
    """The segments of a table in key order, and the lower bound of each. There may be gaps between them."""

    lows: list[bytes]
    segments: list[Segment]


class StateRows(Protocol):
    """The rows of one state (`storage.rows.Store`)."""

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]: ...
    def scan_chunk(self, table_id: int, low: bytes, high: bytes, limit: int) -> tuple[list[bytes], list[bytes]]: ...
    def watch_rows(self, table_id: int) -> RowWatch | None: ...


class TableState:
    """Implements `CachedTable` for the state of `rows`, which the cache knows by `version`."""

    __slots__ = ("_cache", "_newest_version", "prefix", "rows", "state", "table_id", "version")

    def __init__(self, cache: ColumnCache, version: int, rows: StateRows, table_id: int, prefix: bytes) -> None:
        self._cache = cache
        self._newest_version = cache.version
        self.state = cache, version
        self.version = version
        self.rows = rows
        self.table_id = table_id
        self.prefix = prefix

    def find(self, key: bytes, request: ColumnRequest) -> tuple[bytes, Block | None]:
        if self._cache.version != self._newest_version:  # the last call has yielded, and `rows` may be the live ones
            return key, None
        return self._cache.find(self, key, request)

    def mark(self, keys: Range, row_count: int, chunk_rows: int) -> None:
        self._cache.mark(self.prefix, keys, row_count, chunk_rows)

    def watch(self) -> RowWatch | None:
        return self.rows.watch_rows(self.table_id)


class ColumnCache:
    """The segments of one engine, in about `limit_bytes`. `on_resize` is called after scans or `clear` changed them."""

    def __init__(self, limit_bytes: int, on_resize: Callable[[], object] = lambda: None) -> None:
        self.limit_bytes = limit_bytes
        self.size_bytes = 0
        self.version = 0
        self._on_resize = on_resize
        self._tables: dict[bytes, _Table] = {}  # by key prefix
        self._marked: OrderedDict[Segment, None] = OrderedDict()  # without a block, the least recently used first
        self._loaded: OrderedDict[Segment, None] = OrderedDict()
        self._uses = 0

    # -- changes of the engine

    def written(self, names: Iterable[bytes]) -> None:
        """Notes the engine keys of one write."""
        self.version += 1
        tables = self._tables
        if not tables:
            return
        for name in names:
            table = tables.get(name[:PREFIX_BYTES])
            if table is None:
                continue
            key = name[PREFIX_BYTES:]
            segment = table.segments[bisect_right(table.lows, key) - 1]
            if not segment.low <= key < segment.high:
                continue
            if key not in segment.written:
                if len(segment.written) >= segment.max_written or self.size_bytes > self.limit_bytes:
                    self._drop(segment)
                    continue
                segment.size_bytes += WRITTEN_KEY_BYTES + len(key)
                self.size_bytes += WRITTEN_KEY_BYTES + len(key)
            segment.written[key] = self.version

    def clear(self) -> None:
        """Forgets all rows. No state before this call can load any again."""
        self.version += 1
        self._tables, self._marked, self._loaded, self.size_bytes = {}, OrderedDict(), OrderedDict(), 0
        self._on_resize()

    def resize(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._trim()

    # -- scans

    def mark(self, prefix: bytes, keys: Range, row_count: int, chunk_rows: int) -> None:
        """Covers the gaps in a range with segments. See `CachedTable.mark`."""
        low, high = keys
        while low < high:
            lows, segments = self._tables.get(prefix) or _Table([], [])
            at = bisect_right(lows, low)
            before = segments[at - 1] if at else None
            if before is not None and low < before.high:
                low = before.high
                continue
            end = min(high, lows[at]) if at < len(lows) else high
            self._uses += 1
            if before is not None and before.high == low and _absorbs(before, row_count, chunk_rows):
                self._drop(before)
                self._add(Segment(prefix, (before.low, end), before.row_count + row_count, self.version, self._uses))
            else:
                self._add(Segment(prefix, (low, end), row_count, self.version, self._uses))
            low = end
        self._trim()

    def find(self, table: TableState, key: bytes, request: ColumnRequest) -> tuple[bytes, Block | None]:
        """See `CachedTable.find`."""
        found = self._tables.get(table.prefix)
        if found is None:
            return key, None
        segment = found.segments[bisect_right(found.lows, key) - 1]
        if not segment.low <= key < segment.high:
            return key, None
        if table.version < segment.version or request.values in segment.unfit:
            return segment.high, None
        self._uses += 1
        used_before, segment.used = segment.used, self._uses
        self._queue_of(segment).move_to_end(segment)
        if segment.block is not None and segment.written:
            self._refresh(table, segment, segment.block, request.decoders)
            if segment not in self._loaded:
                return segment.high, None
        return segment.high, self._complete(table, segment, request, used_before)

    def _refresh(self, table: TableState, segment: Segment, block: Block, decoders: Decoders) -> None:
        """Moves a segment to the table's state, or drops it if its size is no longer suitable."""
        keys = list(segment.written)
        try:
            block = block.changed(dict(zip(keys, table.rows.get_many(table.table_id, keys), strict=True)), decoders)
        except UnfitColumn:
            self._drop(segment)
            return
        if segment.row_count // 2 <= block.row_count < MAX_SEGMENT_ROWS:
            self._keep(segment, block, table.version)
        else:
            self._drop(segment)

    def _complete(self, table: TableState, segment: Segment, request: ColumnRequest, used_before: int) -> Block | None:
        """Returns the block of a segment that is up to date, after loading the columns that it lacks."""
        block, version = segment.block, segment.version
        values, buckets = request.values, request.buckets
        if block is not None:
            new_values = [column for column in values if column not in block.values]
            new_buckets = [column for column in buckets if column not in block.buckets]
            if not new_values and not new_buckets:
                return block
            if len(block.values) + len(block.buckets) + len(new_values) + len(new_buckets) <= MAX_COLUMNS:
                values, buckets = new_values, new_buckets
            else:
                block = None
        if not self._make_room(segment.row_count * EXPECTED_ROW_BYTES, used_before):
            return None
        keys, texts = table.rows.scan_chunk(table.table_id, segment.low, segment.high, MAX_SEGMENT_ROWS)
        if segment not in self._queue_of(segment) or segment.version != version:  # the read has yielded
            return None
        if len(keys) == MAX_SEGMENT_ROWS:
            self._drop(segment)
            return None
        try:
            block = (block or Block.of(keys)).extended(texts, values, buckets, request.decoders)
        except UnfitColumn:
            segment.unfit = (*segment.unfit[-MAX_COLUMNS:], request.values)
            return None
        segment.row_count = block.row_count
        self._keep(segment, block, table.version)
        return block

    # -- the budget

    def _make_room(self, size_bytes: int, used_before: int) -> bool:
        """Evicts only blocks that no scan has needed since the last one that needed the new block.

        Evicting the least recently used in any case would make each scan of a table that does not fit load every
        block, and evict it before the next scan gets there. This way, the part that fits stays.
        """
        while self.size_bytes + size_bytes > self.limit_bytes * BLOCKS_SHARE:
            oldest = next(iter(self._loaded), None)
            if oldest is None or oldest.used >= used_before:
                return False
            self._drop(oldest)
        return True

    def _trim(self) -> None:
        while self.size_bytes > self.limit_bytes:
            self._drop(next(iter(self._marked or self._loaded)))
        self._on_resize()

    def _queue_of(self, segment: Segment) -> OrderedDict[Segment, None]:
        return self._marked if segment.block is None else self._loaded

    def _add(self, segment: Segment) -> None:
        lows, segments = self._tables.setdefault(segment.prefix, _Table([], []))
        at = bisect_right(lows, segment.low)
        lows.insert(at, segment.low)
        segments.insert(at, segment)
        self._marked[segment] = None
        self._measure(segment)

    def _keep(self, segment: Segment, block: Block, version: int) -> None:
        """Gives a segment its block of that state."""
        del self._queue_of(segment)[segment]
        self._loaded[segment] = None
        segment.block, segment.version = block, version
        segment.written = {key: written for key, written in segment.written.items() if written > version}
        segment.max_written = max(MIN_WRITTEN, block.row_count // WRITTEN_SHARE)
        self._measure(segment)
        self._trim()

    def _measure(self, segment: Segment) -> None:
        size_bytes = SEGMENT_BYTES + sum(map(len, segment.written), WRITTEN_KEY_BYTES * len(segment.written))
        if segment.block is not None:
            size_bytes += segment.block.size_bytes
        self.size_bytes += size_bytes - segment.size_bytes
        segment.size_bytes = size_bytes

    def _drop(self, segment: Segment) -> None:
        lows, segments = self._tables[segment.prefix]
        at = bisect_right(lows, segment.low) - 1
        del lows[at], segments[at], self._queue_of(segment)[segment]
        if not segments:
            del self._tables[segment.prefix]
        self.size_bytes -= segment.size_bytes


def _absorbs(segment: Segment, row_count: int, chunk_rows: int) -> bool:
    """Whether the rows right after a segment should join it. A small one gives up its block, so that few stay small."""
    if segment.block is not None:
        return segment.row_count < chunk_rows
    return segment.row_count + row_count <= SEGMENT_CHUNKS * chunk_rows
