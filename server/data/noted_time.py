"""Gives a time that a client notes with `r.now()` a millisecond of its own.

Log entries have timestamps in whole milliseconds, and recovery targets and periods include their ends. So the noted
time is the next millisecond, and the client learns it once that has ended. Advancing the log clock instead would make
it run ahead under frequent calls.
"""

from collections.abc import Callable
from typing import Final

TIMER_RESOLUTION_S: Final = 0.001  # the event loop would spin on a shorter pause


def note_time_s(now_s: Callable[[], float], pause: Callable[[float], object]) -> float:
    """`now_s` is the log clock."""

    def now_ms() -> int:
        return round(now_s() * 1_000_000) // 1000

    noted_ms = now_ms() + 1
    while (present_ms := now_ms()) <= noted_ms:
        noted_ms = min(noted_ms, present_ms + 1)  # the clock may have been set back
        pause(TIMER_RESOLUTION_S)
    return noted_ms / 1000
