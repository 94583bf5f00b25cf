"""Finds the feeds that a change concerns, so that a write does not wake the other feeds of its table.

A row's routing keys are the values of the fields that a feed compares for equality, followed by each of the row's keys
in the feed's index. No encoded key is a prefix of another, so `get_all`, `between` and equality filters, and any
combination of them, select ranges of routing keys.

Invariant: a feed receives every change whose old or new row it selects. It may receive others, since it still evaluates
its query on each of them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, Final, NamedTuple

from rewinddb.model.index_function import IndexFunction
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import after_prefix, index_key_bytes
from rewinddb.reql.compilation.index_functions import row_decoder
from rewinddb.reql.feeds.channel import FeedChannel
from rewinddb.reql.feeds.shared_change import SharedChange
from rewinddb.reql.planner.conditions import FieldPath
from rewinddb.reql.planner.key_sets import Equalities

PRIMARY_INDEX: Final = 0

_SCALAR_TYPES: Final = frozenset({str, int, float, bool})
_LOW: Final = itemgetter(0)
_HIGH: Final = itemgetter(1)


class KeySpace(NamedTuple):
    """What routing keys consist of. They are computed once per change for each key space that has feeds."""

    paths: tuple[FieldPath, ...]
    index_id: int


@dataclass(frozen=True, slots=True)
class Route:
    """The routing keys of the rows that a feed selects. Feeds with equal routes share a channel.

    Attributes:
        compile_index: Builds the function of the secondary index; None for the primary index.
    """

    space: KeySpace
    ranges: frozenset[Range]
    compile_index: Callable[[], IndexFunction] | None = field(compare=False)


def make_route(
    equalities: Equalities,
    ranges: Iterable[Range],
    index_id: int = PRIMARY_INDEX,
    compile_index: Callable[[], IndexFunction] | None = None,
) -> Route:
    """Returns the route of the rows that satisfy all equalities and have an index key in one of the ranges."""
    paths = tuple(sorted(equalities))
    prefix = b"".join(equalities[path] for path in paths)
    prefixed = frozenset((prefix + low, prefix + high) for low, high in ranges if low < high)
    return Route(KeySpace(paths, index_id), prefixed, compile_index)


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
    """The channels of one table whose routes are in the key space of `route`."""

    __slots__ = ("_by_range", "_decode", "_index", "_paths", "_ranges", "channels")

    def __init__(self, route: Route) -> None:
        self.channels: dict[Route, FeedChannel] = {}
        self._ranges = RangeSet()
        self._by_range: dict[Range, dict[FeedChannel, None]] = {}
        self._paths = route.space.paths
        self._index = index = None if route.compile_index is None else route.compile_index()
        fields = frozenset(path[0] for path in self._paths)
        if index is None:
            self._decode = row_decoder(fields)
        else:
            self._decode = row_decoder(None if index.fields is None else fields | index.fields)

    def channel(self, route: Route) -> FeedChannel:
        """Returns the channel of a route, creating it if necessary."""
        channel = self.channels.get(route)
        if channel is None:
            channel = self.channels[route] = FeedChannel()
            for keys in route.ranges:
                if keys not in self._by_range:
                    self._by_range[keys] = {}
                    self._ranges.add(keys)
                self._by_range[keys][channel] = None
        return channel

    def remove(self, route: Route) -> None:
        channel = self.channels.pop(route)
        for keys in route.ranges:
            del self._by_range[keys][channel]
            if not self._by_range[keys]:
                del self._by_range[keys]
                self._ranges.remove(keys)

    def distribute(self, changes: list[SharedChange]) -> dict[FeedChannel, list[SharedChange]]:
        """Returns the changes that concern each channel, in their order."""
        versions = [
            (change, text) for change in changes for text in (change.old_text, change.new_text) if text is not None
        ]
        rows = self._decode([text for _, text in versions])
        index_keys = [[change.key] for change, _ in versions] if self._index is None else self._index.keys_of(rows)
        routed: dict[FeedChannel, list[SharedChange]] = {}
        for (change, _), row, row_keys in zip(versions, rows, index_keys, strict=True):
            prefix = equality_prefix(row, self._paths)
            if prefix is None:
                continue
            for key in row_keys:
                for keys in self._ranges.containing(prefix + key):
                    for channel in self._by_range[keys]:
                        received = routed.setdefault(channel, [])
                        if not received or received[-1] is not change:
                            received.append(change)
        return routed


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
