"""A CPU-time timer that interrupts the process periodically, whatever it is running. It never wakes an idle process."""

from __future__ import annotations

import atexit
import signal
from collections.abc import Callable
from types import FrameType


def start_cpu_timer(interval_s: float, handler: Callable[[int, FrameType | None], None]) -> None:
    """Calls `handler` as a signal handler, on the main thread, after every `interval_s` of CPU time."""
    signal.signal(signal.SIGVTALRM, handler)
    signal.siginterrupt(signal.SIGVTALRM, False)  # restart the storage engine's system calls
    signal.setitimer(signal.ITIMER_VIRTUAL, interval_s, interval_s)
    atexit.register(stop_cpu_timer)  # without a handler, the signal would kill the process


def stop_cpu_timer() -> None:
    """Stops the timer."""
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
