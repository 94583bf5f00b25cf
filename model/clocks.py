"""Distinct types for wall time and monotonic time, so that the type checker rejects one where the other is needed.

Wall time is for timestamps that are shown or stored. Monotonic time is for durations and deadlines, and has no meaning
outside this boot. A component takes the clock that it needs as an argument; `os_calls` has the real ones.
"""

from collections.abc import Callable
from typing import NewType

WallSeconds = NewType("WallSeconds", float)
"""Seconds since the Unix epoch, by the system clock or the log clock."""
MonotonicSeconds = NewType("MonotonicSeconds", float)
"""Seconds since an arbitrary origin, which never decrease."""

WallClock = Callable[[], WallSeconds]
MonotonicClock = Callable[[], MonotonicSeconds]
