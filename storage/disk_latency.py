"""Decides whether cache misses are slow enough to be worth a thread.

A miss that the operating system's page cache serves takes 10 µs, and a handoff to a thread ten times as long. Misses
therefore stay on the serving thread until one of them makes it sleep, and return there once they are fast again.
"""

import resource
from collections.abc import Callable
from time import perf_counter, thread_time
from typing import Any, Final

Usage = tuple[int, float]
"""How often a thread has blocked, and its CPU seconds."""

SLOW_READ_S: Final = 200e-6
EXAMINED_READS: Final = 256  # after a slow read, this many are checked for sleeping, at two system calls each
HOLD_FACTOR: Final = 100  # a wait keeps misses in threads for this multiple of its length: at most 1% of the time waits
MAX_HOLD_S: Final = 5.0
FAST_STREAK: Final = 8  # consecutive fast reads in threads that show the disk to be fast
QUIET_S: Final = 60.0  # without a miss for this long, the data in use is taken to be cached
GET_CPU_S: Final = 140e-6  # what a get that misses costs its process
MIN_DEPTH: Final = 2
MAX_DEPTH: Final = 64
DEPTH_SAMPLES: Final = 16
_THIS_THREAD: Final = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


def thread_usage() -> Usage:
    return resource.getrusage(_THIS_THREAD).ru_nvcsw, thread_time()


def blocked_s(took_s: float, before: Usage, after: Usage) -> float:
    """The part of `took_s` that a thread spent off the CPU, or 0 if it was only preempted and never blocked."""
    return took_s - (after[1] - before[1]) if after[0] > before[0] else 0.0


class DiskLatency:
    """The observed speed of one engine's cache misses. Not thread-safe.

    A read also sleeps while another thread holds the GIL or a lock. It counts as a wait for the disk only if it may
    have loaded a block: if it changed `cached_bytes`, or that returns None because the block cache is full.

    Attributes:
        is_slow: Whether readers should prefetch.
        on_slow: Called when `is_slow` is set.
        stall_count: How many reads have made the serving thread wait.
        depth: How many parallel reads keep the serving thread busy.
    """

    __slots__ = (
        "_cached_bytes", "_examined_reads", "_fast_streak", "_hold_until_s", "_missed_s", "_seconds", "_usage",
        "_waits_s", "depth", "is_slow", "on_slow", "stall_count",
    )  # fmt: skip

    def __init__(
        self,
        cached_bytes: Callable[[], int | None],
        seconds: Callable[[], float] = perf_counter,
        usage: Callable[[], Usage] = thread_usage,
    ) -> None:
        self._cached_bytes = cached_bytes
        self._seconds = seconds
        self._usage = usage
        self._examined_reads = EXAMINED_READS
        self._fast_streak = 0
        self._hold_until_s = self._missed_s = seconds()
        self.is_slow = False
        self.on_slow: Callable[[], object] = lambda: None
        self.stall_count = 0
        self.depth = MAX_DEPTH  # until the disk is known
        self._waits_s: list[float] = []

    def timed[T](self, read: Callable[..., T], *arguments: Any) -> T:
        """Runs a read on the serving thread, and notices if it waits for the disk."""
        before = None
        if self._examined_reads:
            self._examined_reads -= 1
            cached_bytes, before = self._cached_bytes(), self._usage()
        seconds = self._seconds
        began_s = seconds()
        result = read(*arguments)
        took_s = seconds() - began_s
        if took_s > SLOW_READ_S:
            self._examined_reads = EXAMINED_READS
            waited_s = 0.0 if before is None else blocked_s(took_s, before, self._usage())
            if waited_s > SLOW_READ_S and (cached_bytes is None or cached_bytes != self._cached_bytes()):
                self.stall_count += 1
                self.assume_slow(min(waited_s * HOLD_FACTOR, MAX_HOLD_S))
        return result

    def assume_slow(self, hold_s: float = 0.0) -> None:
        """Moves misses to threads for at least `hold_s`."""
        self.is_slow = True
        self._fast_streak = 0
        self._missed_s = self._seconds()
        self._hold_until_s = max(self._hold_until_s, self._missed_s + hold_s)
        self.on_slow()

    def note_prefetch(self, waited_s: float) -> None:
        """Records the mean wait of a thread's reads. It includes waits for the GIL, so only a short one is evidence."""
        self._missed_s = self._seconds()
        self._fast_streak = self._fast_streak + 1 if waited_s < SLOW_READ_S else 0
        if self._fast_streak >= FAST_STREAK and self._missed_s >= self._hold_until_s:
            self.is_slow = False
            self._examined_reads = EXAMINED_READS
        self._waits_s.append(waited_s)
        if len(self._waits_s) == DEPTH_SAMPLES:
            typical_s = sorted(self._waits_s)[DEPTH_SAMPLES // 4]  # the lower quartile has few waits for the GIL
            self.depth = min(max(MIN_DEPTH, round(typical_s / GET_CPU_S)), MAX_DEPTH)
            self._waits_s.clear()

    def tick(self) -> None:
        if self.is_slow and self._seconds() - self._missed_s >= QUIET_S:
            self.is_slow = False
            self._examined_reads = EXAMINED_READS
