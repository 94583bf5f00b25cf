"""Key filters, which let a reader skip the parts of the log that cannot hold the rows that it needs.

A filter describes a run of consecutive entries: a hash of each written key, and everything in the entries but the rows.

Invariant: filters only save work. Entries without a valid filter are read, and a filter may match keys that its entries
do not write, but never misses one that they do.

In a vault, `filters/<segment>` holds the filter of the segment `log/<segment>`. `recovery/reading/local_filters`
stores those of a server's own log.
"""

from __future__ import annotations

import json
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Sequence
from typing import Any, Final, cast
from zlib import crc32

import msgspec

from rewinddb.backup.vaults.format.entries import LogEntry, StoredEntry
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, decode_stored, encode, packed_contents
from rewinddb.model.effect_types import RawEffect, RowEffect
from rewinddb.model.errors import Corrupt
from rewinddb.model.origin import defines_for_later_entries, is_catalog_mark
from rewinddb.model.undecodable import UNDECODABLE

FILTERS: Final = "filters"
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
        hashes: the `key_hash` of each row write, sorted, as 32-bit numbers (all supported platforms are little-endian).
        outline: the entries that have other effects than row writes, without the latter. Also, with empty payloads, the
            last entry and the last one that has a timestamp.
        origins: encoded entries like those of `outline`, which also have a write to NO_TABLE for each origin mark that
            defines a client or a text.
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


_ENTRIES: Final = msgspec.msgpack.Decoder(list[LogEntry])
_SEGMENT_FILTER: Final = msgspec.msgpack.Decoder(_SegmentFilter)


def key_hash(table_id: int, key: bytes) -> int:
    return crc32(key, crc32(table_id.to_bytes(8, "little")))


def count_hash(hashes: memoryview, hashed: int) -> int:
    """Counts a hash in the bytes of sorted ones."""
    numbers = hashes.cast("I")
    at = bisect_left(numbers, hashed)
    return bisect_right(numbers, hashed, at) - at if at < len(numbers) and numbers[at] == hashed else 0


class _Builder:
    def __init__(self, first_index: int) -> None:
        self.oldest_query = first_index
        self.tables: dict[int, int] = {}
        self.hashes: list[int] = []
        self.outline: dict[int, LogEntry] = {}
        self.origins: list[LogEntry] = []
        self._seeds: dict[int, int] = {}

    def add(self, log_index: int, raft_term: int, payload: bytes) -> int:
        """Adds an entry that has effects, and returns its timestamp."""
        time_ms, effects = decode_stored(payload)
        tables, seeds, add_hash = self.tables, self._seeds, self.hashes.append
        others: list[Effect] = []
        definitions: list[Effect] = []
        for effect in cast("list[RawEffect]", effects):
            kind, table_id = effect[0], effect[1]
            if kind not in RowEffect.kinds:
                others.append(effect)
                if is_catalog_mark(effect):
                    self._note_query(json.loads(effect[2]))
                continue
            tables[table_id] = log_index
            seed = seeds.get(table_id) or seeds.setdefault(table_id, key_hash(table_id, b""))
            if kind == PUT_ROWS:
                self.hashes.extend(crc32(key, seed) for key in packed_contents(effect)[0])
                continue
            add_hash(crc32(effect[2], seed))
            at = 4 if kind == PUT_ROW else 3
            if len(effect) > at and (mark := effect[at]):
                if defines_for_later_entries(mark):
                    definitions.append((DELETE_ROW, NO_TABLE, b"", mark))
                if len(mark) > 3:
                    self._note_query(mark)
        if others:
            self.outline[log_index] = LogEntry(log_index, raft_term, time_ms, encode(others, time_ms))
        if definitions:
            self.origins.append(LogEntry(log_index, raft_term, time_ms, encode(definitions + others, time_ms)))
        return time_ms

    def _note_query(self, mark: Sequence[Any]) -> None:
        """Both kinds of origin marks have the first entry of their query, or 0, as their fourth item."""
        self.oldest_query = min(self.oldest_query, int(mark[3]) or self.oldest_query)


def describe_entries(entries: Sequence[StoredEntry]) -> KeyFilter | None:
    """Returns the filter of consecutive entries, or None if one is malformed: its readers have to find that out."""
    first_index, (last_index, last_term, _, _) = entries[0][0], entries[-1]
    builder = _Builder(first_index)
    try:
        timed = [
            LogEntry(index, term, builder.add(index, term, data), b"")
            for index, term, kind, data in entries
            if data and not kind
        ]
    except MALFORMED:
        return None
    for entry in (*timed[-1:], LogEntry(last_index, last_term, 0, b"")):
        builder.outline.setdefault(entry.log_index, entry)
    times = [entry.time_ms for entry in timed]
    return KeyFilter(
        first_index,
        last_index,
        last_term,
        sum(len(data) for _, _, _, data in entries),
        min(times, default=0),
        max(times, default=0),
        builder.oldest_query,
        builder.tables,
        memoryview(array("I", sorted(builder.hashes)).tobytes()),
        sorted(builder.outline.values()),
        memoryview(msgspec.msgpack.encode(builder.origins)),
    )


def filter_name(segment: SliceName) -> str:
    """The name of the object that holds a segment's filter."""
    return f"{FILTERS}/{segment.name.partition('/')[2]}"


def build_filter(part: ArchivedSegment) -> bytes:
    """Returns the content of the object `filter_name` for a segment."""
    return msgspec.msgpack.encode(_SegmentFilter(FORMAT, part.cluster_id, describe_entries(part.entries)))


def decode_filter(content: bytes, segment: SliceName, cluster_id: str) -> KeyFilter | None:
    """Decodes what `build_filter` returned. Returns None unless it describes exactly this segment."""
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
