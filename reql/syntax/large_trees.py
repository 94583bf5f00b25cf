"""Keeps the memory management of very large queries from blocking other clients.

Freeing a million nodes at once takes about a second. So the compiler keeps a list of the nodes of a large query,
children before their parents. When the query is over, the list is emptied from its end: each step then frees a single
node, because the list still holds its children.

The garbage collector would scan the new objects in steps of 0.1 s, and all of them in a full collection. So the parser
and the compiler have them collected and frozen in small steps (`garbage_collector`).
"""

from collections import deque
from typing import Final

from rewinddb.reql.syntax.nodes import Node

LARGE_TERMS: Final = 20_000

_DISCARDED: Final[deque[list[Node]]] = deque()


class LargeTree:
    """The nodes of a query from its `LARGE_TERMS`th term on. They are queued for `free_nodes` when this is deleted."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []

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
