"""A thread pool for long query steps that release the GIL, such as regular expression matching.

The pool is small so that the reactor always gets a CPU. Further steps are queued.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.reql.env import Env

THREADS: Final = 2


class WorkThreads:
    """The pool. `soon` schedules a function on the reactor thread."""

    def __init__(self, soon: Callable[..., object]) -> None:
        self._soon = soon
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="query")

    def run(self, env: Env, work: Callable[[], Any]) -> Any:
        """Runs `work` in a thread and returns its result or raises its error. Other queries run meanwhile."""
        answer: Deferred[Any] = Deferred()

        def report(future: Future[Any]) -> None:
            error = future.exception()
            self._soon(_answer, answer, future.result() if error is None else None, error)

        self._threads.submit(work).add_done_callback(report)
        return env.fibers.wait(answer)

    def close(self) -> None:
        """Accepts no more work."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _answer(deferred: Deferred[Any], found: Any, error: BaseException | None) -> None:
    if deferred.called:
        return  # the query was aborted meanwhile
    if error is None:
        deferred.callback(found)
    else:
        deferred.errback(error)
