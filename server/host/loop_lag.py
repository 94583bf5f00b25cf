"""Measures event loop lag with a timer that records how late it fires.

Reports the longest stall of the last minute, which is what a client or heartbeat experienced, and counts excessive
stalls. A stall may be under-reported by up to the timer's interval.

On a mostly idle thread the timer fires less often, since each wake-up costs 0.1 ms of CPU time. The length of a stall
is then estimated from the thread's CPU time since the timer last fired.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from rewinddb.server.host.loop_timers import LoopTimers

EVERY_S: Final = 0.01
RESTING_EVERY_S: Final = 0.1
BUSY_SHARE: Final = 0.1  # CPU utilization from which the short interval is used
TOO_LONG_S: Final = 0.05
SECONDS_KEPT: Final = 60


class LoopLag:
    """Measures from `start` to `stop`."""

    def __init__(self, reactor: LoopTimers, worked_s: Callable[[], float] = time.thread_time) -> None:
        """`worked_s` returns the CPU time of the reactor thread, in seconds."""
        self._reactor = reactor
        self._worked_s = worked_s
        self._worst: deque[tuple[int, float]] = deque()  # (second, longest stall that ended in it)
        self.too_long = 0  # stalls longer than TOO_LONG_S so far
        self._due = 0.0
        self._every_s = EVERY_S
        self._worked_before_s = 0.0
        self._call: Any = None

    def start(self) -> None:
        self._worked_before_s = self._worked_s()
        self._wait()

    def stop(self) -> None:
        if self._call is not None and self._call.active():
            self._call.cancel()

    def longest_ms(self) -> float:
        """The longest stall of the last minute, in milliseconds."""
        self._forget(int(self._reactor.seconds()))
        return max((stall for _, stall in self._worst), default=0.0) * 1000

    def newest_ms(self) -> float:
        """The longest stall of this second and the one before, in milliseconds."""
        now = int(self._reactor.seconds())
        return max((stall for second, stall in self._worst if second >= now - 1), default=0.0) * 1000

    def _wait(self) -> None:
        self._due = self._reactor.seconds() + self._every_s
        self._call = self._reactor.callLater(self._every_s, self._measure)

    def _measure(self) -> None:
        now = self._reactor.seconds()
        second, late = int(now), max(0.0, now - self._due)
        worked_s, self._worked_before_s = self._worked_s() - self._worked_before_s, self._worked_s()
        if self._every_s == RESTING_EVERY_S and late > EVERY_S:
            late = max(late, min(worked_s, late + RESTING_EVERY_S))
        if late > TOO_LONG_S:
            self.too_long += 1
        if self._worst and self._worst[-1][0] == second:
            self._worst[-1] = (second, max(late, self._worst[-1][1]))
        else:
            self._worst.append((second, late))
            self._forget(second)
        is_busy = worked_s > BUSY_SHARE * (self._every_s + late)
        self._every_s = EVERY_S if is_busy else RESTING_EVERY_S
        self._wait()

    def _forget(self, second: int) -> None:
        while self._worst and self._worst[0][0] <= second - SECONDS_KEPT:
            self._worst.popleft()
