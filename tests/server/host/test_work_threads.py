"""Delivery of the outcome of work in threads, including cancellation and shutdown."""

from queue import Queue
from threading import Event, Semaphore
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.model.errors import ReqlOpIndeterminateError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.server.host.work_threads import WORK_THREADS, UserThreads, WorkThreads, in_daemon_thread


class Reactor:
    """Runs the calls that threads have scheduled when the test waits for them."""

    def __init__(self):
        self.calls = Queue()
        self.fibers = FiberPool(Clock())

    def soon(self, *call):
        self.calls.put(call)

    def run_until(self, condition):
        while not condition():
            function, *arguments = self.calls.get(timeout=30)
            function(*arguments)

    def outcome(self, deferred):
        outcomes = []
        deferred.addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.type))
        self.run_until(lambda: outcomes)
        return outcomes[0]


@pytest.fixture
def reactor():
    return Reactor()


@pytest.fixture
def release():
    event = Event()
    yield event
    event.set()


def test_daemon_thread_delivers_result_or_error(reactor):
    assert reactor.outcome(in_daemon_thread(reactor.soon, "test", lambda: 5)) == 5
    assert reactor.outcome(in_daemon_thread(reactor.soon, "test", lambda: 1 / 0)) is ZeroDivisionError


def test_close_fails_queries_whose_work_is_queued(reactor, release):
    threads, started = WorkThreads(reactor.soon), Semaphore(0)

    def query():
        return threads.run(SimpleNamespace(fibers=reactor.fibers), lambda: started.release() or release.wait())

    *running, queued = (reactor.fibers.run_task(query) for _ in range(WORK_THREADS + 1))
    assert all(started.acquire(timeout=30) for _ in running)
    threads.close()
    assert reactor.outcome(queued) is ReqlOpIndeterminateError
    release.set()
    assert [reactor.outcome(deferred) for deferred in running] == [True] * WORK_THREADS


def test_cancelled_work_does_not_start(reactor, release):
    threads, calls = UserThreads(UserSlots(1, 0), "test", reactor.soon), []
    threads.submit("ann", release.wait, list)
    cancelled = threads.submit("ann", lambda: calls.append("work"), lambda: calls.append("on_cancel"))
    last = threads.submit("ann", lambda: 5, list)
    cancelled.addErrback(lambda _: None).cancel()
    release.set()
    assert reactor.outcome(last) == 5
    assert calls == []
    threads.close()


def test_close_fails_work_that_waits_for_a_slot(reactor, release):
    threads = UserThreads(UserSlots(1, 0), "test", reactor.soon)
    running, queued = (threads.submit("ann", release.wait, list) for _ in range(2))
    threads.close()
    assert reactor.outcome(queued) is ReqlOpIndeterminateError
    release.set()
    assert reactor.outcome(running) is True
