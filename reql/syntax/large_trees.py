"""Keeps the memory management of very large queries from blocking other clients.

Freeing a million nodes at once takes about a second. So the compiler keeps a list of the nodes of a large query,
children before their parents. When the query is over, the list is emptied from its end: each step then frees a single
node, because the list still holds its children.

The garbage collector would scan the new objects in steps of 0.1 s, and all of them in a full collection. So the parser
and the compiler collect in small steps themselves, and full collections are postponed until the tree is freed.
"""

from __future__ import annotations

import gc
from collections import deque
from typing import Final
from weakref import WeakSet

from rewinddb.reql.syntax.nodes import Node

LARGE_TERMS: Final = 20_000
MAX_POSTPONED_TICKS: Final = 300  # a cursor can keep its tree indefinitely
_NEVER: Final = 1 << 30

_DISCARDED: Final[deque[list[Node]]] = deque()
_IN_USE: Final[WeakSet[LargeTree]] = WeakSet()


class LargeTree:
    """The nodes of a query from its `LARGE_TERMS`th term on. They are queued for `free_nodes` when this is deleted."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        _IN_USE.add(self)

    def __del__(self, discarded: deque[list[Node]] = _DISCARDED) -> None:  # bound here: it also runs at exit
        discarded.append(self.nodes)


def free_nodes(count: int) -> bool:
    """Frees up to `count` nodes of finished queries. Returns whether more are left."""
    if _DISCARDED:
        nodes = _DISCARDED[0]
        for _ in range(min(count, len(nodes))):
            nodes.pop()
        if not nodes:
            _DISCARDED.popleft()
    return bool(_DISCARDED)


class _Collector:
    """Steers the process's garbage collector."""

    def __init__(self) -> None:
        self._thresholds: tuple[int, int, int] | None = None  # the usual ones, while full collections are postponed
        self._ticks = 0  # since the last step

    def is_postponing(self) -> bool:
        return self._thresholds is not None

    def step(self) -> None:
        """Moves the newest objects to the oldest generation, and postpones the collection of that."""
        if self._thresholds is None:
            self._thresholds = gc.get_threshold()
            gc.set_threshold(*self._thresholds[:2], _NEVER)
        self._ticks = 0
        gc.collect(1)

    def tick(self) -> None:
        """Call every second."""
        self._ticks += 1
        is_needed = self._ticks == 1 or (bool(_IN_USE or _DISCARDED) and self._ticks < MAX_POSTPONED_TICKS)
        if self._thresholds is not None and not is_needed:
            gc.set_threshold(*self._thresholds)
            self._thresholds = None


COLLECTOR: Final = _Collector()
