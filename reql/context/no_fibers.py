"""A stand-in for the fiber scheduler, for code that must not be suspended.

It serves write batches, the inline fast paths, index functions and write hooks, and queries run while a branch is
prepared.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Final


class NoFiber:
    """Implements `Fibers` without ever switching to another fiber.

    Args:
        error: Creates the exception to raise for a wait, or for a yield point beyond `max_yields`.
        max_yields: The number of yield points that may be passed.
    """

    __slots__ = ("_error", "yields_left")

    current: Any = None

    def __init__(self, error: Callable[[], BaseException], max_yields: float = inf) -> None:
        self._error = error
        self.yields_left = max_yields

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        raise self._error()

    def wait_for(self, begin: Any, timeout_s: float | None = None) -> Any:
        raise self._error()

    def maybe_yield(self) -> None:
        self.yields_left -= 1
        if self.yields_left < 0:
            raise self._error()

    def run_s(self) -> float:
        return 0.0


ATOMIC: Final = NoFiber(lambda: AssertionError("an atomic section must not wait"))
"""For sections in which no other query may run, such as from reading a row until its write is proposed."""
