"""When cache misses move to threads, and when they return."""

from rewinddb.storage.disk_latency import (
    DEPTH_SAMPLES,
    EXAMINED_READS,
    FAST_STREAK,
    GET_CPU_S,
    HOLD_FACTOR,
    QUIET_S,
    DiskLatency,
)


class Thread:
    """A clock, and reads that take time on it."""

    def __init__(self):
        self.now_s = self.cpu_s = 0.0
        self.sleeps = 0
        self.cached_bytes = None
        self.latency = DiskLatency(lambda: self.cached_bytes, lambda: self.now_s, lambda: (self.sleeps, self.cpu_s))

    def read(self, seconds, sleeps, cpu_s=0.0, loaded_bytes=0):
        def work(value):
            if loaded_bytes:
                self.cached_bytes += loaded_bytes
            self.now_s += seconds
            self.sleeps += sleeps
            self.cpu_s += cpu_s
            return value

        assert self.latency.timed(work, b"row") == b"row"

    def prefetch(self, count, waited_s):
        for _ in range(count):
            self.latency.note_prefetch(waited_s)


def test_only_a_long_read_that_sleeps_shows_a_slow_disk():
    thread = Thread()
    thread.read(0.05, sleeps=0)
    thread.read(20e-6, sleeps=1)
    thread.read(0.002, sleeps=1, cpu_s=0.0019)
    assert not thread.latency.is_slow
    thread.read(0.002, sleeps=1)
    assert thread.latency.is_slow


def test_a_read_that_sleeps_without_loading_a_block_has_not_waited_for_the_disk():
    thread = Thread()
    thread.cached_bytes = 0
    thread.read(0.005, sleeps=1)
    assert not thread.latency.is_slow
    thread.read(0.005, sleeps=1, loaded_bytes=16384)
    assert thread.latency.is_slow


def test_a_slow_disk_is_noticed_after_many_fast_reads():
    thread = Thread()
    for _ in range(2 * EXAMINED_READS):
        thread.read(5e-6, sleeps=0)
    thread.read(0.002, sleeps=1)
    thread.read(0.002, sleeps=1)
    assert thread.latency.is_slow


def test_misses_return_when_the_hold_is_over_and_threads_find_the_disk_fast():
    thread = Thread()
    thread.read(0.002, sleeps=1)
    thread.prefetch(FAST_STREAK, 10e-6)
    assert thread.latency.is_slow
    thread.now_s += 0.002 * HOLD_FACTOR * 2
    thread.prefetch(1, 0.002)
    thread.prefetch(FAST_STREAK - 1, 10e-6)
    assert thread.latency.is_slow
    thread.prefetch(1, 10e-6)
    assert not thread.latency.is_slow


def test_checks_end_when_nothing_is_missed():
    thread = Thread()
    thread.latency.assume_slow()
    for missed, is_slow in ((1, True), (0, True), (0, False)):
        thread.now_s += 0.6 * QUIET_S
        thread.prefetch(missed, 0.002)
        thread.latency.tick()
        assert thread.latency.is_slow == is_slow


def test_depth_follows_the_latency_and_ignores_waits_for_the_interpreter():
    thread = Thread()
    for depth in (20, 3):
        thread.prefetch(DEPTH_SAMPLES // 2, depth * GET_CPU_S)
        thread.prefetch(DEPTH_SAMPLES // 2, 0.05)
        assert thread.latency.depth == depth
