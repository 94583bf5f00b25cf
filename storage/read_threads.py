"""A thread pool for short jobs whose results go to the serving thread.

It has no futures, and wakes the serving thread once for all results that are ready: loading a block takes 31 µs of
CPU time this way, and 52 µs with `ThreadPoolExecutor`.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Generic, TypeVar

T = TypeVar("T")

Soon = Callable[[Callable[[], None]], object]
"""Schedules a call on the serving thread, from any thread."""


class ReadThreads(Generic[T]):
    """Starts up to `max_threads` on demand. Call its methods on the serving thread. Jobs must not raise."""

    def __init__(self, max_threads: int) -> None:
        self._max_threads = max_threads
        self._threads: list[threading.Thread] = []
        self._jobs: SimpleQueue[tuple[Callable[[], T], Soon, Callable[[T], None]] | None] = SimpleQueue()
        self._results: deque[tuple[Callable[[T], None], T]] = deque()
        self._unfinished = 0
        self._is_wake_posted = False

    def submit(self, job: Callable[[], T], soon: Soon, done: Callable[[T], None]) -> None:
        """Runs `job` in a thread, and then `done` with its result on the serving thread."""
        if len(self._threads) <= min(self._unfinished, self._max_threads - 1):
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

    def _run(self, job: Callable[[], T], soon: Soon, done: Callable[[T], None]) -> None:
        self._results.append((done, job()))
        if not self._is_wake_posted:
            self._is_wake_posted = True
            with suppress(RuntimeError):  # the event loop is closed, and nobody waits any more
                soon(self._deliver)

    def _deliver(self) -> None:
        self._is_wake_posted = False  # cleared first, so that a later result posts again
        for _ in range(len(self._results)):
            done, result = self._results.popleft()
            self._unfinished -= 1
            done(result)

    def close(self) -> None:
        """Waits until the submitted jobs have run."""
        for _ in self._threads:
            self._jobs.put(None)
        while self._threads:
            self._threads.pop().join()
