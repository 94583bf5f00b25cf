"""Evaluates the condition of a predicate within a running query."""

from typing import Any

from rewinddb.model.errors import ReqlError, ReqlNonExistenceError
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import (
    Comparison,
    Subject,
    bind,
    comparisons,
    components,
    function_condition,
    has_alternatives,
    has_parameters,
    is_analyzable,
    operands,
    preconditions,
)
from rewinddb.reql.planner.error_free import ErrorFreeTests
from rewinddb.reql.planner.key_sets import NO_VALUE, KeySets, Operands, alternatives, key_sets
from rewinddb.reql.runtime.values import DATUM_TYPES, Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, Parameter
from rewinddb.reql.syntax.registry import CONSTANT_NOW


class FunctionCondition:
    """The condition of a compiled function whose last argument is the row. See `plan.RowFilter`."""

    __slots__ = (
        "_condition",
        "_error_free",
        "_has_union",
        "_is_one_equality",
        "_nodes",
        "_preconditions",
        "_subjects",
        "is_lookup",
    )

    def __init__(self, raw: Any, body: Node, arity: int) -> None:
        self._condition = condition = function_condition(raw, arity)
        self._error_free: tuple[ErrorFreeTests, FunctionCondition] | None = None
        found = list(comparisons(condition))
        subjects = [one.subject for one in found if not has_parameters(one.subject)]
        parts = [part for subject in subjects for part in components(subject)]
        self._subjects = frozenset(subjects + parts) if len(subjects) == len(found) else None
        self._preconditions = preconditions(raw, arity) if arity > 1 else []
        self._nodes = _nodes_by_raw(body, set(map(id, [*operands(condition), *self._preconditions]))) if found else {}
        self._has_union = has_alternatives(condition) and (self._subjects is None or len(self._subjects) > 1)
        self._is_one_equality = body.term == Term.EQ and len(body.arguments) == 2 and isinstance(condition, Comparison)
        self.is_lookup = not has_alternatives(condition) and all(one.operator == Term.EQ for one in found)

    @classmethod
    def of(cls, func: Func, arity: int = 1) -> FunctionCondition | None:
        """Returns the condition of a function that a query has defined. All queries of a shape share it."""
        body = func.compiled_body
        if body is None or func.arity != arity:
            return None
        condition: FunctionCondition = body.condition or cls(func.raw, body, arity)
        body.condition = condition
        return condition

    @classmethod
    def error_free(cls, func: Func) -> tuple[ErrorFreeTests, FunctionCondition] | None:
        """Returns a function's leading tests that cannot fail, and their condition."""
        if (whole := cls.of(func)) is None or func.compiled_body is None:
            return None
        if whole._error_free is None and is_analyzable(func.raw):
            tests = ErrorFreeTests(func.raw)
            whole._error_free = tests, cls(tests.function, func.compiled_body, 1)
        return whole._error_free

    def mentions(self, subjects: frozenset[Subject]) -> bool:
        """Whether it may restrict one of the subjects."""
        return self._subjects is None or not self._subjects.isdisjoint(subjects)

    def equated_with(self, subject: Subject) -> Node | None:
        """If the predicate is nothing but `subject == operand`, returns the operand. It is the same for all rows."""
        condition = self._condition
        if not self._is_one_equality or not isinstance(condition, Comparison) or condition.default:
            return None
        node = self._nodes.get(id(condition.operand)) if condition.subject == subject else None
        return None if node is None or node.determinism & ~CONSTANT_NOW else node

    def is_refuted(self, env: Env) -> bool:
        """Whether a join's predicate is false for the left row alone, as `left["a"] != None` may be."""
        for operand in self._preconditions:
            if (value := _QueryOperands(env, self._nodes, has_parameters=False).value(operand)) is not True:
                return value is False
        return False

    def key_sets(self, env: Env) -> KeySets:
        return key_sets(self._condition, _QueryOperands(env, self._nodes, self._subjects is None))

    def alternatives(self, env: Env) -> list[list[KeySets]]:
        if not self._has_union:
            return []
        return alternatives(self._condition, _QueryOperands(env, self._nodes, self._subjects is None))


class _QueryOperands(Operands):
    __slots__ = ("_env", "_has_parameters", "_nodes")

    def __init__(self, env: Env, nodes: dict[int, Node], has_parameters: bool) -> None:
        self._env = env
        self._nodes = nodes
        self._has_parameters = has_parameters

    def subject(self, comparison: Comparison) -> Subject:
        return bind(comparison.subject, self._env.params) if self._has_parameters else comparison.subject

    def value(self, operand: Any) -> Any:
        if operand.__class__ is Parameter:
            return self._env.params[operand[1]]
        try:
            value = self._evaluate(operand)
        except ReqlError:  # the predicate raises it for the rows that get that far
            return NO_VALUE
        return value if value.__class__ in DATUM_TYPES else NO_VALUE

    def is_absent(self, operand: Any) -> bool:
        try:
            self._evaluate(operand)
        except ReqlError as error:
            return isinstance(error, ReqlNonExistenceError)
        return False

    def _evaluate(self, operand: Any) -> Any:
        node = self._nodes.get(id(operand))
        may_vary = node is None or node.determinism & ~CONSTANT_NOW  # from row to row
        return NO_VALUE if node is None or may_vary else node.run(self._env)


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
