"""A stand-in for the fiber scheduler, for code that must not be suspended.

It serves write batches, the inline fast paths, index functions and write hooks, and queries run while a branch is
prepared.
"""

from collections.abc import Callable
from math import inf
from typing import Any, Final

from rewinddb.model.pacing import MaybeYield, never_yield

MAX_ROW_S: Final = 0.005
STEPS_PER_CHUNK: Final = 16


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

    def pace(self) -> None:
        """See `Env.pace`. A step within a value is much shorter than a chunk of rows."""
        self.yields_left -= 1 / STEPS_PER_CHUNK
        if self.yields_left < 0:
            raise self._error()

    def run_s(self) -> float:
        return 0.0


class NeedsYield(BaseException):
    """A row takes too long for a section that cannot yield. Handlers of query errors do not catch it."""


class TimeLimit(NoFiber):
    """Raises NeedsYield for a wait, and once a row has taken `MAX_ROW_S`. Reset `until_s` to 0 for each row.

    The time counts from the row's first yield point, so most rows never read the clock.
    """

    until_s = 0.0
    _error = NeedsYield

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds

    def maybe_yield(self) -> None:
        if not self.until_s:
            self.until_s = self._seconds() + MAX_ROW_S
        elif self._seconds() > self.until_s:
            raise NeedsYield

    pace = maybe_yield


def require_fiber(fibers: object) -> None:
    """Makes a row that is being computed within a batch start again outside it, where it may read tables and wait."""
    if isinstance(fibers, TimeLimit):
        raise NeedsYield


class StepLimit(NoFiber):
    """Counts the yield points of an index function or a write hook as its steps, and passes them on to `outer`."""

    __slots__ = ("outer",)

    def __init__(self, error: Callable[[], BaseException], max_steps: int) -> None:
        super().__init__(error, max_steps)
        self.outer: MaybeYield = never_yield

    def maybe_yield(self) -> None:
        self.yields_left -= 1
        if self.yields_left < 0:
            raise self._error()
        self.outer()

    def pace(self) -> None:
        self.outer()


ATOMIC: Final = NoFiber(lambda: AssertionError("an atomic section must not wait"))
"""For sections in which no other query may run, such as from reading a row until its write is proposed."""
