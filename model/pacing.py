"""Loops that yield to the event loop, for work that grows with a value, or with the number of tables, users or grants.

A short loop never yields. A long one must not iterate over something that changes; see `Catalog.snapshot`.

A function that walks a value takes the yield point as its argument `pace`. A term passes `env.pace`, and code that must
not be suspended passes nothing.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

STEP_ITEMS: Final = 64
MIN_STEPWISE_ITEMS: Final = 16
RUN_ITEMS: Final = 4096  # sorted in one call

MaybeYield = Callable[[], object]


def never_yield() -> None:
    """The `MaybeYield` of code that does not run in a fiber."""


def paced[T](items: Iterable[T], maybe_yield: MaybeYield) -> Iterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % STEP_ITEMS == 0:
            maybe_yield()


def stepwise[T](items: Collection[T], pace: MaybeYield) -> Iterable[T]:
    """Like `paced` for an array or object, without a cost per item.

    All but the smallest pass a yield point, so that 30 arrays of 30 arrays of 30 numbers yield too.
    """
    return items if len(items) < MIN_STEPWISE_ITEMS else chain.from_iterable(_steps(items, pace))


def _steps[T](items: Collection[T], pace: MaybeYield) -> Iterator[Iterator[T]]:
    rest = iter(items)
    for _ in range(0, len(items), STEP_ITEMS):
        pace()
        yield islice(rest, STEP_ITEMS)


def paced_sort[T](items: Sequence[T], key: Callable[[T], Any], maybe_yield: MaybeYield) -> list[T]:
    """Returns `sorted(items, key=key)`."""
    if len(items) <= STEP_ITEMS:
        return sorted(items, key=key)
    indexes = list(range(len(items)))
    sort_stepwise(indexes, [key(item) for item in paced(items, maybe_yield)], maybe_yield)
    return list(map(items.__getitem__, indexes))


def sort_stepwise(indexes: list[int], keys: Sequence[Any], pace: MaybeYield, *, reverse: bool = False) -> None:
    """Sorts positions in `keys` stably. It sorts runs, and then pairs of runs, which `sorted` merges in linear time."""
    size = RUN_ITEMS
    while size < len(indexes):
        for at in range(0, len(indexes), size):
            indexes[at : at + size] = sorted(indexes[at : at + size], key=keys.__getitem__, reverse=reverse)
            pace()
        size *= 2
    indexes.sort(key=keys.__getitem__, reverse=reverse)
