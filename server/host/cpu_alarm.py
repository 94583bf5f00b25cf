"""A CPU-time timer that interrupts the process periodically, whatever it is running. It never wakes an idle process."""

from __future__ import annotations

import atexit
import signal
from collections.abc import Callable
from types import FrameType


def call_while_busy(every_s: float, look: Callable[[int, FrameType | None], None]) -> None:
    """Calls `look` as a signal handler, on the main thread, after every `every_s` of CPU time."""
    signal.signal(signal.SIGVTALRM, look)
    signal.siginterrupt(signal.SIGVTALRM, False)  # restart the storage engine's system calls
    signal.setitimer(signal.ITIMER_VIRTUAL, every_s, every_s)
    atexit.register(stop_calling)  # without a handler, the signal would kill the process


def stop_calling() -> None:
    """Stops the timer."""
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
