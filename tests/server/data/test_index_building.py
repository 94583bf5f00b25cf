"""Scheduling of index builds."""

from twisted.internet.task import Clock

from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.index_building import IndexBuildScheduler


def no_failure(error):
    raise AssertionError(error)


class Work:
    def __init__(self, slices):
        self.slices = slices
        self.done = 0

    def build_step(self, budget_s=0.002):
        self.done += 1
        return self.done < self.slices


def test_build_yields_between_slices():
    clock, work = Clock(), Work(3)
    building = IndexBuildScheduler(work, clock, FiberPool(clock), no_failure)
    building.wake()
    building.wake()
    seen = []
    clock.callLater(0, lambda: seen.append(work.done))
    assert work.done == 0
    clock.advance(0)
    assert seen == [1]
    assert work.done == 3


def test_wake_resumes_for_new_work():
    clock, work = Clock(), Work(1)
    building = IndexBuildScheduler(work, clock, FiberPool(clock), no_failure)
    building.wake()
    clock.advance(0)
    work.slices = 3
    building.wake()
    clock.advance(0)
    clock.advance(0)
    assert work.done == 3


def test_stop_is_final():
    clock, work = Clock(), Work(3)
    building = IndexBuildScheduler(work, clock, FiberPool(clock), no_failure)
    building.wake()
    building.stop()
    building.wake()
    clock.advance(1)
    assert work.done == 0
    assert clock.getDelayedCalls() == []


def test_build_error_is_fatal():
    clock, work, failures = Clock(), Work(3), []
    work.build_step = lambda: 1 / 0
    building = IndexBuildScheduler(work, clock, FiberPool(clock), failures.append)
    building.wake()
    clock.advance(0)
    assert [type(failure) for failure in failures] == [ZeroDivisionError]
    building.wake()
    assert clock.getDelayedCalls() == []
