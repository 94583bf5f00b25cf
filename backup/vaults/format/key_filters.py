"""Key filters, which let a reader skip the parts of the log that cannot hold the rows that it needs.

A filter describes a run of consecutive entries: a hash of each written key and tag, and all in them but the rows.

Invariant: filters only save work. Entries without a valid filter are read, and a filter may match keys that its entries
do not write, but never misses one that they do.

In a vault, `filters/<segment>` holds the filter of the segment `log/<segment>`. `filters/<segment>-queries` holds it
again, with the query summary in place of the hashes. `recovery/reading/local_filters` stores those of a server's log.
"""

import json
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Sequence
from itertools import islice, repeat, starmap
from typing import Any, Final, cast
from zlib import crc32

import msgspec
from msgspec.structs import replace

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName
from rewinddb.backup.vaults.format.query_summaries import QueryRecorder, QuerySummary
from rewinddb.model.errors import Corrupt
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, decode_stored, encode
from rewinddb.model.log.effect_types import RawEffect, RowEffect
from rewinddb.model.log.origin import TAGS_ITEM, defines_for_later_entries, is_catalog_mark
from rewinddb.model.log.packed_rows import unpack_keys
from rewinddb.model.undecodable import UNDECODABLE

FILTERS: Final = "filters"
QUERIES_SUFFIX: Final = "-queries"
FORMAT: Final = 1
HASH_BYTES: Final = 4
NO_TABLE: Final = 0  # table IDs begin at 1
SEARCH_STEPS: Final = 16  # a binary search for one hash costs as much as comparing this many in a row
MALFORMED: Final = (Corrupt, LookupError, TypeError, ValueError, OverflowError)


class KeyFilter(msgspec.Struct, array_like=True, frozen=True):
    """Describes the entries `first_index` to `last_index`.

    Attributes:
        raft_term: of the last entry.
        size: of the payloads, in bytes.
        min_ms, max_ms: the range of the timestamps.
        oldest_query: the first entry of the oldest query that writes here.
        tables: table ID -> the last entry that writes its rows.
        hashes: the `key_hash` of each row write and each distinct `tag_hash`, sorted, as 32-bit numbers (all supported
            platforms are little-endian).
        outline: the entries that have other effects than row writes, without the latter. Also, with empty payloads, the
            last entry and the last one that has a timestamp.
        origins: encoded entries like those of `outline`, which also have a write to NO_TABLE for each origin mark that
            defines a client or a text.
        unused: the place of release 0.8.0's query summary, which is not read.
        queries: see `query_summaries`.
        has_tags: whether any row write has tags. None if a release that does not hash them has built the filter.
    """

    first_index: int
    last_index: int
    raft_term: int
    size: int
    min_ms: int
    max_ms: int
    oldest_query: int
    tables: dict[int, int]
    hashes: memoryview
    outline: list[LogEntry]
    origins: memoryview
    unused: object = None
    queries: QuerySummary | None = None
    has_tags: bool | None = None

    def has_any(self, hashes: Collection[int]) -> bool:
        """Whether one of these hashes is among those of the written keys."""
        if len(hashes) * SEARCH_STEPS * HASH_BYTES < len(self.hashes):
            return any(map(self.count, hashes))
        return any(map(hashes.__contains__, self.hashes.cast("I")))

    def count(self, hashed: int) -> int:
        """The number of writes to keys with this hash."""
        return count_hash(self.hashes, hashed)

    def origin_entries(self) -> list[LogEntry]:
        return _ENTRIES.decode(self.origins)

    def outline_with_origins(self) -> list[LogEntry]:
        return sorted({entry.log_index: entry for entry in (*self.outline, *self.origin_entries())}.values())


class _SegmentFilter(msgspec.Struct, array_like=True):
    format: int
    cluster_id: str
    filter: KeyFilter | None


_ROW_KINDS: Final = RowEffect.kinds
_ENTRIES: Final = msgspec.msgpack.Decoder(list[LogEntry])
_SEGMENT_FILTER: Final = msgspec.msgpack.Decoder(_SegmentFilter)


def tag_hash(name: str, value: str) -> int:
    return crc32(f"{name}={value}".encode())


def count_hash(hashes: memoryview, hashed: int) -> int:
    """Counts a hash in the bytes of sorted ones."""
    numbers = hashes.cast("I")
    at = bisect_left(numbers, hashed)
    return bisect_right(numbers, hashed, at) - at if at < len(numbers) and numbers[at] == hashed else 0


class _Builder:
    def __init__(self, first_index: int, recorder: QueryRecorder) -> None:
        self._recorder = recorder
        self.oldest_query = first_index
        self.tables: dict[int, int] = {}
        self.hashes: list[int] = []
        self.tags: set[tuple[str, str]] = set()
        self.outline: dict[int, LogEntry] = {}
        self.origins: list[LogEntry] = []
        self._seeds: dict[int, int] = {}

    def add(self, log_index: int, raft_term: int, payload: bytes) -> int:
        """Adds an entry that has effects, and returns its timestamp."""
        time_ms, effects = decode_stored(payload)
        seeds, hashes = self._seeds, self.hashes
        before, table_id, seed = len(hashes), None, 0
        others: list[Effect] = []
        ends: list[int] = []  # of the queries, if all effects are single rows
        for effect in cast("list[RawEffect]", effects):
            kind = effect[0]
            if kind not in _ROW_KINDS:
                others.append(effect)
                if is_catalog_mark(effect):
                    self._note_query(json.loads(effect[2]))
                continue
            if effect[1] != table_id:
                table_id = effect[1]
                self.tables[table_id] = log_index
                seed = seeds.get(table_id) or seeds.setdefault(table_id, key_hash(table_id, b""))
            if kind == PUT_ROWS:
                hashes.extend(map(crc32, unpack_keys(effect[2]), repeat(seed)))
                continue
            at = 4 if kind == PUT_ROW else 3
            if len(effect) > at:
                if position := len(hashes) - before:
                    ends.append(position)
                if (mark := effect[at]) and len(mark) > 3:
                    self._note_query(mark)
                    if len(mark) > TAGS_ITEM:
                        self.tags.update(dict(mark[TAGS_ITEM]).items())
            hashes.append(crc32(effect[2], seed))
        ends.append(len(effects))
        if others or not self._recorder.add(log_index, time_ms, effects, ends):
            self._add_unsummarized(LogEntry(log_index, raft_term, time_ms, b""), effects, others)
        return time_ms

    def _add_unsummarized(self, entry: LogEntry, effects: Sequence[RawEffect], others: list[Effect]) -> None:
        self._recorder.add_other(entry.log_index, entry.time_ms, has_rows=len(others) < len(effects))
        marks = (mark for one in effects if one[0] in _ROW_KINDS for mark in one[4 if one[0] == PUT_ROW else 3 :][:1])
        definitions = [(DELETE_ROW, NO_TABLE, b"", mark) for mark in marks if mark and defines_for_later_entries(mark)]
        if others:
            self.outline[entry.log_index] = entry._replace(payload=encode(others, entry.time_ms))
        if definitions:
            self.origins.append(entry._replace(payload=encode([*definitions, *others], entry.time_ms)))

    def _note_query(self, mark: Sequence[Any]) -> None:
        """Both kinds of origin marks have the first entry of their query, or 0, as their fourth item."""
        self.oldest_query = min(self.oldest_query, int(mark[3]) or self.oldest_query)


def describe_entries(entries: Sequence[tuple[int, int, int, bytes]], recorder: QueryRecorder) -> KeyFilter | None:
    """Returns the filter of consecutive `StoredEntry` tuples, or None if one is malformed, for readers to find."""
    first_index, (last_index, last_term, _, _) = entries[0][0], entries[-1]
    builder = _Builder(first_index, recorder)
    recorder.begin(first_index)
    try:
        times = [builder.add(index, term, data) for index, term, kind, data in entries if data and not kind]
    except MALFORMED:
        return None
    timed = (
        LogEntry(index, term, times[-1], b"") for index, term, kind, data in reversed(entries) if data and not kind
    )
    for entry in (*islice(timed, 1), LogEntry(last_index, last_term, 0, b"")):
        builder.outline.setdefault(entry.log_index, entry)
    return KeyFilter(
        first_index,
        last_index,
        last_term,
        sum(len(data) for _, _, _, data in entries),
        min(times, default=0),
        max(times, default=0),
        builder.oldest_query,
        builder.tables,
        memoryview(array("I", sorted([*builder.hashes, *starmap(tag_hash, builder.tags)])).tobytes()),
        sorted(builder.outline.values()),
        memoryview(msgspec.msgpack.encode(builder.origins)),
        queries=recorder.finish(),
        has_tags=bool(builder.tags),
    )


def filter_name(segment: SliceName) -> str:
    return f"{FILTERS}/{segment.name.partition('/')[2]}"


def summary_name(segment: SliceName) -> str:
    return filter_name(segment) + QUERIES_SUFFIX


def build_filters(segment: SliceName, part: ArchivedSegment) -> dict[str, bytes]:
    """Returns the contents of the objects `filter_name` and `summary_name`, by name."""
    found = describe_entries(part.entries, QueryRecorder())
    filters = {
        filter_name(segment): found and replace(found, queries=None),
        summary_name(segment): found and replace(found, hashes=memoryview(b"")),
    }
    return {name: msgspec.msgpack.encode(_SegmentFilter(FORMAT, part.cluster_id, one)) for name, one in filters.items()}


def decode_filter(content: bytes, segment: SliceName, cluster_id: str) -> KeyFilter | None:
    """Decodes an object of `build_filters`. Returns None unless it describes exactly this segment."""
    try:
        stored = _SEGMENT_FILTER.decode(content)
    except UNDECODABLE:
        return None
    found = stored.filter
    if (stored.format, stored.cluster_id) != (FORMAT, cluster_id) or found is None:
        return None
    is_same = (found.first_index, found.last_index) == (segment.first_index, segment.last_index)
    has_times = not found.max_ms or found.max_ms == segment.last_ms
    return found if is_same and has_times and len(found.hashes) % HASH_BYTES == 0 else None
