"""Detects changefeeds with identical output (the same projection), so that a change is evaluated once for all.

A feed's output can be shared only if it depends on nothing but the query's shape, its literals and the change. When in
doubt, a feed shares nothing.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from rewinddb.model import datum as d
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import Node
from rewinddb.reql.registry import ALWAYS, has_trait
from rewinddb.reql.traits import PASSES_CHANGES


def is_shareable(root: Node) -> bool:
    """Whether all queries of this shape with equal literals produce the same output for a change."""
    if root.term != Term.CHANGES or not root.arguments:
        return False
    node = root.arguments[0]
    while node.term != Term.TABLE:
        if not has_trait(node.term, PASSES_CHANGES) or not _exposes_all_arguments(node):
            return False
        if any(part.determinism != ALWAYS for part in (*node.arguments[1:], *node.optargs.values())):
            return False
        node = node.arguments[0]
    return True


def _exposes_all_arguments(node: Node) -> bool:
    """Whether a node exposes all of its term's arguments and optargs; some terms keep them private."""
    arguments = node.raw[1] if len(node.raw) > 1 else []
    optargs = node.raw[2] if len(node.raw) > 2 else {}
    return len(node.arguments) == len(arguments) > 0 and set(node.optargs) == set(optargs)


def projection_of(shape: Hashable, parameters: list[Any]) -> Hashable:
    """The projection of a query of such a shape."""
    return shape, d.dumps(parameters)
