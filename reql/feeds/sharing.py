"""Finds the parts of a query whose output for a change is the same for all subscribers.

Invariant: that output depends on nothing but the part's text, its literals and the change. When in doubt, a feed
shares nothing.
"""

from collections.abc import Hashable
from contextlib import suppress
from typing import Any, NamedTuple

import orjson

from rewinddb.model.errors import Path
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, Parameter, RawWithPath
from rewinddb.reql.syntax.registry import SINGLE_SERVER, has_trait
from rewinddb.reql.syntax.traits import PASSES_CHANGES


class SharedPart(NamedTuple):
    """A `changes` term with its source, and with the deterministic, stateless steps that follow it.

    Attributes:
        text: Omits the literals, and the options of `changes`, so that a resumed feed shares with the others.
        parameters: The positions of its literals among those of the query.
        depth: The length of its last step's path.
    """

    text: bytes
    parameters: tuple[int, ...]
    depth: int

    def key(self, env: Env) -> Hashable:
        return self.text, d.dumps([env.array_limit, *(env.params[at] for at in self.parameters)])


def shared_parts(root: Node, run_options: dict[str, Node]) -> dict[Path, SharedPart]:
    """Returns the shareable parts of a compiled query, by the path of their `changes`."""
    found = {}
    pending = [(root, root)]  # a term, and the last of the shareable steps that follow it
    while pending:
        node, last = pending.pop()
        if not node.arguments or node.term in (Term.FUNC, Term.FUNCALL):
            continue
        first = node.arguments[0]
        if node.term == Term.UNION:
            pending += [(part, part) for part in node.arguments]
        elif node.term != Term.CHANGES:
            pending.append((first, last if _is_fixed_step(node) else first))
        elif _is_fixed_source(first):
            parameters: list[int] = []
            raws = [last.raw, {name: option.raw for name, option in run_options.items()}]
            with suppress(TypeError):  # it is nested too deeply
                text = compact_copy(orjson.dumps(_outline(raws, node.raw, parameters)))
                found[node.path] = SharedPart(text, tuple(parameters), len(last.path))
    return found


def _is_fixed_source(node: Node) -> bool:
    while _is_fixed_step(node):
        node = node.arguments[0]
    if node.term == Term.UNION:
        return _has_fixed_options(node) and all(map(_is_fixed_source, node.arguments))
    return node.term == Term.TABLE


def _is_fixed_step(node: Node) -> bool:
    """Whether a term's effect on a feed's rows is the same in all queries with its text."""
    return (
        has_trait(node.term, PASSES_CHANGES)
        and 0 < len(node.arguments) == len(node.raw[1])
        and not any(part.determinism & ~SINGLE_SERVER for part in node.arguments[1:])
        and _has_fixed_options(node)
    )


def _has_fixed_options(node: Node) -> bool:
    """Some terms keep their compiled optargs private."""
    given = node.raw[2] if len(node.raw) > 2 else {}
    are_known = all(name in node.optargs or raw.__class__ is bool for name, raw in given.items())
    return are_known and not any(option.determinism for option in node.optargs.values())


def _outline(raw: Any, changes: Any, parameters: list[int]) -> Any:
    """Copies a raw tree without the optargs of the term `changes`, and moves its parameters to the list."""
    if raw.__class__ is RawWithPath:
        raw = raw.raw
    if raw.__class__ is Parameter:
        parameters.append(raw[1])
        return raw[:1]
    if raw.__class__ is list:
        return [_outline(part, changes, parameters) for part in (raw[:2] if raw is changes else raw)]
    if raw.__class__ is dict:
        return {name: _outline(part, changes, parameters) for name, part in raw.items()}
    return raw
