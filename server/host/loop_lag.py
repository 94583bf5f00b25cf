"""Measures event loop lag with a timer that records how late it fires.

Reports the longest stall of the last minute, which is what a client or heartbeat experienced, and counts excessive
stalls. A stall may be under-reported by up to the timer's interval.

On a mostly idle thread the timer fires less often, since each wake-up costs 0.1 ms of CPU time. The length of a stall
is then estimated from the thread's CPU time since the timer last fired.
"""

import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from rewinddb.server.host.loop_timers import LoopTimers

BUSY_INTERVAL_S: Final = 0.01
IDLE_INTERVAL_S: Final = 0.1
BUSY_UTILIZATION: Final = 0.1  # CPU utilization from which the short interval is used
LONG_STALL_S: Final = 0.05
WINDOW_S: Final = 60


class LoopLag:
    """Measures from `start` to `stop`."""

    def __init__(self, reactor: LoopTimers, cpu_time_s: Callable[[], float] = time.thread_time) -> None:
        """`cpu_time_s` returns the CPU time of the reactor thread, in seconds."""
        self._reactor = reactor
        self._cpu_time_s = cpu_time_s
        self._worst: deque[tuple[int, float]] = deque()  # (second, longest stall that ended in it)
        self.long_stall_count = 0  # stalls longer than LONG_STALL_S so far
        self._due = 0.0
        self._interval_s = BUSY_INTERVAL_S
        self._last_cpu_time_s = 0.0
        self._call: Any = None

    def start(self) -> None:
        self._last_cpu_time_s = self._cpu_time_s()
        self._schedule()

    def stop(self) -> None:
        if self._call is not None and self._call.active():
            self._call.cancel()

    def longest_ms(self) -> float:
        """The longest stall of the last minute, in milliseconds."""
        self._expire(int(self._reactor.seconds()))
        return max((stall for _, stall in self._worst), default=0.0) * 1000

    def newest_ms(self) -> float:
        """The longest stall of this second and the one before, in milliseconds."""
        now = int(self._reactor.seconds())
        return max((stall for second, stall in self._worst if second >= now - 1), default=0.0) * 1000

    def _schedule(self) -> None:
        self._due = self._reactor.seconds() + self._interval_s
        self._call = self._reactor.callLater(self._interval_s, self._measure)

    def _measure(self) -> None:
        now = self._reactor.seconds()
        second, late = int(now), max(0.0, now - self._due)
        cpu_time_s = self._cpu_time_s() - self._last_cpu_time_s
        self._last_cpu_time_s += cpu_time_s
        if self._interval_s == IDLE_INTERVAL_S and late > BUSY_INTERVAL_S:
            late = max(late, min(cpu_time_s, late + IDLE_INTERVAL_S))
        if late > LONG_STALL_S:
            self.long_stall_count += 1
        if self._worst and self._worst[-1][0] == second:
            self._worst[-1] = (second, max(late, self._worst[-1][1]))
        else:
            self._worst.append((second, late))
            self._expire(second)
        is_busy = cpu_time_s > BUSY_UTILIZATION * (self._interval_s + late)
        self._interval_s = BUSY_INTERVAL_S if is_busy else IDLE_INTERVAL_S
        self._schedule()

    def _expire(self, second: int) -> None:
        while self._worst and self._worst[0][0] <= second - WINDOW_S:
            self._worst.popleft()
