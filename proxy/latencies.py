"""Histogram of the time to a query's first response, for Prometheus.

Recording must take less than a microsecond, since most queries take only tens of microseconds.
"""

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

_SUBSECOND_BOUNDS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5)
BOUNDS_S: Final = (*_SUBSECOND_BOUNDS_S, 1.0, 2.5, 5.0, 10.0)


class LatencyHistogram:
    """A latency histogram with a bucket for each of BOUNDS_S and an overflow bucket."""

    __slots__ = ("_counts", "inline", "sum_s")

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0
        self.inline = 0  # inline queries are not timed; they count in the lowest bucket

    def observe(self, seconds: float) -> None:
        """Records one query's latency."""
        self._counts[bisect_left(BOUNDS_S, seconds)] += 1
        self.sum_s += seconds

    def take(self) -> tuple[tuple[int, ...], int, float]:
        """Returns and resets the counts, for `add` in another process."""
        taken = tuple(self._counts), self.inline, self.sum_s
        self._counts, self.inline, self.sum_s = [0] * len(self._counts), 0, 0.0
        return taken

    def add(self, counts: Iterable[int], inline: int, sum_s: float) -> None:
        """Merges the counts of another process. `self.inline` keeps counting local queries only."""
        self._counts = [own + other for own, other in zip(self._counts, counts, strict=True)]
        self._counts[0] += inline
        self.sum_s += sum_s

    def buckets(self) -> list[tuple[str, float]]:
        """Returns (upper bound, cumulative count) pairs in Prometheus's format."""
        counts = [self._counts[0] + self.inline, *self._counts[1:]]
        return list(zip([*map(str, BOUNDS_S), "+Inf"], accumulate(counts), strict=True))
