"""Wrappers that change how a query is run or its result is compared."""

from collections.abc import Callable
from typing import Any, NamedTuple


class Varying(NamedTuple):
    """A query that differs on each run: `make(n)` returns the n-th variant. A round runs `times` variants."""

    make: Callable[[int], Any]
    times: int = 50


class AnyOrder(NamedTuple):
    """A query whose result contains arrays in unspecified order."""

    query: Any
