"""Works out which rows of a sort are needed, from the terms that are chained to it.

Those terms still run as usual. Their arguments are evaluated here as well, and so must be deterministic.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import as_func_or_constant
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Consumer, combined_determinism
from rewinddb.reql.syntax.registry import CONSTANT_NOW
from rewinddb.reql.terms.predicates import Predicate

_POSITIONAL: Final = frozenset({Term.LIMIT, Term.SKIP, Term.SLICE, Term.NTH, Term.BRACKET})


class NeededRows(NamedTuple):
    """The first `limit` rows that pass the filters, or all if it is None. With `is_counted`, only their number."""

    filters: list[Predicate]
    limit: int | None = None
    is_counted: bool = False


def needed_rows(env: Env, consumers: Sequence[Consumer], may_be_hoisted: bool) -> NeededRows:
    """A sort that `may_be_hoisted` out of a loop serves all its iterations, so only literal arguments count."""
    filters: list[Predicate] = []
    skipped = None
    for consumer in consumers:
        term = consumer.term
        if may_be_hoisted and any(node.term != Term.DATUM for node in consumer.arguments):
            break
        if term == Term.COUNT and not consumer.arguments and skipped is None:
            return NeededRows(filters, is_counted=True)
        is_filter = term == Term.FILTER and skipped is None
        values = _arguments(env, consumer) if is_filter or term in _POSITIONAL else None
        if not values:
            break
        if is_filter:
            filters.append(Predicate(values[0]))
        elif not all(value.__class__ is int and 0 <= value < 2**31 for value in values):
            break
        elif term == Term.SKIP or (term == Term.SLICE and len(values) == 1):
            skipped = (skipped or 0) + values[0]
        else:
            return NeededRows(filters, max(1, (skipped or 0) + values[-1] + (term in (Term.NTH, Term.BRACKET))))
    return NeededRows(filters)


def _arguments(env: Env, consumer: Consumer) -> list[Any] | None:
    nodes = consumer.arguments
    if consumer.has_optargs or combined_determinism(nodes) & ~CONSTANT_NOW:
        return None
    try:
        values = [node.run(env) for node in nodes if node.term != Term.ARGS]
        if len(values) < len(nodes):
            return None
        return [as_func_or_constant(env, value) for value in values] if consumer.term == Term.FILTER else values
    except ReqlError:  # the term raises it when it runs
        return None
