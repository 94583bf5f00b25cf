"""The fiber scheduler: waiting, time slices, interruption and error conversion."""

import gc
import logging
import weakref

import greenlet
import pytest
from twisted.internet import defer
from twisted.internet.task import Clock

from rewinddb.model.errors import (
    Corrupt,
    DiskFull,
    LeadershipLost,
    NotLeader,
    Overloaded,
    ReqlInternalError,
    ReqlOpFailedError,
    ReqlOpIndeterminateError,
    ReqlQueryLogicError,
    ReqlResourceLimitError,
    SyncFailed,
)
from rewinddb.proxy.fibers import OVERRUN_SLICES, SLICE_S, FiberPool
from rewinddb.reql.context.responses import DeferredResponse, Interrupted, QueryAborted, Response, WaitTimeout


class Item:
    fiber = None


class Bench:
    """A pool on a fake clock. `spin` consumes time in the running fiber."""

    def __init__(self):
        self.reactor = Clock()
        self.now = 100.0
        self.pool = FiberPool(self.reactor, lambda: self.now)
        self.ended = []

    def run(self, work, item=None):
        item = item or Item()
        self.pool.run(lambda item: work(), item, self.done)
        return item

    def done(self, item, result, error):
        assert self.pool.current is None
        self.ended.append(error if error is not None else result)

    def run_iteration(self):
        """Runs one reactor iteration."""
        for call in [call for call in self.reactor.calls if call.time <= self.reactor.seconds()]:
            self.reactor.calls.remove(call)
            call.called = 1
            call.func(*call.args, **call.kw)

    def spin(self, seconds=0.003):
        self.now += seconds


@pytest.fixture
def bench():
    return Bench()


def test_run_without_waits_completes_synchronously(bench):
    bench.run(lambda: 5)
    assert bench.ended == [5]
    assert bench.reactor.calls == []


def test_waiting_lets_others_run(bench):
    deferred = defer.Deferred()
    bench.run(lambda: bench.pool.wait(deferred) + 1)
    bench.run(lambda: "other")
    assert bench.ended == ["other"]
    deferred.callback(1)
    assert bench.ended == ["other", 2]


def test_completed_operation_does_not_suspend(bench):
    bench.run(lambda: bench.pool.wait(defer.succeed(3)))
    bench.run(lambda: bench.pool.wait_for(lambda done: done(None, 4)))
    assert bench.ended == [3, 4]


def test_deferred_failure_is_raised_in_the_fiber(bench):
    deferred = defer.Deferred()

    def work():
        try:
            bench.pool.wait(deferred)
        except KeyError as error:
            return error.args

    bench.run(work)
    deferred.errback(KeyError("gone"))
    assert bench.ended == [("gone",)]


def test_callback_error_is_raised_in_the_fiber(bench):
    begun = []
    bench.run(lambda: bench.pool.wait_for(begun.append))
    begun[0](ReqlQueryLogicError("no"))
    assert [str(error) for error in bench.ended] == ["no"]


def test_only_the_first_completion_counts(bench):
    begun = []
    bench.run(lambda: (bench.pool.wait_for(begun.append), bench.pool.wait_for(begun.append)))
    begun[0](None, 1)
    begun[0](None, 2)
    begun[0](KeyError())
    assert bench.ended == []
    begun[1](None, 3)
    assert bench.ended == [(1, 3)]


def test_wait_outside_a_fiber_raises(bench):
    with pytest.raises(RuntimeError):
        bench.pool.wait_for(lambda done: done())
    bench.pool.maybe_yield()  # allowed, for code that runs both inside and outside fibers


def test_wait_timeout(bench):
    cancelled = []
    deferred = defer.Deferred(cancelled.append)

    def work():
        try:
            bench.pool.wait(deferred, timeout_s=5)
        except WaitTimeout:
            return "late"

    bench.run(work)
    bench.reactor.advance(4.9)
    assert bench.ended == []
    bench.reactor.advance(0.2)
    assert bench.ended == ["late"]
    assert cancelled == [deferred]


def test_completed_wait_cancels_its_timer(bench):
    begun = []
    bench.run(lambda: bench.pool.wait_for(begun.append, timeout_s=5))
    begun[0](None, 1)
    assert bench.ended == [1]
    assert bench.reactor.getDelayedCalls() == []


def test_long_runs_alternate_one_slice_per_iteration(bench):
    trace = []

    def work(name, slices):
        for number in range(slices):
            trace.append((name, number))
            bench.spin()
            bench.pool.maybe_yield()
        return name

    bench.run(lambda: work("a", 3))
    bench.run(lambda: work("b", 2))
    assert trace == [("a", 0), ("b", 0)]
    assert bench.pool.run_queue_length == 2
    bench.run_iteration()
    assert trace[2:] == [("a", 1)]
    bench.run(lambda: "point get")
    assert bench.ended == ["point get"]
    bench.run_iteration()
    bench.run_iteration()
    assert trace[3:] == [("b", 1), ("a", 2)]
    bench.run_iteration()
    bench.run_iteration()
    assert bench.ended == ["point get", "b", "a"]
    assert bench.reactor.calls == []


def test_short_run_does_not_yield(bench):
    def work():
        for _ in range(100):
            bench.spin(SLICE_S / 200)
            bench.pool.maybe_yield()
        return "done"

    bench.run(work)
    assert bench.ended == ["done"]


def test_maybe_yield_reports_an_overrun(bench):
    def work():
        results = []
        for slices in (2, 2 * OVERRUN_SLICES):
            bench.spin(slices * SLICE_S)
            results.append(bench.pool.maybe_yield())
        return results

    bench.run(work)
    bench.run_iteration()
    bench.run_iteration()
    assert bench.ended == [[None, True]]


def test_fiber_woken_by_another_resumes_next_iteration(bench):
    deferred = defer.Deferred()
    order = []

    def waiter():
        bench.pool.wait(deferred)
        order.append("waiter")

    def firer():
        deferred.callback(None)
        bench.run(lambda: order.append("started inside"))
        order.append("firer")

    bench.run(waiter)
    bench.run(firer)
    assert order == ["firer"]
    bench.run_iteration()
    assert order == ["firer", "waiter"]
    bench.run_iteration()
    assert order == ["firer", "waiter", "started inside"]


def test_interrupt_a_waiting_fiber(bench):
    deferred = defer.Deferred()
    cleaned = []

    def work():
        try:
            bench.pool.wait(deferred)
        finally:
            cleaned.append(bench.pool.wait(defer.succeed("waiting again is allowed")))

    item = bench.run(work)
    bench.pool.interrupt(item, "killed")
    (error,) = bench.ended
    assert isinstance(error, Interrupted)
    assert error.message == "killed"
    assert cleaned == ["waiting again is allowed"]
    assert deferred.called  # cancelled


def test_interrupt_a_runnable_fiber(bench):
    def work():
        while True:
            bench.spin()
            bench.pool.maybe_yield()

    item = bench.run(work)
    bench.pool.interrupt(item, "killed")
    assert bench.ended == []
    bench.run_iteration()
    assert [error.message for error in bench.ended] == ["killed"]


def test_self_interruption_is_raised_at_the_next_suspension(bench):
    for pause in (bench.pool.maybe_yield, lambda: bench.pool.wait_for(lambda done: None)):
        item = Item()

        def work(item=item, pause=pause):
            bench.pool.interrupt(item, "myself")
            pause()

        bench.run(work, item)
    assert [error.message for error in bench.ended] == ["myself", "myself"]


def test_missed_interruption_does_not_affect_the_next_query(bench):
    item = Item()

    def work():
        bench.pool.interrupt(item, "too late")
        return "finished first"

    bench.run(work, item)
    bench.pool.interrupt(item, "much too late")
    bench.run(lambda: bench.pool.maybe_yield() or "next")
    assert bench.ended == ["finished first", "next"]


def test_except_exception_does_not_catch_interruptions(bench):
    def work():
        try:
            bench.pool.wait_for(lambda done: None)
        except Exception:
            return "swallowed"

    bench.pool.interrupt(bench.run(work), "killed")
    assert isinstance(bench.ended[0], Interrupted)


@pytest.mark.parametrize(
    ("inner", "outer"),
    [
        (NotLeader("not here"), ReqlOpFailedError),
        (Overloaded("full", "Try later."), ReqlOpFailedError),
        (LeadershipLost("lost"), ReqlOpIndeterminateError),
        (SyncFailed("fsync"), ReqlOpIndeterminateError),
        (DiskFull("full"), ReqlOpIndeterminateError),
        (Corrupt("bad block"), ReqlOpIndeterminateError),
        (MemoryError(), ReqlResourceLimitError),
        (ReqlQueryLogicError("as it is"), ReqlQueryLogicError),
    ],
)
def test_internal_errors_map_to_reql_errors(bench, inner, outer):
    def work():
        raise inner

    bench.run(work)
    assert type(bench.ended[0]) is outer
    assert bench.ended[0].message.startswith(str(inner)) or isinstance(inner, MemoryError)


def test_unexpected_exception_is_logged_as_internal_error(bench, caplog):
    with caplog.at_level(logging.ERROR):
        bench.run(lambda: 1 / 0)
    assert type(bench.ended[0]) is ReqlInternalError
    assert bench.ended[0].message == "Unexpected exception: ZeroDivisionError: division by zero"
    assert "1 / 0" in caplog.text


@pytest.mark.slow
def test_infinite_recursion_is_a_resource_limit_error(bench):
    def deeper():
        return deeper() + 1

    bench.run(deeper)
    assert type(bench.ended[0]) is ReqlResourceLimitError
    bench.run(lambda: "still there")
    assert bench.ended[1] == "still there"


def test_completion_callback_error_is_only_logged(bench, caplog):
    def done(item, result, error):
        raise RuntimeError("a bug in the shell")

    bench.pool.run(lambda item: 1, Item(), done)
    assert "a bug in the shell" in caplog.text
    bench.run(lambda: 2)
    assert bench.ended == [2]


def test_fibers_are_reused(bench):
    used = set()
    for _ in range(5):
        bench.run(lambda: used.add(greenlet.getcurrent()))
    assert len(used) == 1
    (fiber,) = bench.pool._idle
    assert fiber.item is fiber.done is fiber.interruption is bench.pool._result is None
    assert fiber.work is None


class Held:
    """An object that a query holds."""


def test_idle_fiber_keeps_no_references(bench):
    held = Held()
    is_there = weakref.ref(held)
    bench.run(lambda held=held: None)
    del held
    assert is_there() is None


@pytest.mark.parametrize(
    "end", ["interrupted", "ended", "out of time", "failed", "failed unexpectedly", "failed waiting"]
)
def test_failed_run_frees_its_locals(bench, end, caplog):
    """They must be freed without the garbage collector, which may not run for hours."""
    caplog.set_level(logging.CRITICAL, "rewinddb.proxy")  # otherwise the captured log record keeps the frames alive
    deferred = defer.Deferred()
    found = []

    def work():
        held = Held()
        found.append(weakref.ref(held))
        if end == "failed":
            error = ReqlQueryLogicError("no", ())
            raise error
        if end == "failed unexpectedly":
            try:
                raise ValueError
            except ValueError as error:
                raise KeyError from error
        bench.pool.wait(deferred, timeout_s=1 if end == "out of time" else None)

    gc.disable()
    try:
        item = bench.run(work)
        if end == "interrupted":
            bench.pool.interrupt(item, "enough")
        elif end == "ended":
            item.fiber.interrupt(QueryAborted(ReqlResourceLimitError("too much")))
        elif end == "failed waiting":
            deferred.errback(ReqlQueryLogicError("no", ()))
        bench.reactor.advance(2)
        assert len(bench.ended) == 1 and isinstance(bench.ended[0], BaseException)
        assert found[0]() is None
    finally:
        gc.enable()


def test_idle_pool_is_bounded(bench):
    begun = []
    for _ in range(200):
        bench.run(lambda: bench.pool.wait_for(begun.append))
    for done in begun:
        done()
    assert len(bench.ended) == 200
    assert len(bench.pool._idle) == 64


def test_late_self_interruption_is_discarded(bench):
    pool, item = bench.pool, Item()

    def kills_itself(item):
        pool.interrupt(item, "myself")
        pool.maybe_yield()

    pool.run(kills_itself, item, bench.done)
    assert [error.message for error in bench.ended] == ["myself"]
    pool.run(lambda item: pool.interrupt(item, "too late"), item, bench.done)
    pool.run(lambda item: pool.maybe_yield(), item, bench.done)
    assert bench.ended[1:] == [None, None]


def test_run_task_returns_a_deferred(bench):
    deferred = defer.Deferred()
    answer = bench.pool.run_task(lambda: bench.pool.wait(deferred) * 2)
    seen = []
    answer.addBoth(seen.append)
    deferred.callback(4)
    failed = bench.pool.run_task(lambda: {}["x"])
    failed.addErrback(lambda failure: seen.append(failure.type))
    assert seen == [8, KeyError]


def promise(bench):
    """Registers a deferred response. Returns (item, response, completion callback)."""
    begun = []
    item, answer = Item(), DeferredResponse(Response("atom", [b"5"]), begun.append)
    bench.pool.promise(item, answer, bench.done)
    assert bench.ended == []
    return item, answer, begun[0]


def test_promise_completes_once(bench):
    item, answer, done = promise(bench)
    assert item.fiber is not None
    done(None)
    assert bench.ended == [answer.answer]
    assert item.fiber is None
    done(LeadershipLost("too late"))
    bench.pool.interrupt(item, "too late")
    assert bench.ended == [answer.answer]


def test_failed_promise_is_indeterminate(bench):
    _, _, done = promise(bench)
    done(LeadershipLost("gone"))
    assert [type(error) for error in bench.ended] == [ReqlOpIndeterminateError]


def test_promise_can_be_interrupted(bench):
    item, _, done = promise(bench)
    bench.pool.interrupt(item, "killed")
    assert [error.message for error in bench.ended] == ["killed"]
    done(None)
    assert len(bench.ended) == 1


def test_promise_completed_in_a_fiber_is_reported_outside(bench):
    _, answer, done = promise(bench)
    bench.run(lambda: done(None))
    assert bench.ended == [None]
    bench.run_iteration()
    assert bench.ended == [None, answer.answer]


def test_promise_callback_error_is_logged(bench, caplog):
    begun = []
    bench.pool.promise(Item(), DeferredResponse(Response("atom", [b"5"]), begun.append), lambda *outcome: 1 / 0)
    begun[0](None)
    assert [record.exc_info[0] for record in caplog.records] == [ZeroDivisionError]


def test_waker_can_check_whether_the_fiber_is_busy(bench):
    """A write response waits for the feeds that it woke, whose fibers may yield."""
    results = []

    def feed():
        bench.pool.wait_for(results.append)
        bench.spin()
        bench.pool.maybe_yield()

    bench.run(feed)
    is_working = results[0](None)
    assert is_working()
    bench.run_iteration()
    assert not is_working()
    assert bench.ended == [None]
