"""Measures how long the WAL's writes and syncs take, for the metrics and for a member's health."""

from bisect import bisect_left
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds

BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class SyncTimer:
    """Times one sync at a time, between `begin` and `end`. Another thread may read the results.

    Attributes:
        counts: The number of syncs in each of BUCKETS_S, and then of longer ones.
        longest_write_s: The longest write that has blocked the event loop. The reader resets it.
    """

    def __init__(self, seconds: MonotonicClock = monotonic_seconds) -> None:
        self.seconds = seconds
        self.counts = [0] * (len(BUCKETS_S) + 1)
        self.total_s = self.longest_write_s = 0.0
        self._began_s: float | None = None
        self._longest_s = 0.0

    def begin(self, write_began_s: float = float("inf")) -> None:
        """`write_began_s` is when the event loop began the write that is to be synced."""
        self._began_s = began_s = self.seconds()
        if began_s - write_began_s > self.longest_write_s:
            self.longest_write_s = began_s - write_began_s

    def end(self) -> None:
        took_s, self._began_s = self.seconds() - self._began_s, None  # type: ignore[operator]  # `begin` has set it
        self.counts[bisect_left(BUCKETS_S, took_s)] += 1
        self.total_s += took_s
        if took_s > self._longest_s:
            self._longest_s = took_s

    def longest_s(self) -> float:
        """The duration of the longest sync since the previous call, including one in flight."""
        longest_s, self._longest_s = self._longest_s, 0.0
        began_s = self._began_s  # the writer thread may clear it concurrently
        return longest_s if began_s is None else max(longest_s, self.seconds() - began_s)
