"""The contents of `storage/column_cache`: the keys of some consecutive rows, and what scans read of those rows.

A block never changes, so a scan can go on using one that the cache has replaced or evicted. Values are kept as
MessagePack, which takes a fraction of the memory of objects, and gives each scan objects of its own.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Any, Final, NamedTuple, Protocol

from msgspec.msgpack import decode, encode

from rewinddb.model.index_function import Decode, Fields
from rewinddb.model.values.key_splits import Range

MAX_VALUE_BYTES: Final = 256  # on average; larger values are hardly faster to decode from a column than from their rows
MIN_COLUMN_BYTES: Final = 16 << 10  # a column may take this much, however few its rows are
BUCKETS: Final = 64
BOUND_BYTES: Final = 32
OBJECT_BYTES: Final = 48  # the header of a bytes object, and a reference to it
COLUMN_OVERHEAD_BYTES: Final = 400

Decoders = Callable[[Fields], Decode]
"""Returns a decoder of some fields of rows."""


class Column(Protocol):
    """A hashable description of one value for each row."""

    @property
    def fields(self) -> Fields: ...
    def compute(self, rows: list[Any]) -> list[Any]:
        """Returns the values of rows that have at least the `fields`."""


class UnfitColumn(Exception):
    """The values of a column are too large, or cannot be encoded."""


class Buckets(NamedTuple):
    """A column of byte strings, reduced to one byte each: the number of `bounds` that do not exceed the string.

    With the bounds (b"Snew", b"Spaid"), the strings b"Spaid", b"Snew" and b"N5" have the codes 2, 1 and 0. Any bounds
    give a correct superset in `mask`, so they stay when rows change.
    """

    bounds: tuple[bytes, ...]
    codes: bytes

    @classmethod
    def of(cls, strings: list[bytes]) -> Buckets:
        distinct = sorted(set(strings))
        chosen = distinct[:: len(distinct) // BUCKETS + 1]
        bounds = tuple(dict.fromkeys(string[:BOUND_BYTES] for string in chosen))
        return cls(bounds, bytes(map(bisect_right, repeat(bounds), strings)))

    def mask(self, strings: Iterable[bytes], ranges: Iterable[Range] = ()) -> int:
        """Returns a number with a byte for each row. That is 1 if its string may be one of these, or in a range."""
        bounds, table = self.bounds, bytearray(256)
        for string in strings:
            table[bisect_right(bounds, string)] = 1
        for low, high in ranges:
            first, end = bisect_right(bounds, low), bisect_left(bounds, high) + 1
            table[first:end] = b"\1" * (end - first)
        return int.from_bytes(self.codes.translate(table))


class Block(NamedTuple):
    """`values` has the columns that scans decode, and `buckets` those by which they skip rows."""

    row_count: int
    encoded_keys: bytes
    values: dict[Column, bytes]
    buckets: dict[Column, Buckets]

    @classmethod
    def of(cls, keys: list[bytes]) -> Block:
        return cls(len(keys), encode(keys), {}, {})

    @property
    def size_bytes(self) -> int:
        bounds = sum(len(one.bounds) for one in self.buckets.values())
        return (
            len(self.encoded_keys)
            + sum(map(len, self.values.values()))
            + self.row_count * len(self.buckets)
            + bounds * (OBJECT_BYTES + BOUND_BYTES)
            + (len(self.values) + len(self.buckets)) * COLUMN_OVERHEAD_BYTES
        )

    def keys(self) -> list[bytes]:
        keys: list[bytes] = decode(self.encoded_keys)
        return keys

    def column(self, column: Column) -> list[Any]:
        values: list[Any] = decode(self.values[column])
        return values

    def extended(
        self, texts: list[bytes], values: Sequence[Column], buckets: Sequence[Column], decoders: Decoders
    ) -> Block:
        """Returns a block that has these columns too, given the texts of all its rows. Raises UnfitColumn."""
        rows = _decoded(texts, [*values, *buckets], decoders)
        return self._replace(
            values=self.values | {column: _encoded(column.compute(rows)) for column in values},
            buckets=self.buckets | {column: Buckets.of(column.compute(rows)) for column in buckets},
        )

    def changed(self, changes: dict[bytes, bytes | None], decoders: Decoders) -> Block:
        """Returns the block after these changes, which have the text of each row, or None. Raises UnfitColumn."""
        rows = _decoded(list(filter(None, changes.values())), [*self.values, *self.buckets], decoders)
        keys = self.keys()
        edits: list[tuple[slice, slice]] = []  # replace a part of a column by a part of the new values, in this order
        taken = 0
        for key, text in changes.items():
            at, count = bisect_left(keys, key), int(text is not None)
            old = slice(at, at + (keys[at : at + 1] == [key]))
            keys[old] = [key] * count
            edits.append((old, slice(taken, taken + count)))
            taken += count

        def edited(old_values: Any, new_values: Any) -> Any:
            for old, new in edits:
                old_values[old] = new_values[new]
            return old_values

        values = {column: _encoded(edited(self.column(column), column.compute(rows))) for column in self.values}
        buckets = {}
        for column, (bounds, codes) in self.buckets.items():
            new_codes = bytes(map(bisect_right, repeat(bounds), column.compute(rows)))
            buckets[column] = Buckets(bounds, bytes(edited(bytearray(codes), new_codes)))
        return Block(len(keys), encode(keys), values, buckets)


class ColumnRequest(NamedTuple):
    """The columns that a scan needs."""

    values: Sequence[Column]
    buckets: Sequence[Column]
    decoders: Decoders


class RowWatch(Protocol):
    """Knows which rows of a table have been written since it was opened."""

    def offer(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Spares the next lookup of some rows, given their keys and their stored texts in any state since then."""

    def close(self) -> None: ...


class CachedTable(Protocol):
    """The caches, as a scan of one table in one state sees it. A scan gets a new one for each chunk."""

    @property
    def state(self) -> object:
        """Equal for two of them only if their tables' rows are."""

    def find(self, key: bytes, request: ColumnRequest) -> tuple[bytes, Block | None]:
        """Returns the end of the key range that has this key, and its block, if there is one. May yield."""

    def mark(self, keys: Range, row_count: int, chunk_rows: int) -> None:
        """Records that a scan with chunks of `chunk_rows` has read a range without the cache."""

    def watch(self) -> RowWatch | None:
        """Opens a watch for a scan whose rows will be written. None for an earlier state, or if there are too many."""


def no_cached_table(table_id: int) -> CachedTable | None:
    """For data that does not use the column cache."""
    return None


def _decoded(texts: list[bytes], columns: list[Column], decoders: Decoders) -> list[Any]:
    return decoders(frozenset(name for column in columns for name in column.fields))(texts)


def _encoded(values: list[Any]) -> bytes:
    try:
        encoded = encode(values)
    except (OverflowError, RecursionError) as error:
        raise UnfitColumn from error
    if len(encoded) > max(MIN_COLUMN_BYTES, MAX_VALUE_BYTES * len(values)):
        raise UnfitColumn
    return encoded
