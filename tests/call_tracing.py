"""What Python does for a call, step by step, so that costs can be counted without a clock.

One rule: what measures the tests themselves goes on afterwards.
"""

import sys
from collections.abc import Callable
from typing import Any

Note = Callable[[Any, str, Any], Any]
"""(frame, event, argument)"""


def trace(work: Callable[[], object], note: Note) -> None:
    """Notes each line, as `sys.settrace` says it."""
    before = sys.gettrace()
    sys.settrace(note)
    try:
        work()
    finally:
        sys.settrace(before)


def profile(work: Callable[[], object], note: Note) -> None:
    """Notes each call, as `sys.setprofile` says it."""
    before = sys.gettrace()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
        sys.settrace(before)  # which may have ended with a switch of greenlets meanwhile
