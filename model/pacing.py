"""Loops that yield to the event loop, for work that grows with the number of tables, users or grants.

A short loop never yields. A long one must not iterate over something that changes; see `Catalog.snapshot`.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

STEP_ITEMS: Final = 64
RUN_ITEMS: Final = 1024  # sorted in one call

T = TypeVar("T")
MaybeYield = Callable[[], object]


def never_yield() -> None:
    """The `MaybeYield` of code that does not run in a fiber."""


def paced(items: Iterable[T], maybe_yield: MaybeYield) -> Iterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % STEP_ITEMS == 0:
            maybe_yield()


def paced_sort(items: Sequence[T], key: Callable[[T], Any], maybe_yield: MaybeYield) -> list[T]:
    """Returns `sorted(items, key=key)`."""
    if len(items) <= RUN_ITEMS:
        return sorted(items, key=key)
    key_at = [key(item) for item in paced(items, maybe_yield)].__getitem__
    runs = []
    for start in range(0, len(items), RUN_ITEMS):
        runs.append(sorted(range(start, min(start + RUN_ITEMS, len(items))), key=key_at))
        maybe_yield()
    return [items[at] for at in paced(heapq.merge(*runs, key=key_at), maybe_yield)]
