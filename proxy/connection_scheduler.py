"""Shares the reactor's time between connections, so that queries do not starve timers and new clients.

The reactor serves all readable connections before timers and accepts. Input received after the first few milliseconds
of an iteration is therefore queued, and each iteration processes a few milliseconds of that queue.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.proxy.fibers import Timers

ITERATION_BUDGET_S: Final = 0.004  # query time per reactor iteration, before timers and new connections are served
_MIN_CHARGED_S: Final = 0.0005  # less work than this does not justify a timer to reset the count


class ConnectionScheduler:
    """The run queue of a server's connections. `seconds` is a cheap monotonic clock."""

    def __init__(self, timers: Timers, seconds: MonotonicClock) -> None:
        self._timers = timers
        self._seconds = seconds
        self._queue: dict[Callable[[], None], None] = {}  # connections with queued frames
        self._is_run_scheduled = False  # `_run_queue` will be called
        self._used_s = 0.0  # in this reactor iteration, plus up to _MIN_CHARGED_S from earlier ones
        self._is_reset_scheduled = False  # `_reset_budget` will be called

    @property
    def has_queue(self) -> bool:
        return bool(self._queue)

    @property
    def is_busy(self) -> bool:
        """Whether new frames must be queued, because others are waiting or this iteration's budget is spent."""
        return bool(self._queue) or self._used_s > ITERATION_BUDGET_S

    def charge(self, seconds: float) -> None:
        """Charges query time to the current reactor iteration."""
        self._used_s += seconds
        if self._used_s > _MIN_CHARGED_S and not self._is_reset_scheduled:
            self._is_reset_scheduled = True
            self._timers.callLater(0, self._reset_budget)

    def run(self, work: Callable[[], None]) -> None:
        """Calls `work`, and charges its time."""
        start_s = self._seconds()
        work()
        self.charge(self._seconds() - start_s)

    def _reset_budget(self) -> None:
        self._is_reset_scheduled = False
        self._used_s = 0.0

    def enqueue(self, callback: Callable[[], None]) -> None:
        """Queues a callback. Each reactor iteration runs as many as fit into `ITERATION_BUDGET_S`."""
        self._queue[callback] = None
        if not self._is_run_scheduled:
            self._is_run_scheduled = True
            self._timers.callLater(0, self._run_queue)

    def _run_queue(self) -> None:
        queue, seconds = self._queue, self._seconds
        deadline_s = seconds() + ITERATION_BUDGET_S
        try:
            while queue:
                callback = next(iter(queue))
                del queue[callback]
                callback()
                if seconds() >= deadline_s:
                    break
        finally:
            self._is_run_scheduled = bool(queue)
            if queue:
                self._timers.callLater(0, self._run_queue)
