"""Evaluates the condition of a predicate within a running query."""

from __future__ import annotations

from functools import partial
from typing import Any

from rewinddb.model.errors import ReqlError
from rewinddb.reql.env import Env
from rewinddb.reql.nodes import Node, Parameter
from rewinddb.reql.planner.conditions import Comparison, Subject, bind, comparisons, function_condition, has_parameters
from rewinddb.reql.planner.key_sets import NO_VALUE, KeySets, key_sets
from rewinddb.reql.registry import CONSTANT_NOW
from rewinddb.reql.values import DATUM_TYPES


class FunctionCondition:
    """The condition of a compiled function of one row. All queries of a shape share it."""

    __slots__ = ("_condition", "_operands", "_subjects")

    def __init__(self, raw: Any, body: Node) -> None:
        self._condition = function_condition(raw)
        found = list(comparisons(self._condition))
        is_fixed = not any(has_parameters(one.subject) for one in found)
        self._subjects = frozenset(one.subject for one in found) if is_fixed else None
        self._operands = _nodes_by_raw(body, {id(one.operand) for one in found}) if found else {}

    def mentions(self, subjects: frozenset[Subject]) -> bool:
        """Whether it may restrict one of the subjects."""
        return self._subjects is None or not self._subjects.isdisjoint(subjects)

    def key_sets(self, env: Env) -> KeySets:
        return key_sets(self._condition, partial(self._evaluate, env))

    def _evaluate(self, env: Env, comparison: Comparison) -> tuple[Subject, Any]:
        subject = bind(comparison.subject, env.params) if self._subjects is None else comparison.subject
        operand = comparison.operand
        if operand.__class__ is Parameter:
            return subject, env.params[operand[1]]
        node = self._operands.get(id(operand))
        if node is None or node.determinism & ~CONSTANT_NOW:  # it may differ from row to row
            return subject, NO_VALUE
        try:
            value = node.run(env)
        except ReqlError:  # the predicate raises it for the rows that get that far
            return subject, NO_VALUE
        return subject, value if value.__class__ in DATUM_TYPES else NO_VALUE


def _nodes_by_raw(body: Node, wanted: set[int]) -> dict[int, Node]:
    """Finds the nodes that were compiled from the raw terms with these `id`s."""
    found = {}
    pending = [body]
    while pending:
        node = pending.pop()
        if id(node.raw) in wanted:
            found[id(node.raw)] = node
        else:
            pending += node.arguments
    return found
