"""When the applied state is flushed, and how much of the log is released afterwards."""

import pytest
from twisted.internet.defer import Deferred

from rewinddb.consensus.flush_policy import SPACE_RETRY_S, FlushPolicy
from rewinddb.consensus.flusher import Flusher
from rewinddb.model.errors import NoSpace, RewindError


class Flushes:
    """A flusher whose flushes the test completes. At second 1000, entry 5 is durable."""

    def __init__(self) -> None:
        self.now, self.slowest = 1000.0, 7
        self.started: list[Deferred[int]] = []
        self.released: list[int] = []
        self.failures: list[Exception] = []
        self.policy = FlushPolicy(every_bytes=100, every_s=60.0)
        self.policy.begin(5, self.now)
        self.flusher = Flusher(
            self.policy,
            flush=self._flush,
            release=self.released.append,
            slowest=lambda: self.slowest,
            seconds=lambda: self.now,
            on_failure=self.failures.append,
        )

    def _flush(self) -> Deferred[int]:
        self.started.append(Deferred())
        return self.started[-1]


@pytest.mark.parametrize(
    ("applied_index", "sizes", "now_s", "is_due"),
    [(6, [50, 49], 1059, False), (6, [50, 50], 1000, True), (6, [], 1060, True), (5, [100], 1060, False)],
)
def test_flush_is_due_by_bytes_or_time(applied_index: int, sizes: list[int], now_s: float, is_due: bool) -> None:
    policy = Flushes().policy
    for size in sizes:
        policy.add(size)
    assert policy.is_due(applied_index, now_s) is is_due


def test_bytes_count_from_flush_start_and_time_from_its_end() -> None:
    flushes = Flushes()
    policy = flushes.policy
    policy.add(100)
    done = flushes.flusher.flush()
    policy.add(99)
    flushes.now += 30
    assert (done.called, flushes.released) == (False, [])
    flushes.started[0].callback(9)
    assert (done.called, flushes.released, policy.durable_index) == (True, [8], 9)
    assert [policy.is_due(10, now_s) for now_s in (1089, 1090)] == [False, True]
    policy.add(1)
    assert policy.is_due(10, 1030)
    flushes.slowest = 20
    flushes.flusher.release()
    assert flushes.released == [8, 10]


@pytest.mark.parametrize(
    ("error", "results"), [(NoSpace("no room"), []), (OSError("gone"), [OSError]), (KeyboardInterrupt(), [RewindError])]
)
def test_a_flush_that_fails_releases_nothing(error: BaseException, results: list[type]) -> None:
    flushes = Flushes()
    done = flushes.flusher.flush()
    flushes.started[0].errback(error)
    assert (done.called, flushes.flusher.in_progress, flushes.released) == (True, None, [])
    assert ([type(failure) for failure in flushes.failures], flushes.policy.durable_index) == (results, 5)
    assert flushes.policy.is_due(6, flushes.now + SPACE_RETRY_S) is not bool(results)


@pytest.mark.parametrize(
    ("slowest_match", "needed", "first"),
    [(499, None, 500), (500, None, 501), (400, None, 401), (399, None, 401), (480, 490, 481), (None, 600, 501)],
)
def test_unflushed_or_needed_entries_are_kept(slowest_match: int | None, needed: int | None, first: int) -> None:
    assert FlushPolicy(keep_entries=100, keep_from=lambda: needed).release_point(500, slowest_match) == first
