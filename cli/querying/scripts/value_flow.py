"""Follows the value of an expression through the text of its function, to see whether it is only returned."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Final

from rewinddb.cli.querying.scripts.analysis import called_name, chain, is_load
from rewinddb.cli.querying.scripts.control_flow import Tree, alternatives, end_of
from rewinddb.cli.querying.scripts.terms import WRITE_METHODS

Position = tuple[int | None, int | None, int | None, int | None]
"""As in `co_positions`: the first and last line, then the first and last column."""

_CONTAINERS: Final = (ast.List, ast.Dict, ast.ListComp, ast.DictComp)
_ENCLOSING: Final = (
    *(*_CONTAINERS, ast.Tuple, ast.GeneratorExp, ast.Starred, ast.keyword, ast.IfExp, ast.BoolOp),
    *(ast.Attribute, ast.Subscript, ast.BinOp, ast.Compare, ast.UnaryOp, ast.Lambda),
)


class _Use(Enum):
    RETURNED = auto()
    RUN = auto()
    STATEMENT = auto()
    KEPT = auto()  # stored, or handed to a function


@dataclass(frozen=True, slots=True)
class Route:
    """What a function does with a write that one of its expressions yields.

    Attributes:
        is_returned: it goes straight to a `return`.
        is_claimed: the function runs or keeps it, so that it must not run as part of a larger query either.
        claimed_names: other variables that the function runs or keeps. If one holds a write, this may be a dry run.
    """

    is_returned: bool
    is_claimed: bool
    claimed_names: frozenset[str] = frozenset()


UNKNOWN_ROUTE: Final = Route(is_returned=False, is_claimed=False)


class ValueFlow:
    """The analysis of one script or file."""

    def __init__(self, module: ast.Module) -> None:
        self._tree = Tree(module)
        self._routes: dict[Position, Route] = {}
        self._by_end: dict[object, list[ast.expr]] = defaultdict(list)
        self._functions: dict[str, list[ast.FunctionDef]] = defaultdict(list)
        for node in self._tree.parents:
            if isinstance(node, ast.FunctionDef):
                self._functions[node.name].append(node)
            elif isinstance(node, ast.expr) and not isinstance(node, ast.Constant):
                self._by_end[end_of(node)].append(node)

    def route(self, position: Position) -> Route:
        if position not in self._routes:
            # For a method call of several lines, only the end is that of the expression. It is the innermost there.
            nodes = self._by_end.get(position[1::2], [])
            nodes = [node for node in nodes if (node.lineno, node.col_offset) == position[::2]] or nodes
            nodes = [node for node in nodes if isinstance(node, ast.Call)] or nodes
            self._routes[position] = self._route(nodes[-1]) if nodes else UNKNOWN_ROUTE
        return self._routes[position]

    @cached_property
    def calls_run_otherwise(self) -> set[tuple[int, int]]:
        """The ends of the calls that have `.run()` in the other branch of an `if`."""
        ends = set()
        for one, other in alternatives(self._tree):
            for plain, running in ((one, other), (other, one)):
                if run := {ast.dump(call) for call in _calls(running) if _Use.RUN in self._uses(call)}:
                    ends |= {end_of(call) for call in _calls(plain) if ast.dump(call) in run}
        return ends

    def _route(self, node: ast.expr) -> Route:
        function = self._tree.scope(node)
        if not isinstance(function, ast.FunctionDef | ast.Lambda):
            return UNKNOWN_ROUTE
        uses = self._uses(node, through_calls=True)
        if uses.keys() != {_Use.RETURNED}:
            return Route(is_returned=False, is_claimed=bool(uses))
        runs, returns = list(_run_receivers(function)), uses[_Use.RETURNED]
        if self._has_running_twin(node, function) or any(self._is_rival(query, node, returns) for query in runs):
            return Route(is_returned=False, is_claimed=True)
        names = {part.id for query in runs for part in chain(query) if is_load(part)}
        for name in _parameters(function):
            loads = filter(is_load, self._tree.names(function)[name])
            if any(self._uses(load, through_calls=True).keys() - {_Use.RETURNED} for load in loads):
                names.add(name)
        return Route(self._uses(node).keys() == {_Use.RETURNED}, is_claimed=False, claimed_names=frozenset(names))

    def _has_running_twin(self, node: ast.expr, function: ast.AST) -> bool:
        """Whether the function builds the same write elsewhere, and runs or keeps it."""
        name = called_name(node)
        others = (call for call in _calls([function]) if call is not node and called_name(call) == name)
        running = (call for call in others if self._uses(call, through_calls=True).keys() - {_Use.RETURNED})
        return any(ast.dump(call) == ast.dump(node) for call in running)

    def _is_rival(self, query: ast.expr, node: ast.expr, returns: list[ast.AST]) -> bool:
        """Whether a query with `.run()` is a write in a variable, or one that runs in place of returning `node`."""
        for variable in filter(is_load, chain(query)):
            values = self._tree.assigned_values(variable)
            if any(value and end_of(value) < end_of(query) and self._is_write(value, node) for value in values):
                return True
        if not self._is_write(query, node):
            return False
        for later in self._tree.path_from(query):
            if isinstance(later, ast.Raise) or any(part in returns for part in ast.walk(later)):
                return False
            if isinstance(later, ast.Return):
                return not (later.value and self._is_write(later.value, node))
        return True

    def _is_write(self, value: ast.expr, example: ast.expr) -> bool:
        """Whether an expression calls a write method, a function that returns a write, or what `example` calls."""
        names = _chained_methods(value)
        functions = [function for name in names for function in self._functions.get(name, ())]
        for node in (node for function in functions for node in ast.walk(function)):
            if isinstance(node, ast.Return) and node.value:
                names |= _chained_methods(node.value)
        return bool(names & WRITE_METHODS) or called_name(example) in names - {"", "do", "branch", "expr"}

    def _uses(self, start: ast.AST, *, through_calls: bool = False) -> dict[_Use, list[ast.AST]]:
        """Returns where a value ends up. `through_calls`: a function's result may contain its argument."""
        uses, pending, seen = defaultdict(list), [start], {start}
        scope = self._tree.scope(start)
        for node in pending:
            for step in self._steps(node, scope, through_calls):
                if isinstance(step, _Use):
                    uses[step].append(node)
                elif step not in seen:
                    seen.add(step)
                    pending.append(step)
        return uses

    def _steps(self, node: ast.AST, scope: ast.AST, through_calls: bool) -> Iterator[ast.AST | _Use]:
        """Yields the expressions that receive the value next, or its final use. Printing and testing yield nothing."""
        match parent := self._tree.parents[node]:
            case ast.Return() | ast.Lambda() if self._tree.scope(node) is scope:
                yield _Use.RETURNED
            case ast.Return() if isinstance(inner := self._tree.scope(node), ast.FunctionDef):
                is_plain = self._tree.scope(inner) is scope and not inner.decorator_list
                yield from filter(is_load, self._tree.names(scope)[inner.name]) if is_plain else [_Use.KEPT]
            case ast.Attribute(_, "run"):
                yield _Use.RUN
            case ast.Expr():
                yield _Use.STATEMENT
            case ast.If(test) | ast.IfExp(test) | ast.While(test) | ast.Assert(test) if test is node:
                pass
            case ast.FormattedValue() | ast.BinOp(ast.Constant(str())) | ast.Compare(_, [ast.Is() | ast.IsNot()]):
                pass
            case ast.Attribute(_, "append" | "extend") | ast.Subscript(ctx=ast.Store()) if self._is_container(node):
                pass
            case ast.Call(function):
                yield from [parent] if function is node else self._argument_steps(parent, through_calls)
            case ast.Assign(targets):
                yield from (step for target in targets for step in self._assignment_steps(target, node))
            case ast.AnnAssign(target) | ast.For(target) | ast.comprehension(target) | ast.NamedExpr(target):
                yield from self._assignment_steps(target, node)
                yield from [parent] if isinstance(parent, ast.NamedExpr) else []
            case ast.AugAssign(target) if self._is_container(target):
                yield from self._assignment_steps(target, None)
            case _:
                yield parent if isinstance(parent, _ENCLOSING) else _Use.KEPT

    def _argument_steps(self, call: ast.Call, through_calls: bool) -> Iterator[ast.AST | _Use]:
        match call.func:
            case ast.Name("print" | "str" | "repr" | "format" | "len" | "isinstance") | ast.Attribute(_, "format"):
                pass
            case ast.Name("list" | "tuple" | "dict") | ast.Attribute(ast.Name("r")) | ast.Attribute(_, "do"):
                yield call
            case ast.Attribute(target, "append" | "extend") if self._is_container(target):
                yield from self._assignment_steps(target, None)
            case _ if any(map(_runs_parameter, self._functions.get(called_name(call), ()))):
                yield _Use.RUN
            case _:
                yield call if through_calls else _Use.KEPT

    def _assignment_steps(self, target: ast.expr, value: ast.AST | None) -> Iterator[ast.AST | _Use]:
        """Without `value`, a container is extended, which its earlier uses may see too."""
        match target:
            case ast.Name(name) if self._tree.is_local(target):
                loads = filter(is_load, self._tree.names(self._tree.scope(target))[name])
                yield from (load for load in loads if value is None or self._tree.may_follow(load, value))
            case ast.Tuple(elements) | ast.List(elements):
                yield from (step for element in elements for step in self._assignment_steps(element, value))
            case ast.Subscript(container) if self._is_container(container):
                yield from self._assignment_steps(container, None)
            case _:
                yield _Use.KEPT

    def _is_container(self, node: ast.AST) -> bool:
        """Whether a variable holds a list or dictionary that its function has created."""
        values = self._tree.assigned_values(node) if isinstance(node, ast.Name) else []
        return bool(values) and all(isinstance(value, _CONTAINERS) for value in values)


def _calls(roots: Iterable[ast.AST]) -> Iterator[ast.Call]:
    return (node for root in roots for node in ast.walk(root) if isinstance(node, ast.Call))


def _run_receivers(root: ast.AST) -> Iterator[ast.expr]:
    return (node.value for node in ast.walk(root) if isinstance(node, ast.Attribute) and node.attr == "run")


def _parameters(function: ast.FunctionDef | ast.Lambda) -> set[str]:
    return {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)}


def _runs_parameter(function: ast.FunctionDef) -> bool:
    return any(is_load(query) and query.id in _parameters(function) for query in _run_receivers(function))


def _chained_methods(query: ast.expr) -> set[str]:
    """Returns what a query calls, with its subqueries. A result has no such names."""
    calls = [part for part in chain(query) if isinstance(part, ast.Call)]
    if "run" in map(called_name, calls):
        return set()
    nested = _calls(call for call in calls if called_name(call) in ("do", "branch", "expr"))
    return set(map(called_name, (*calls, *nested)))
