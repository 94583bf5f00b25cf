"""Finds the feeds that a change concerns, so that a write does not wake the other feeds of its table.

A row's routing keys are the values of the fields that a feed compares, followed by each of the row's keys in the feed's
index. No encoded key is a prefix of another, so `get_all`, `between` and equality filters, and any combination of them,
select ranges of routing keys. A list of values gives several ranges, and an `or` of different fields gives ranges in
several key spaces.

Invariant: a feed receives every change whose old or new row it selects. It may receive others, since it still evaluates
its query on each of them. It receives each change once.

A thousand feeds on `filter({"room": ...})` share one key space, in which a routing key is the room and the primary key:

    the feed of room 1     all keys that begin with key(1)
    the feed of room 2     all keys that begin with key(2)
    row 7 moves there      from key(1) + key(7) to key(2) + key(7)

That write takes two lookups. The first feed reports a removal, the second an addition, and the others do not run.
"""

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterable
from operator import itemgetter
from typing import Any, Final, NamedTuple

from rewinddb.model.index_function import NULL_KEY, IndexFunction
from rewinddb.model.values import datum as d
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import after_prefix, index_key_bytes
from rewinddb.reql.compilation.index_functions import row_decoder
from rewinddb.reql.feeds.channel import FeedChannel
from rewinddb.reql.feeds.shared_change import SharedChange
from rewinddb.reql.planner.conditions import FieldPath
from rewinddb.reql.planner.error_free import ANY_SHAPE, RowShape

MAX_ROW_KEYS: Final = 10_000  # a row with more combinations of array elements goes to all feeds of the key space

_SCALAR_TYPES: Final = frozenset({str, int, float, bool})
_LOW: Final = itemgetter(0)
_HIGH: Final = itemgetter(1)


class RoutedField(NamedTuple):
    """A field whose value is part of a routing key or, with `is_array`, whose elements are."""

    path: FieldPath
    is_array: bool


class KeySpace(NamedTuple):
    """What routing keys consist of. They are computed once per change for each key space that has feeds.

    Attributes:
        index_function: None for the primary index.
        shape: Rows of another shape reach all its feeds, whose filters may fail on them.
    """

    fields: tuple[RoutedField, ...] = ()
    index_function: IndexFunction | None = None
    shape: RowShape = ANY_SHAPE


Route = tuple[tuple[KeySpace, tuple[Range, ...]], ...]
"""The distinct ranges of routing keys that a feed selects, by key space. Feeds with equal routes share a channel."""


class RangeSet:
    """A set of possibly overlapping key ranges, searchable by a key that they contain.

    Each range is stored under the prefix that all its keys share, so a search visits one bucket per prefix length in
    use. A bucket is sorted by both bounds, and is searched from the side with fewer candidates.
    """

    __slots__ = ("_buckets", "_prefix_lengths")

    def __init__(self) -> None:
        self._buckets: dict[bytes, tuple[list[Range], list[Range]]] = {}  # sorted by low and by high bound
        self._prefix_lengths: Counter[int] = Counter()

    @property
    def is_empty(self) -> bool:
        return not self._buckets

    def add(self, keys: Range) -> None:
        """Adds a range that is not empty and not in the set."""
        prefix = _shared_prefix(keys)
        by_low, by_high = self._buckets.setdefault(prefix, ([], []))
        insort(by_low, keys)
        insort(by_high, keys, key=_high_first)
        self._prefix_lengths[len(prefix)] += 1

    def remove(self, keys: Range) -> None:
        """Removes a range that is in the set."""
        prefix = _shared_prefix(keys)
        by_low, by_high = self._buckets[prefix]
        del by_low[bisect_left(by_low, keys)]
        del by_high[bisect_left(by_high, _high_first(keys), key=_high_first)]
        if not by_low:
            del self._buckets[prefix]
        self._prefix_lengths[len(prefix)] -= 1
        if not self._prefix_lengths[len(prefix)]:
            del self._prefix_lengths[len(prefix)]

    def containing(self, key: bytes) -> list[Range]:
        found: list[Range] = []
        for length in self._prefix_lengths:
            bucket = self._buckets.get(key[:length]) if length <= len(key) else None
            if bucket is None:
                continue
            by_low, by_high = bucket
            # A range contains the key if it has begun and not yet ended. Each list answers one half of that, so the
            # shorter answer is checked for the other half.
            begun, ended = bisect_right(by_low, key, key=_LOW), bisect_right(by_high, key, key=_HIGH)
            candidates = by_low[:begun] if begun <= len(by_high) - ended else by_high[ended:]
            found += [keys for keys in candidates if keys[0] <= key < keys[1]]
        return found


def _shared_prefix(keys: Range) -> bytes:
    low, high = keys
    if high == after_prefix(low):
        return low
    return low[: next((at for at, byte in enumerate(low) if byte != high[at]), len(low))]


def _high_first(keys: Range) -> Range:
    return keys[1], keys[0]


class Router:
    """The channels of one table that have ranges in a key space."""

    __slots__ = ("_by_range", "_decode", "_ranges", "_space", "channels")

    def __init__(self, space: KeySpace) -> None:
        self.channels: dict[FeedChannel, None] = {}
        self._space = space
        self._ranges = RangeSet()
        self._by_range: dict[Range, dict[FeedChannel, None]] = {}
        paths = [*(field.path for field in space.fields), *space.shape.objects, *space.shape.arrays]
        fields = frozenset(path[0] if path else d.PTYPE_KEY for path in paths)
        if space.index_function is None:
            self._decode = row_decoder(fields)
        else:
            self._decode = row_decoder(
                None if space.index_function.fields is None else fields | space.index_function.fields
            )

    def add(self, channel: FeedChannel, ranges: Iterable[Range]) -> None:
        self.channels[channel] = None
        for keys in ranges:
            if keys not in self._by_range:
                self._by_range[keys] = {}
                self._ranges.add(keys)
            self._by_range[keys][channel] = None

    def remove(self, channel: FeedChannel, ranges: Iterable[Range]) -> None:
        del self.channels[channel]
        for keys in ranges:
            del self._by_range[keys][channel]
            if not self._by_range[keys]:
                del self._by_range[keys]
                self._ranges.remove(keys)

    def concerned(self, texts: list[bytes], primary_keys: list[bytes]) -> list[Iterable[FeedChannel]]:
        """Returns the channels that each row concerns, possibly with repetitions."""
        rows, index = self._decode(texts), self._space.index_function
        index_keys = [[key] for key in primary_keys] if index is None else index.keys_of(rows)
        return list(map(self._channels_of, rows, index_keys, strict=True))

    def _channels_of(self, row: Any, keys: list[bytes]) -> Iterable[FeedChannel]:
        fields, _, shape = self._space
        if shape is not ANY_SHAPE and not shape.fits(row):
            return self.channels
        for field in reversed(fields):
            values = _keys_of_field(row, field)
            if len(keys) > 1 and len(values) * len(keys) > MAX_ROW_KEYS:
                return self.channels
            keys = [value + key for value in values for key in keys]
        return [channel for key in keys for found in self._ranges.containing(key) for channel in self._by_range[found]]


def distribute(routers: Iterable[Router], changes: list[SharedChange]) -> dict[FeedChannel, list[SharedChange]]:
    """Returns the changes that concern each channel, in their order."""
    owners, texts, primary_keys = [], [], []
    for change in changes:
        for text in (change.old_text, change.new_text):
            if text is not None:
                owners.append(change)
                texts.append(text)
                primary_keys.append(change.key)
    routed: dict[FeedChannel, list[SharedChange]] = {}
    by_router = [router.concerned(texts, primary_keys) for router in routers]
    for at, change in enumerate(owners):
        for concerned in by_router:
            for channel in concerned[at]:
                received = routed.setdefault(channel, [])
                # The old and the new row usually lead to the same channel. They are adjacent in `owners`, so a
                # repetition can only be the last item.
                if not received or received[-1] is not change:
                    received.append(change)
    return routed


def _keys_of_field(row: Any, field: RoutedField) -> list[bytes]:
    """Encodes the scalars in a field. A missing field counts as null."""
    value = row
    for name in field.path:
        if value.__class__ is list:  # the field of an array is the array of its elements' fields
            value = [item.get(name) for item in value if item.__class__ is dict]
        else:
            value = value.get(name) if value.__class__ is dict else None
    keys = []
    for item in value if field.is_array and value.__class__ is list else (value,):
        if item.__class__ in _SCALAR_TYPES:
            keys.append(index_key_bytes(item))
        elif item is None:
            keys.append(NULL_KEY)
    return keys


def equality_prefix(row: Any, paths: tuple[FieldPath, ...]) -> bytes | None:
    """Encodes a row's compared fields. Returns None if one is missing or not a scalar, so that no equality holds."""
    prefix = b""
    for path in paths:
        value = row
        for name in path:
            value = value.get(name) if value.__class__ is dict else None
        if value.__class__ not in _SCALAR_TYPES:
            return None
        prefix += index_key_bytes(value)
    return prefix
