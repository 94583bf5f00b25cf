"""Records the lines or calls that Python executes, to measure cost without a clock.

Any tracer that was already installed, such as a coverage tool, is restored afterwards.
"""

import sys
from collections.abc import Callable
from typing import Any

Note = Callable[[Any, str, Any], Any]
"""(frame, event, argument)"""


def trace(work: Callable[[], object], note: Note) -> None:
    """Records each line through `sys.settrace`."""
    before = sys.gettrace()
    sys.settrace(note)
    try:
        work()
    finally:
        sys.settrace(before)


def profile(work: Callable[[], object], note: Note) -> None:
    """Records each call through `sys.setprofile`."""
    before = sys.gettrace()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
        sys.settrace(before)  # a greenlet switch may have ended it
