"""Finds the writes after which a query only computes its result, without reading or writing anything more.

    t.get(1).update(...)["changes"][0]                  the update
    r.branch(t.get(1), t.insert(...), u.insert(...))    both inserts, since only one of them runs
    [t.insert(...), u.insert(...)]                      the second insert
    t.insert(...).do(lambda _: t.count())               none, since the count must see the insert

Such a write can wait for the result, and share its log entry with the receipt of an idempotency key. Overlooking one
only costs the query another entry.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from rewinddb.model.errors import Path
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.reql.syntax.registry import CONSTANT_NOW, TERMS, has_trait
from rewinddb.reql.syntax.traits import WRITES_ROWS

MAX_ARGUMENTS: Final = 32  # a term with many more yields between them
_IN_ORDER: Final = (Term.MAKE_ARRAY, Term.AND, Term.OR)


def last_writes(root: Node) -> frozenset[Path]:
    """Returns the paths of these writes."""
    if has_trait(root.term, WRITES_ROWS):
        return frozenset({root.path})
    if any(term[0] == Term.GROUP for term in iter_terms(root.raw)):  # a term may then run once for each group
        return frozenset()
    return frozenset(node.path for node in _last_writes(root))


def _last_writes(node: Node) -> Iterator[Node]:
    if has_trait(node.term, WRITES_ROWS):
        yield node
    elif len(node.arguments) + len(node.optargs) <= MAX_ARGUMENTS:
        for child in _last_children(node):
            yield from _last_writes(child)


def _last_children(node: Node) -> Sequence[Node]:
    """Returns the children after which the rest of a term is deterministic."""
    arguments = node.arguments
    if node.term == Term.FUNC or any(argument.term == Term.ARGS for argument in arguments):
        return ()
    if node.term == Term.BRANCH:
        return [*arguments[1::2], arguments[-1]]
    if node.term == Term.FUNCALL and arguments[0].term == Term.FUNC:
        return _with_effects([*arguments[1:], *arguments[0].arguments])[-1:]
    if node.term == Term.MAKE_OBJ:
        return _with_effects([node.optargs[name] for name in sorted(node.optargs)])[-1:]
    if node.term in _IN_ORDER:
        return _with_effects(arguments)[-1:]
    children = _with_effects([*arguments, *node.optargs.values()])
    is_pure = node.term in TERMS and not TERMS[node.term].determinism & ~CONSTANT_NOW
    return children if is_pure and len(children) == 1 else ()


def _with_effects(nodes: Sequence[Node]) -> list[Node]:
    return [node for node in nodes if node.determinism & ~CONSTANT_NOW]
