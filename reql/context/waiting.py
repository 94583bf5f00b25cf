"""Lets a fiber wait for a time, as between two polls."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from rewinddb.reql.context.responses import DoneCallback, WaitTimeout


class Waiter(Protocol):
    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any: ...


def pause(fibers: Waiter, seconds: float) -> None:
    """Suspends the calling fiber. If it is interrupted, no timer is left behind."""
    with suppress(WaitTimeout):
        fibers.wait_for(lambda done: None, seconds)
