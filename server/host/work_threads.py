"""Runs blocking work in dedicated threads and delivers its outcome to the reactor thread as a Deferred.

Short work that needs no pool of its own uses Twisted's `deferToThread` instead.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.model.errors import ReqlOpIndeterminateError
from rewinddb.proxy.session import SHUTTING_DOWN
from rewinddb.proxy.user_slots import SlotQueue, UserSlots
from rewinddb.reql.context.env import Env

WORK_THREADS: Final = 2  # few, so that the reactor always gets a CPU

CallFromThread = Callable[..., object]
"""Schedules a function and its arguments on the reactor thread, like `reactor.callFromThread`."""


def _to_deferred[T](
    future: Future[T], soon: CallFromThread, on_cancel: Callable[[], object] | None = None
) -> Deferred[T]:
    """Returns a Deferred that fires on the reactor thread with the future's outcome.

    Cancelling the Deferred discards work that has not started, and calls `on_cancel` to stop work that has. If a
    closing pool cancels the future, the Deferred fails with ReqlOpIndeterminateError.
    """

    def cancel(_: Deferred[T]) -> None:
        future.cancel()
        if on_cancel is not None:
            on_cancel()

    def deliver(future: Future[T]) -> None:
        if deferred.called:
            return
        error = ReqlOpIndeterminateError(SHUTTING_DOWN) if future.cancelled() else future.exception()
        if error is None:
            deferred.callback(future.result())
        else:
            deferred.errback(error)

    deferred: Deferred[T] = Deferred(cancel)
    future.add_done_callback(partial(soon, deliver))
    return deferred


def _complete[T](future: Future[T], work: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)


def in_daemon_thread[T](soon: CallFromThread, name: str, work: Callable[[], T]) -> Deferred[T]:
    """Runs `work` in a new thread that does not delay the exit of the process."""
    future: Future[T] = Future()
    deferred = _to_deferred(future, soon)
    threading.Thread(target=_complete, args=(future, work), name=name, daemon=True).start()
    return deferred


class WorkThreads:
    """A pool for long query steps that release the GIL, such as regular expression matching."""

    def __init__(self, soon: CallFromThread) -> None:
        self._soon = soon
        self._threads = ThreadPoolExecutor(WORK_THREADS, thread_name_prefix="query")

    def run(self, env: Env, work: Callable[[], Any]) -> Any:
        """Runs `work` in a thread and returns its result or raises its error. Other queries run meanwhile."""
        return env.fibers.wait(_to_deferred(self._threads.submit(work), self._soon))

    def close(self) -> None:
        """Stops the pool and fails the queries whose work has not started."""
        self._threads.shutdown(wait=False, cancel_futures=True)


class UserThreads:
    """A pool with per-user quotas, for scripts and HTTP requests. Work that exceeds a quota delays no other user."""

    def __init__(self, slots: UserSlots, name: str, soon: CallFromThread) -> None:
        self._queue = SlotQueue(slots)
        self._soon = soon
        self._threads = ThreadPoolExecutor(slots.count, thread_name_prefix=name)

    def submit[T](self, user: str, work: Callable[[], T], on_cancel: Callable[[], object]) -> Deferred[T]:
        """Runs `work` in a thread once `user` has a free slot. Cancelling the Deferred then calls `on_cancel`."""

        def start(_: None) -> Deferred[T]:
            future = self._threads.submit(work)
            future.add_done_callback(lambda _: self._soon(self._queue.release, user))
            return _to_deferred(future, self._soon, on_cancel)

        return self._queue.acquire(user).addCallback(start)

    def close(self) -> None:
        """Stops the pool and fails the queued work."""
        self._queue.fail_waiting(ReqlOpIndeterminateError(SHUTTING_DOWN))
        self._threads.shutdown(wait=False)
