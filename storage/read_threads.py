"""A thread pool for short jobs whose results go to the serving thread.

It has no futures, and wakes the serving thread once for all results that are ready: loading a block takes 31 µs of
CPU time this way, and 52 µs with `ThreadPoolExecutor`.

The queries that waited resume a few per loop iteration. Their backlog thus stays here, and not in front of the queries
that need no disk.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

THREADS: Final = 64  # started on demand
MIN_RESUMED: Final = 8  # queries per loop iteration,
RESUMED_SHARE: Final = 8  # or 1/N of the backlog if that is more

Soon = Callable[[Callable[[], None]], object]
"""Schedules a call on the serving thread, from any thread."""


class ReadThreads:
    """Starts up to `max_threads` on demand. Call its methods on the serving thread. Jobs must not raise."""

    def __init__(self, max_threads: int = THREADS) -> None:
        self._max_threads = max_threads
        self._threads: list[threading.Thread] = []
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Soon, Callable[[Any], None]] | None] = SimpleQueue()
        self._results: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._resuming: deque[Callable[[], object]] = deque()
        self._unfinished = 0
        self._is_wake_posted = False
        self.wake_count = 0  # grows while jobs complete
        self.resume = self._resuming.append
        """For a job's `done`: queues the continuation of a query."""

    @property
    def resuming_count(self) -> int:
        return len(self._resuming)

    def submit[T](self, job: Callable[[], T], soon: Soon, done: Callable[[T], None]) -> None:
        """Runs `job` in a thread, and then `done` with its result on the serving thread."""
        if len(self._threads) <= self._unfinished and len(self._threads) < self._max_threads:
            thread = threading.Thread(target=self._work, name="disk", daemon=True)
            with suppress(RuntimeError):  # the process may be at its limit of threads
                thread.start()
                self._threads.append(thread)
        self._unfinished += 1
        if self._threads:
            self._jobs.put((job, soon, done))
        else:
            self._run(job, soon, done)

    def _work(self) -> None:
        while (item := self._jobs.get()) is not None:
            self._run(*item)
            del item  # an idle thread must not keep a query alive

    def _run[T](self, job: Callable[[], T], soon: Soon, done: Callable[[T], None]) -> None:
        self._results.append((done, job()))
        self._wake(soon)

    def _wake(self, soon: Soon) -> None:
        if not self._is_wake_posted:
            self._is_wake_posted = True
            with suppress(RuntimeError):  # the event loop is closed, and nobody waits any more
                soon(partial(self._deliver, soon))

    def _deliver(self, soon: Soon) -> None:
        self._is_wake_posted = False  # cleared first, so that a later result posts again
        self.wake_count += 1
        results, resuming = self._results, self._resuming
        try:
            for _ in range(len(results)):
                done, result = results.popleft()
                self._unfinished -= 1
                done(result)
            for _ in range(min(len(resuming), max(MIN_RESUMED, len(resuming) // RESUMED_SHARE))):
                resuming.popleft()()
        finally:
            if resuming or results:
                self._wake(soon)

    def close(self) -> None:
        """Waits until the submitted jobs have run. Later jobs run on the calling thread."""
        self._max_threads = 0
        for _ in self._threads:
            self._jobs.put(None)
        while self._threads:
            self._threads.pop().join()
