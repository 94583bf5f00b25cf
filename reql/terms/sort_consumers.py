"""Works out which rows of a sort are needed, from the terms that are chained to it.

Those terms still run as usual. Their arguments are evaluated here as well, and so must be deterministic.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.plan import RowFilter
from rewinddb.reql.runtime.values import as_func_or_constant
from rewinddb.reql.streams.row_steps import RowStep, term_step
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Consumer, combined_determinism
from rewinddb.reql.syntax.registry import CONSTANT_NOW
from rewinddb.reql.terms.predicates import Predicate, Presence

_POSITIONAL: Final = frozenset({Term.LIMIT, Term.SKIP, Term.SLICE, Term.NTH, Term.BRACKET})


class NeededRows(NamedTuple):
    """The first `limit` rows that pass the filters, or all if it is None. With `is_counted`, only their number.

    With `has_steps`, this holds only if the steps in between need not run on the other rows.
    """

    filters: list[RowFilter]
    limit: int | None = None
    is_counted: bool = False
    has_steps: bool = False


def needed_rows(env: Env, consumers: Sequence[Consumer], may_be_hoisted: bool) -> NeededRows:
    """A sort that `may_be_hoisted` out of a loop serves all its iterations, so only literal arguments count."""
    filters: list[RowFilter] = []
    steps: list[RowStep] = []
    skipped = None
    for consumer in consumers:
        term = consumer.term
        if consumer.has_optargs or (may_be_hoisted and any(node.term != Term.DATUM for node in consumer.arguments)):
            break
        if term in _POSITIONAL:
            values = _arguments(env, consumer)
            if not values or not all(value.__class__ is int and 0 <= value < 2**31 for value in values):
                break
            if term != Term.SKIP and (term != Term.SLICE or len(values) > 1):
                limit = (skipped or 0) + values[-1] + (term in (Term.NTH, Term.BRACKET))
                return NeededRows(filters, max(1, limit), has_steps=bool(steps))
            skipped = (skipped or 0) + values[0]
        elif term == Term.COUNT and not consumer.arguments and skipped is None and not steps:
            return NeededRows(filters, is_counted=True)
        elif (step := term_step(term, consumer.arguments, env.params)) is not None:
            steps.append(step)
        elif skipped is None and (one := _filter(env, consumer)) and all(step.keeps_all(one.reads()) for step in steps):
            filters.append(one)
        else:
            break
    return NeededRows(filters, has_steps=bool(steps))


def _filter(env: Env, consumer: Consumer) -> RowFilter | None:
    if consumer.term == Term.HAS_FIELDS:
        return Presence.of(env, consumer.arguments)
    values = _arguments(env, consumer) if consumer.term == Term.FILTER else None
    return Predicate(values[0]) if values else None


def _arguments(env: Env, consumer: Consumer) -> list[Any] | None:
    nodes = consumer.arguments
    if combined_determinism(nodes) & ~CONSTANT_NOW:
        return None
    try:
        values = [node.run(env) for node in nodes if node.term != Term.ARGS]
        if len(values) < len(nodes):
            return None
        return [as_func_or_constant(env, value) for value in values] if consumer.term == Term.FILTER else values
    except ReqlError:  # the term raises it when it runs
        return None
