"""Layers of rows that are not in the store, and scans that merge them with the rows below.

Invariant: a row of a layer hides the row with the same key below it, including its index entries, whether or not the
store has applied it meanwhile.
"""

from bisect import bisect_left, insort
from collections.abc import Callable
from typing import Final, NamedTuple

PRIMARY: Final = 0  # in place of an index ID: the order of the primary key
MAX_CHUNK: Final = 1024  # pairs that a scan reads at once to skip hidden rows
MAX_INSERTED: Final = 100  # more new pairs are added by sorting all

Pair = tuple[bytes, bytes]
"""(primary key, row) in the primary order, or (index entry, primary key) in a secondary index."""

EntriesOf = Callable[[int, bytes, bytes], list[bytes]]
"""Maps (index ID, primary key, row) to the row's entries in that index."""


class Span(NamedTuple):
    """A request for the first `limit` pairs of [low, high), or for the last ones."""

    index_id: int
    low: bytes
    high: bytes
    limit: int
    reverse: bool

    def covered_by(self, found: list[Pair]) -> Span:
        """The part of the range about which the scan's result says everything."""
        if not found or len(found) < self.limit:
            return self
        last = found[-1][0]
        return self._replace(low=last) if self.reverse else self._replace(high=last + b"\0")


class _Order:
    """The pairs of a layer in one index. `stale` holds the keys that were written since the last scan."""

    __slots__ = ("by_key", "pairs", "stale")

    def __init__(self, stale: set[bytes]) -> None:
        self.stale = stale
        self.by_key: dict[bytes, list[Pair]] = {}
        self.pairs: list[Pair] = []  # sorted


class Layer:
    """Rows of one table by key, with None for deleted ones. They are indexed only when they are scanned."""

    __slots__ = ("_orders", "rows")

    def __init__(self, rows: dict[bytes, bytes | None]) -> None:
        self.rows = rows
        self._orders: dict[int, _Order] = {}

    def put(self, key: bytes, row: bytes | None) -> None:
        self.rows[key] = row
        for order in self._orders.values():
            order.stale.add(key)

    def scan(
        self, span: Span, below: Callable[[Span], list[Pair]], entries_of: EntriesOf, maybe_yield: Callable[[], object]
    ) -> list[Pair]:
        """Scans this layer on top of `below`. Fewer pairs than the limit mean that the range is exhausted."""
        own = self._sorted(span.index_id, entries_of, maybe_yield)
        key_at = 0 if span.index_id == PRIMARY else 1
        merged: list[Pair] = []
        rest = span
        while True:
            lower = below(rest)
            seen = rest.covered_by(lower)
            visible = [pair for pair in lower if pair[key_at] not in self.rows]
            merged += sorted([*visible, *_pairs_in(own, seen)], reverse=span.reverse)
            if len(merged) >= span.limit or seen is rest:
                return merged[: span.limit]
            low, high = (rest.low, seen.low) if span.reverse else (seen.high, rest.high)
            rest = span._replace(low=low, high=high, limit=max(span.limit, min(4 * rest.limit, MAX_CHUNK)))
            maybe_yield()

    def _sorted(self, index_id: int, entries_of: EntriesOf, maybe_yield: Callable[[], object]) -> list[Pair]:
        order = self._orders.get(index_id)
        if order is None:
            order = self._orders[index_id] = _Order(set(self.rows))
        pairs, added = order.pairs, []
        while order.stale:
            key = order.stale.pop()
            for pair in order.by_key.pop(key, ()):
                del pairs[bisect_left(pairs, pair)]
            row = self.rows[key]
            if row is not None:
                new = [(key, row)] if index_id == PRIMARY else [(at, key) for at in entries_of(index_id, key, row)]
                order.by_key[key] = new
                added += new
            maybe_yield()
        if len(added) > MAX_INSERTED:
            pairs += added
            pairs.sort()
        else:
            for pair in added:
                insort(pairs, pair)
        return pairs


def _pairs_in(pairs: list[Pair], span: Span) -> list[Pair]:
    """At most `limit` pairs from the end of the range at which the scan begins."""
    begin, end = bisect_left(pairs, (span.low,)), bisect_left(pairs, (span.high,))
    return pairs[max(begin, end - span.limit) : end] if span.reverse else pairs[begin : min(end, begin + span.limit)]
