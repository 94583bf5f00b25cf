"""A scheduler stub with a step limit, for functions that cannot yield: index functions and write hooks.

Invariant: the limit counts steps per row, not time, so all servers reach the same result.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.reql.values import Func

MAX_YIELDS: Final = 20_000
"""Yield points allowed per row. One occurs at least every 256 elements of an array or stream."""


class NoFibers:
    """Implements `Fibers` for code that runs without suspending."""

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        raise AssertionError("an index function does not wait")

    def wait_for(self, begin: Any, timeout_s: float | None = None) -> Any:
        raise AssertionError("an index function does not wait")

    def __init__(self) -> None:
        self._yields_left = MAX_YIELDS

    def begin(self) -> None:
        """Resets the step limit for the next row."""
        self._yields_left = MAX_YIELDS

    def maybe_yield(self) -> None:
        """Counts a step, and fails deterministically once the limit is exceeded."""
        self._yields_left -= 1
        if self._yields_left < 0:
            raise ReqlResourceLimitError("The function takes too many steps for one row.")


def begin_row(function: Func) -> None:
    """Resets the step limit of a function that runs with `NoFibers`, before its next row."""
    fibers = function.env.fibers
    assert isinstance(fibers, NoFibers)
    fibers.begin()
