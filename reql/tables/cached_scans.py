"""Reads the chunks of a table scan from the column cache (`storage/column_cache`).

The cache holds only the input of a scan's operations, which then run as they do on any partially decoded rows.

Invariant: a chunk covers the same keys as it would without the cache, and lacks only rows that the first filter rejects
without an error. So a query has the same result, and also meets the same error first.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import compress, takewhile
from typing import Any, Final, NamedTuple

from rewinddb.model.column_blocks import Block, CachedTable, Column, ColumnRequest
from rewinddb.model.index_function import OTHER_KEY, Fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.lazy_row import PathTree
from rewinddb.reql.planner.conditions import Subject, field_path
from rewinddb.reql.planner.error_free import RequiredKeys, RowShape
from rewinddb.reql.planner.row_tests import subject_keys
from rewinddb.reql.runtime.partial_decoding import CachedRows, decoder
from rewinddb.reql.runtime.read_paths import NO_FIELDS
from rewinddb.reql.streams.operations import Operation, RowReads, Rows, reads_of

MAX_FIELDS: Final = 16  # a scan that reads more gains little over decoding its rows
MAX_TESTS: Final = 4  # fields by which rows are skipped
MAX_TESTED_KEYS: Final = 64  # single keys and ranges for one field; more would admit most buckets
ROWS_PER_LOOKUP: Final = 4  # rows that are scanned in the time in which one is looked up by its key
FREE_LOOKUPS: Final = 256
ABSENT: Final = b""  # in a column, for a row without the field; no datum has this type
FITS: Final = b"fits"
MISFIT: Final = b"misfit"

Members = tuple[tuple[str, Any], ...]
"""The names that are read of an object, each with the `Members` that are read of its value. Empty for all of it."""


class FieldValues(NamedTuple):
    """The column of a field."""

    name: str
    members: Members

    @property
    def fields(self) -> Fields:
        return frozenset([self.name])

    def compute(self, rows: Rows) -> list[Any]:
        name, members = self
        values = [row.get(name, ABSENT) for row in rows]
        return [_pruned(value, members) for value in values] if members else values


class SubjectKeys(NamedTuple):
    """The column of the index keys of a field, which may be nested in the field `name`."""

    name: str
    subject: Subject

    @property
    def fields(self) -> Fields:
        return frozenset([self.name])

    def compute(self, rows: Rows) -> list[bytes]:
        return subject_keys(self.subject, rows)


class ShapeFits(NamedTuple):
    """The column that says whether a row has the shape without which a filter's tests may fail."""

    shape: RowShape

    @property
    def fields(self) -> Fields:
        return frozenset(path[0] for path in self.shape.objects | self.shape.arrays if path)

    def compute(self, rows: Rows) -> list[bytes]:
        return [FITS if fits else MISFIT for fits in map(self.shape.fits, rows)]


def _members(tree: PathTree | None) -> Members:
    if tree is None or not all(step.__class__ is str for step in tree):
        return ()
    return tuple(sorted((str(name), _members(inner)) for name, inner in tree.items()))


def _pruned(value: Any, members: Members) -> Any:
    """An object that lacks one of the members stays whole, since the error shows it."""
    if not members or value.__class__ is not dict or d.PTYPE_KEY in value:
        return value
    try:
        return {name: _pruned(value[name], inner) for name, inner in members}
    except KeyError:
        return value


class RowSkipper:
    """Finds the rows of a block that a filter may keep or fail on."""

    def __init__(self, required: RequiredKeys) -> None:
        shape = required.shape
        tests = [
            (SubjectKeys(path[0], subject), [*keys.keys, *keys.stand_ins(), OTHER_KEY], keys.ranges)
            for subject, keys in required.keys.items()
            if (path := field_path(subject)) and len(keys.keys) + len(keys.ranges) <= MAX_TESTED_KEYS
        ]
        self._tests = tests[:MAX_TESTS]
        self._shape = ShapeFits(shape) if tests and not shape.fits_all_objects else None
        self.columns: list[Column] = [column for column, _, _ in self._tests]
        if self._shape is not None:
            self.columns.append(self._shape)

    def mask(self, block: Block) -> bytes | None:
        """Returns a byte for each row, which is 0 if it can be skipped, or None if there is no test."""
        if not self._tests:
            return None
        mask = -1
        for column, keys, ranges in self._tests:
            mask &= block.buckets[column].mask(keys, ranges)
        if self._shape is not None:
            mask |= block.buckets[self._shape].mask([MISFIT])
        return mask.to_bytes(block.row_count)


class CachedChunk(NamedTuple):
    """`rows` and their `keys` are those that were not skipped, of `row_count` rows that end with the key `last`."""

    rows: Rows
    keys: list[bytes]
    row_count: int
    last: bytes


class _Window:
    """A decoded block, which ends before the key `high`. `rows` has only those that the mask admits."""

    __slots__ = ("high", "keys", "low", "mask", "rows")

    def __init__(self, keys: Range, block: Block, columns: Sequence[FieldValues], mask: bytes | None) -> None:
        self.low, self.high = keys
        self.keys = block.keys()
        self.mask = mask
        self.rows: Rows = _objects(block, columns, mask) if mask is None or 1 in mask else []

    def part(self, begin: int, end: int) -> tuple[Rows, list[bytes]]:
        """Returns the admitted rows between two positions of the block, and their keys."""
        mask = self.mask
        if mask is None:
            return self.rows[begin:end], self.keys[begin:end]
        keys, first = list(compress(self.keys[begin:end], mask[begin:end])), mask.count(1, 0, begin)
        return self.rows[first : first + len(keys)], keys


def _objects(block: Block, columns: Sequence[FieldValues], mask: bytes | None) -> Rows:
    """Returns an object with these fields for each row that the mask admits."""
    rows: Rows = []
    for column in columns:
        name, values = column.name, block.column(column)
        if mask is not None:
            values = list(compress(values, mask))
        if not rows:
            rows = [{name: value} if value.__class__ is not bytes else {} for value in values]
            continue
        for row, value in zip(rows, values, strict=True):
            if value.__class__ is not bytes:
                row[name] = value
    return rows


class ColumnCursor:
    """The position of one scan in the cache. `tree` has the paths that it reads within the `fields`, if known."""

    def __init__(self, fields: Fields, tree: PathTree, skipper: RowSkipper) -> None:
        self._columns = [FieldValues(name, _members(tree.get(name))) for name in sorted(fields)]
        self._request = ColumnRequest(self._columns, skipper.columns, decoder)
        self._skipper = skipper
        self._state: object = None
        self._window: _Window | None = None
        self._declined: Range = (b"", b"")  # the rest of the last segment for which the cache had no block

    def read(self, table: CachedTable, keys: Range, limit: int) -> CachedChunk | None:
        """Returns the first `limit` rows of a range, or None unless the cache has them all. May yield."""
        if self._state != table.state:
            self._state, self._window = table.state, None
        low, high = keys
        rows: Rows = []
        found_keys: list[bytes] = []
        count, last = 0, b""
        while count < limit and low < high:
            window = self._window_at(table, low)
            if window is None:
                return None
            begin = bisect_left(window.keys, low)
            end = min(begin + limit - count, bisect_left(window.keys, high))
            if begin < end:
                more_rows, more_keys = window.part(begin, end)
                rows += more_rows
                found_keys += more_keys
                count, last = count + end - begin, window.keys[end - 1]
            low = window.high
        return CachedChunk(rows, found_keys, count, last)

    def _window_at(self, table: CachedTable, key: bytes) -> _Window | None:
        window = self._window
        if window is not None and window.low <= key < window.high:
            return window
        if self._declined[0] <= key < self._declined[1]:
            return None  # asking for each chunk would count as several uses of the segment
        high, block = table.find(key, self._request)
        if block is None:
            self._window, self._declined = None, (key, high)
        else:
            self._window = _Window((key, high), block, self._columns, self._skipper.mask(block))
        return self._window


class CachedScan:
    """How one scan uses the cache: for all `fields` that it reads, or only to apply its first filters."""

    def __init__(
        self, fields: Fields, reads: RowReads | None, required: RequiredKeys, filter_count: int | None = None
    ) -> None:
        self.cursor = ColumnCursor(fields, {} if reads is None else reads.tree, RowSkipper(required))
        self.filter_count = filter_count
        self.is_for_filters = filter_count is not None
        self._has_fit_fields = 0 < len(fields) <= MAX_FIELDS
        self._spare_rows = FREE_LOOKUPS * ROWS_PER_LOOKUP

    @classmethod
    def of_filters(cls, filters: Sequence[Operation], required: RequiredKeys) -> CachedScan:
        """For a scan that needs whole rows. They pass the filters twice, so only deterministic ones count."""
        usable = list(takewhile(lambda one: one.is_deterministic_filter and one.reads() is not None, filters))
        fields = frozenset(name for one in usable for name in one.reads() or ())
        return cls(fields, reads_of(usable, NO_FIELDS), required, len(usable))

    @property
    def is_worthwhile(self) -> bool:
        """False once it has needed so many whole rows that scanning them costs less than looking them up."""
        return self._has_fit_fields and self._spare_rows > 0

    def rows_of(self, chunk: CachedChunk, read: Callable[[list[bytes]], list[bytes]]) -> CachedRows:
        """`read` returns the texts of rows by their keys."""

        def counted(keys: list[bytes]) -> list[bytes]:
            self._spare_rows -= ROWS_PER_LOOKUP * len(keys)
            return read(keys)

        self._spare_rows += chunk.row_count
        return CachedRows(chunk.rows, chunk.keys, counted)
