"""Remembers key ranges that contain only tombstones, so that scans can skip them.

RocksDB keeps tombstones until compaction, and a scan spends 0.3 µs on each. A queue workload, which reads and deletes
rows at the start of a range, would get slower with every row. RocksDB can compact files with many deletions, but recent
tombstones are not in files yet, and flushing a queue every 1,000 rows makes each row ten times slower.

Invariant: a remembered range (a gap) contains no live key. Every write is reported here before the next read.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping
from time import thread_time
from typing import Final, Protocol

from rewinddb.storage.layout import PREFIX_BYTES, prefix_end

SEARCH_BUDGET_FRACTION: Final = 0.03  # fraction of slow-scan time that may be spent on unsuccessful searches
MAX_CREDIT_S: Final = 0.01  # cap on that accumulated budget
MAX_GAPS: Final = 64  # per table or index; each gap costs a scan an extra seek
MISSES_PER_SEARCH: Final = 8  # empty reads of a view that end at the same key, before their gap is measured
MAX_COUNTED_GAPS: Final = 256
_AFTER_ALL_KEYS: Final = b"\xff"
_WITH_GAPS: Final = (b"r", b"i")  # first bytes of row and index entry keys

SkipsMany = Callable[[bytes], bool]
"""Whether many tombstones lie between a key and the next live one."""


class Cursor(Protocol):
    """The required subset of a RocksDB iterator."""

    def seek(self, key: bytes) -> None: ...
    def seek_for_prev(self, key: bytes) -> None: ...
    def next(self) -> None: ...
    def prev(self) -> None: ...
    def valid(self) -> bool: ...
    def key(self) -> bytes: ...
    def status(self) -> None: ...


class _Gaps:
    """The ranges of one table or index, [lows[n], highs[n]), in order. They neither overlap nor touch."""

    __slots__ = ("highs", "lows")

    def __init__(self) -> None:
        self.lows: list[bytes] = []
        self.highs: list[bytes] = []

    def add(self, low: bytes, high: bytes) -> None:
        first = bisect_left(self.highs, low)
        last = bisect_right(self.lows, high)
        if first < last:
            low, high = min(low, self.lows[first]), max(high, self.highs[last - 1])
        self.lows[first:last] = [low]
        self.highs[first:last] = [high]
        if len(self.lows) > MAX_GAPS:
            at = 0 if first else MAX_GAPS  # drop the range farthest from here
            del self.lows[at], self.highs[at]

    def inside(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        """The ranges that overlap [low, high)."""
        first, last = bisect_right(self.highs, low), bisect_left(self.lows, high)
        return list(zip(self.lows[first:last], self.highs[first:last], strict=True))

    def put(self, key: bytes) -> None:
        """Shortens or splits the range that contains a newly written key."""
        at = bisect_right(self.lows, key) - 1
        if at >= 0 and key < self.highs[at]:
            low, high, behind = self.lows[at], self.highs[at], key + b"\0"
            parts = [(start, end) for start, end in ((low, key), (behind, high)) if start < end]
            if len(self.lows) >= MAX_GAPS:
                del parts[1:]  # a range that was split too often is dropped
            self.lows[at : at + 1] = [start for start, _ in parts]
            self.highs[at : at + 1] = [end for _, end in parts]


def _seek(cursor: Cursor, edge: bytes, reverse: bool) -> None:
    """Moves to the first key from `edge` on, or in reverse to the last one before it."""
    if not reverse:
        cursor.seek(edge)
        return
    cursor.seek_for_prev(edge)
    if cursor.valid() and cursor.key() >= edge:
        cursor.prev()


class ViewGaps:
    """The gaps of a view, which never change.

    A view's iterator has no bounds, so each read of a deleted key would skip all tombstones up to the next live key.
    """

    __slots__ = ("_gaps", "_misses")

    def __init__(self) -> None:
        self._gaps = _Gaps()
        self._misses: dict[bytes, int] = {}

    def covers(self, low: bytes, high: bytes) -> bool:
        """Whether [low, high) is known to be empty."""
        at = bisect_right(self._gaps.lows, low) - 1
        return at >= 0 and high <= self._gaps.highs[at]

    def record_miss(self, cursor: Cursor, key: bytes) -> None:
        """Counts a read that has just found nothing at `key`. Moves the cursor, and raises its status error."""
        if len(self._misses) >= MAX_COUNTED_GAPS:
            self._misses.clear()
        end = _position(cursor) or b""
        self._misses[end] = misses = self._misses.get(end, 0) + 1
        if misses % MISSES_PER_SEARCH == 0:
            cursor.seek(key)
            high = _position(cursor) or _AFTER_ALL_KEYS
            cursor.seek_for_prev(key)
            if (low := (_position(cursor) or b"") + b"\0") < high:
                self._gaps.add(low, high)


def _position(cursor: Cursor) -> bytes | None:
    if cursor.valid():
        return cursor.key()
    cursor.status()  # a read error must not be taken for an empty range
    return None


def _empty_ranges(cursor: Cursor, low: bytes, high: bytes, rows: int, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """The ranges before, between and after the first `rows` rows of [low, high)."""
    step = cursor.prev if reverse else cursor.next
    for at in range(rows + 1):
        if low >= high:
            return
        if at:
            step()
        else:
            _seek(cursor, high if reverse else low, reverse)
        key = _position(cursor)
        if key is None or not low <= key < high:
            yield low, high
            return
        yield (key + b"\0", high) if reverse else (low, key)
        low, high = (low, key) if reverse else (key + b"\0", high)


class TombstoneRanges:
    """The known gaps of one engine."""

    __slots__ = ("_by_prefix", "_credit_s", "_credited_until_s")

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, _Gaps] = {}
        self._credit_s = 0.0
        self._credited_until_s = 0.0  # in the thread's CPU time

    def __bool__(self) -> bool:
        return bool(self._by_prefix)

    def has_gaps(self, low: bytes) -> bool:
        """Whether the table or index of key `low` has any known gap."""
        return low[:PREFIX_BYTES] in self._by_prefix

    def subranges(self, low: bytes, high: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The parts of [low, high) that may hold keys, in order or in reverse."""
        known = self._by_prefix.get(low[:PREFIX_BYTES])
        gaps = [] if known is None else known.inside(low, high)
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

    def add(self, low: bytes, high: bytes) -> None:
        """Records that [low, high) is empty. Ranges that span tables or indexes are ignored."""
        prefix = low[:PREFIX_BYTES]
        if low[:1] in _WITH_GAPS and len(prefix) == PREFIX_BYTES and low < high <= prefix_end(prefix):
            self._by_prefix.setdefault(prefix, _Gaps()).add(low, high)

    def should_search(self, took_s: float) -> bool:
        """Whether to search for gaps after a scan that took `took_s`.

        On a slow machine every scan may look slow. Each therefore adds a fraction of its time to a budget, which
        unsuccessful searches consume. On a busy machine most of that time is a wait for the CPU, so no more counts
        than the thread has run.
        """
        now_s = thread_time()
        ran_s, self._credited_until_s = max(0.0, now_s - self._credited_until_s), now_s
        self._credit_s = min(self._credit_s + min(took_s, ran_s) * SEARCH_BUDGET_FRACTION, MAX_CREDIT_S)
        return self._credit_s >= 0

    def find(self, cursor: Cursor, skips_many: SkipsMany, low: bytes, high: bytes, rows: int, reverse: bool) -> None:
        """Records the gaps around the first `rows` rows of [low, high). Raises the cursor's status error.

        Tombstones are counted, not timed: a needless gap would cost every later scan a seek.
        """
        began_s = thread_time()
        gaps = [gap for gap in _empty_ranges(cursor, low, high, rows, reverse) if skips_many(gap[0])]
        for gap in gaps:
            self.add(*gap)
        if not gaps:
            self._credit_s -= thread_time() - began_s

    def written(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Updates the gaps after a write."""
        of = self._by_prefix.get
        for key, value in rows.items():
            known = of(key[:PREFIX_BYTES])
            if known is not None and value is not None:
                known.put(key)

    def forget(self) -> None:
        self._by_prefix.clear()
