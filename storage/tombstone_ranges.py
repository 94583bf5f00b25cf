"""Remembers key ranges that contain only tombstones, so that scans can skip them.

RocksDB keeps tombstones until compaction, and a scan spends 0.3 µs on each. A queue workload, which reads and deletes
rows at the start of a range, would get slower with every row. RocksDB can compact files with many deletions, but recent
tombstones are not in files yet, and flushing a queue every 1,000 rows makes each row ten times slower.

Invariant: a remembered range (a gap) contains no live key. Every write is reported here before the next read.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple

from rewinddb.storage.layout import PREFIX_BYTES, prefix_end

MAX_GAPS: Final = 64  # per table or index; each gap costs a scan an extra seek
_WITH_GAPS: Final = (b"r", b"i")  # first bytes of row and index entry keys


class _Gaps(NamedTuple):
    """The ranges of one table or index, [lows[n], highs[n]), in order. They neither overlap nor touch."""

    lows: tuple[bytes, ...] = ()
    highs: tuple[bytes, ...] = ()

    def including(self, low: bytes, high: bytes) -> _Gaps:
        first, last = bisect_left(self.highs, low), bisect_right(self.lows, high)
        if first < last:
            low, high = min(low, self.lows[first]), max(high, self.highs[last - 1])
        lows, highs = (*self.lows[:first], low, *self.lows[last:]), (*self.highs[:first], high, *self.highs[last:])
        nearest = slice(-MAX_GAPS, None) if first > MAX_GAPS // 2 else slice(MAX_GAPS)
        return _Gaps(lows[nearest], highs[nearest])

    def inside(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        """The ranges that overlap [low, high)."""
        first, last = bisect_right(self.highs, low), bisect_left(self.lows, high)
        return list(zip(self.lows[first:last], self.highs[first:last], strict=True))

    def without(self, key: bytes) -> _Gaps:
        """Shortens or splits the range that contains a newly written key."""
        at = bisect_right(self.lows, key) - 1
        if at < 0 or key >= self.highs[at]:
            return self
        parts = [(start, end) for start, end in ((self.lows[at], key), (key + b"\0", self.highs[at])) if start < end]
        if len(self.lows) >= MAX_GAPS:
            del parts[1:]  # a range that was split too often is dropped
        return _Gaps(
            (*self.lows[:at], *(start for start, _ in parts), *self.lows[at + 1 :]),
            (*self.highs[:at], *(end for _, end in parts), *self.highs[at + 1 :]),
        )


_NO_GAPS: Final = _Gaps()


class TombstoneRanges:
    """The known gaps of an engine, or of a view, which begins with those of its engine, the `origin`."""

    __slots__ = ("_by_prefix", "_origin", "_unwritten", "_version")

    def __init__(self, origin: TombstoneRanges | None = None) -> None:
        self._origin = origin
        self._by_prefix: Mapping[bytes, _Gaps] = {} if origin is None else origin._by_prefix  # replaced, never changed
        self._version: int = 0 if origin is None else origin._version  # counts writes
        self._unwritten: list[TombstoneRanges] = []  # see `sharing`

    def has_gaps(self, low: bytes) -> bool:
        """Whether the table or index of key `low` has any known gap."""
        return low[:PREFIX_BYTES] in self._by_prefix

    def subranges(self, low: bytes, high: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The parts of [low, high) that may hold keys, in order or in reverse."""
        gaps = self._inside(low, high)
        for start, end in reversed(gaps) if reverse else gaps:
            if reverse:
                if end < high:
                    yield end, high
                high = start
            else:
                if low < start:
                    yield low, start
                low = end
        if low < high:
            yield low, high

    def _inside(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        return self._by_prefix.get(low[:PREFIX_BYTES], _NO_GAPS).inside(low, high)

    def add(self, low: bytes, high: bytes) -> None:
        """Records that [low, high) is empty. Ranges that span tables or indexes are ignored."""
        prefix = low[:PREFIX_BYTES]
        if low[:1] in _WITH_GAPS and len(prefix) == PREFIX_BYTES and low < high <= prefix_end(prefix):
            self._by_prefix = {**self._by_prefix, prefix: self._by_prefix.get(prefix, _NO_GAPS).including(low, high)}

    @contextmanager
    def sharing(self, low: bytes, high: bytes) -> Iterator[Callable[[bytes, bytes], None]]:
        """Yields an `add` for gaps within [low, high), which also passes them to the origin.

        The origin gets the parts that have not been written since the view was taken. It tracks those from now on, so
        an older view shares nothing.
        """
        origin, unwritten = self._origin, TombstoneRanges()
        if origin is None or origin._version != self._version:
            yield self.add
            return

        def add(start: bytes, end: bytes) -> None:
            self.add(start, end)
            for first, last in unwritten._inside(start, end):
                origin.add(max(start, first), min(end, last))

        unwritten.add(low, high)
        origin._unwritten.append(unwritten)
        try:
            yield add
        finally:
            origin._unwritten.remove(unwritten)

    def written(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Updates the gaps after a write."""
        self._version += 1
        for unwritten in self._unwritten:
            unwritten.written(rows)
        if self._by_prefix:
            for key, value in rows.items():
                known = self._by_prefix.get(key[:PREFIX_BYTES])
                if known is not None and value is not None and (rest := known.without(key)) is not known:
                    self._by_prefix = {**self._by_prefix, key[:PREFIX_BYTES]: rest}

    def forget(self) -> None:
        self._version += 1
        self._by_prefix = {}
        for unwritten in self._unwritten:
            unwritten.forget()
