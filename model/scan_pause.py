"""Lets a scan yield while it skips deleted keys, of which there may be any number between two rows.

The storage calls `SCAN_PAUSE` between the steps of such a scan, and then returns the rows as they were when the scan
began. In a fiber it yields, and elsewhere it does nothing. Code that needs something else uses `with_pause`.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from rewinddb.model.errors import Overloaded


class LongScan(Overloaded):
    """A scan has met many deleted keys in code that cannot yield."""


def keep_going() -> None:
    """The pause of a scan that has to end before anything else runs."""


def give_up() -> None:
    """The pause of a scan that can be left out, or repeated in a fiber."""
    raise LongScan("The scan has to skip many deleted rows.")


SCAN_PAUSE: Final[ContextVar[Callable[[], object]]] = ContextVar("scan_pause", default=keep_going)


def with_pause[T](pause: Callable[[], object], read: Callable[..., T], *arguments: Any) -> T:
    token = SCAN_PAUSE.set(pause)
    try:
        return read(*arguments)
    finally:
        SCAN_PAUSE.reset(token)
