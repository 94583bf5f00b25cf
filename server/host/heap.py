"""Tunes the C heap (RocksDB blocks, memtables and large Python objects) and returns free memory to the system.

The settings apply to the whole process and must be made before it starts threads.
"""

import ctypes
import threading
import time
from collections.abc import Callable
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.host.cpu import cpu_wait_s

IDLE_UTILIZATION: Final = 0.2  # below this CPU utilization the process counts as idle
CHANGED_BYTES: Final = 8 << 20  # a change in memory use that triggers a release once idle
BUSY_GROWTH_BYTES: Final = 128 << 20  # growth that triggers a release even under load
BUSY_INTERVAL_S: Final = 60.0  # minimum interval under load, when released pages are soon needed again
PAUSE_FACTOR: Final = 20  # after a release, pause for N times its duration
MIN_CPU_BETWEEN_S: Final = 0.2  # CPU time between releases while memory use is unchanged
MAX_CPU_BETWEEN_S: Final = 60.0
WORKER_RELEASE_INTERVAL_S: Final = 10.0

M_TRIM_THRESHOLD: Final = -1  # of glibc's malloc.h
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8

MMAP_BYTES: Final = 32 << 20  # smaller blocks come from the heap
TRIM_BYTES: Final = 256 << 20  # free space that the heap keeps
MALLOC_ENVIRONMENT: Final = {"MALLOC_MMAP_THRESHOLD_": str(MMAP_BYTES), "MALLOC_TRIM_THRESHOLD_": str(TRIM_BYTES)}
"""Has the effect of `reuse_large_blocks` on a new process and its children."""


def limit_malloc_arenas() -> bool:
    """Limits malloc to one arena. Returns whether that is supported: only glibc has several.

    Threads with their own arenas do not reuse memory freed by others. With RocksDB's flushes and compactions that
    wasted 60 MB of 946 for a million rows of 1 KB (mean of five loads). Sharing costs no measurable time.
    """
    return _mallopt(M_ARENA_MAX, 1)


def reuse_large_blocks() -> None:
    """Keeps freed blocks of several MB in the heap. Mapping each afresh takes an eighth of a bulk load's time."""
    _mallopt(M_MMAP_THRESHOLD, MMAP_BYTES)
    _mallopt(M_TRIM_THRESHOLD, TRIM_BYTES)


def _mallopt(parameter: int, value: int) -> bool:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    return mallopt is not None and bool(mallopt(parameter, value))


class HeapTrimmer:
    """Returns free memory to the system after a period of load.

    The heap retains fragmented free space, and Python's garbage collector is triggered by object counts, not bytes.
    Both are therefore run once the load ends. The longer that takes, the later the next run.

    Args:
        used_bytes: Returns the process's memory use.
        cpu_time_s: Returns the time that the server's thread has spent running or waiting for a CPU.
    """

    def __init__(
        self,
        used_bytes: Callable[[], int],
        seconds: MonotonicClock = monotonic_seconds,
        cpu_time_s: Callable[[], float] = lambda: time.thread_time() + cpu_wait_s(),
        release: Callable[[], object] | None = None,
    ) -> None:
        self._used_bytes = used_bytes
        self._seconds = seconds
        self._cpu_time_s = cpu_time_s
        self._release = release or release_free_memory
        self._last_sample = self._released = seconds(), cpu_time_s()
        self._bytes_after_release = used_bytes()  # memory use after the last release
        self._paused_until_s = 0.0
        self._min_cpu_s = MIN_CPU_BETWEEN_S  # doubles after each release that freed little

    def tick(self) -> None:
        """Releases memory if it is due. Call every second."""
        now_s, cpu_time_s = self._seconds(), self._cpu_time_s()
        sampled_s, cpu_before_s = self._last_sample
        released_s, cpu_at_release_s = self._released
        self._last_sample = now_s, cpu_time_s
        used = self._used_bytes()
        if abs(used - self._bytes_after_release) >= CHANGED_BYTES:
            self._min_cpu_s = 0.0
        is_due = cpu_time_s - cpu_at_release_s >= self._min_cpu_s and now_s >= self._paused_until_s
        if cpu_time_s - cpu_before_s >= IDLE_UTILIZATION * (now_s - sampled_s):
            if used - self._bytes_after_release >= BUSY_GROWTH_BYTES and now_s - released_s >= BUSY_INTERVAL_S:
                self._trim(used)
        elif is_due:
            COLLECTOR.on_idle()
            self._trim(used)

    def _trim(self, used: int) -> None:
        self._release()
        self._bytes_after_release = self._used_bytes()
        if used - self._bytes_after_release >= CHANGED_BYTES:
            self._min_cpu_s = MIN_CPU_BETWEEN_S
        else:
            self._min_cpu_s = min(max(MIN_CPU_BETWEEN_S, 2 * self._min_cpu_s), MAX_CPU_BETWEEN_S)
        self._released = ended_s, _ = self._seconds(), self._cpu_time_s()
        self._paused_until_s = ended_s + PAUSE_FACTOR * (ended_s - self._last_sample[0])


def release_free_memory() -> None:
    """Returns the heap's free pages to the system, if the C library can. Takes 0.2 ms per MB."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def release_free_memory_regularly() -> None:
    """For a worker that runs permanently, whose heap would otherwise keep TRIM_BYTES after each burst of work."""

    def run() -> None:
        while True:
            time.sleep(WORKER_RELEASE_INTERVAL_S)
            release_free_memory()

    limit_malloc_arenas()  # the free end of any other arena is not released
    threading.Thread(target=run, name="heap", daemon=True).start()
