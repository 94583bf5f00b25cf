"""A thread pool with per-user concurrency quotas (proxy/user_slots), for scripts and HTTP requests.

Work that waits for one user's quota does not delay other users.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

from rewinddb.proxy.user_slots import UserSlots

T = TypeVar("T")


class UserThreads:
    """Used on the reactor thread, on which `soon` schedules a function."""

    def __init__(self, places: UserSlots, name: str, soon: Callable[[Callable[[], None]], object]) -> None:
        self._slots = places
        self._soon = soon
        self._threads = ThreadPoolExecutor(places.count, thread_name_prefix=name)
        self._waiting: deque[tuple[str, Callable[[], Any], Callable[[Future[Any]], None]]] = deque()
        self._is_closed = False

    def submit(self, user: str, work: Callable[[], T], report: Callable[[Future[T]], None]) -> None:
        """Runs `work` in a thread once `user` has a free slot, then calls `report` on the reactor thread."""
        self._waiting.append((user, work, report))
        self._start()

    def close(self) -> None:
        """Stops the pool. Queued work is reported as cancelled."""
        self._is_closed = True
        waiting, self._waiting = self._waiting, deque()
        for _, _, report in waiting:
            future: Future[Any] = Future()
            future.cancel()
            report(future)
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _start(self) -> None:
        """Starts all queued work that has a free slot, in arrival order."""
        full: set[str] = set()
        for entry in list(self._waiting):
            user, work, report = entry
            if user in full or not self._slots.can_acquire(user):
                full.add(user)
                continue
            self._waiting.remove(entry)
            self._slots.acquire(user)
            self._threads.submit(work).add_done_callback(partial(self._ended, user, report))

    def _ended(self, user: str, report: Callable[[Future[Any]], None], future: Future[Any]) -> None:
        self._soon(partial(self._end, user, report, future))

    def _end(self, user: str, report: Callable[[Future[Any]], None], future: Future[Any]) -> None:
        self._slots.release(user)
        report(future)
        if not self._is_closed:
            self._start()
