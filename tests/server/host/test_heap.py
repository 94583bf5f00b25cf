"""Tuning and trimming of the C heap."""

import platform
import subprocess
import sys

import pytest

from rewinddb.server.host.heap import BUSY_GROWTH_BYTES, BUSY_INTERVAL_S, CHANGED_BYTES, HeapTrimmer
from tests.platforms import needs_linux

needs_glibc = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only the heap of glibc is tuned")

THREADS = """
import ctypes, threading
from rewinddb.server.host.heap import limit_malloc_arenas

is_shared = limit_malloc_arenas()
libc = ctypes.CDLL(None)
threads = [threading.Thread(target=lambda: libc.malloc(5000)) for _ in range(8)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
if is_shared:
    libc.malloc_stats()
"""


@needs_glibc
def test_threads_share_one_arena():
    result = subprocess.run([sys.executable, "-c", THREADS], capture_output=True, text=True, check=True, timeout=60)
    assert result.stderr.count("Arena ") == 1


FRAGMENTS = """
from pathlib import Path
from rewinddb.server.host.heap import release_free_memory, limit_malloc_arenas

def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096

limit_malloc_arenas()
fragments = [bytes(1000) for _ in range(50_000)]
last = bytes(1000)
fragments.clear()
before = resident()
release_free_memory()
print(before - resident())
"""


@pytest.mark.slow
@needs_linux("/proc/self/statm")
@needs_glibc
def test_fragmented_free_memory_is_released():
    result = subprocess.run([sys.executable, "-c", FRAGMENTS], capture_output=True, text=True, check=True, timeout=60)
    assert int(result.stdout) > 20_000_000


class Process:
    """A process on a fake clock, which retains freed memory until `release`."""

    def __init__(self):
        self.now_s = self.cpu_time_s = 0.0
        self.used = self.free = 0
        self.released = []
        self.memory = HeapTrimmer(lambda: self.used, lambda: self.now_s, lambda: self.cpu_time_s, self.release)

    def release(self):
        self.used -= self.free
        self.free = 0
        self.released.append(self.now_s)

    def second(self, work_s=0.0):
        self.now_s += 1
        self.cpu_time_s += work_s
        self.memory.tick()


@pytest.fixture
def process(monkeypatch):
    monkeypatch.setattr("gc.collect", lambda: 0)  # it would traverse the heap of the test run each simulated second
    return Process()


def test_memory_is_released_after_load(process):
    process.used = process.free = 4 * CHANGED_BYTES
    process.second(0.9)
    assert process.released == []
    process.second()
    assert process.released == [2.0]
    assert process.used == 0


def test_memory_freed_later_is_released_too(process):
    process.used = 4 * CHANGED_BYTES
    process.second()
    assert process.released == [1.0]
    process.free = process.used
    for _ in range(100):
        process.second(0.02)
    assert process.used == 0


def test_sustained_load_releases_periodically(process):
    for _ in range(int(3 * BUSY_INTERVAL_S)):
        process.used += BUSY_GROWTH_BYTES // 10
        process.free = process.used
        process.second(0.9)
    assert process.released == [BUSY_INTERVAL_S, 2 * BUSY_INTERVAL_S, 3 * BUSY_INTERVAL_S]


def test_idle_process_is_rarely_trimmed(process):
    for _ in range(10_000):
        process.second(0.005)
    assert len(process.released) < 10
