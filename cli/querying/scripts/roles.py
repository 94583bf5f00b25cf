"""Recognizes the shapes of function whose returned write runs, or is skipped, on their text alone.

This module is closed: saved scripts depend on each of its verdicts, so no shape is added, removed or refined. `origins`
decides the calls on which it has no verdict.
"""

from __future__ import annotations

import ast
import linecache
from collections import defaultdict
from collections.abc import Iterator
from functools import lru_cache, partial
from types import CodeType
from typing import Any, Final, Literal

from rethinkdb.ast import RqlQuery

from rewinddb.cli.querying.scripts.analysis import FUNCTIONS, called_name, is_load
from rewinddb.cli.querying.scripts.refusals import SOURCE_NAME
from rewinddb.cli.querying.scripts.terms import WRITE_METHODS, WRITES, contains

Role = Literal["runs", "stores", "builds", "builds and acts"]
"""What a function does with the write that it returns. One that acts, as with `print(...)`, may be a dry run."""

CONTAINER_METHODS: Final = ("pop", "popleft", "popitem", "setdefault")  # return a query, but not in order to run it
_WRITE_METHODS: Final = WRITE_METHODS | {"do", "branch", "expr", "pluck", "without"}


def judge_call(callee: Any, value: Any, is_shown: bool) -> Literal["run", "skip"] | None:
    """Returns what a statement does with the value of a call, or None if the shape of the function does not say."""
    is_written_as_query = callee is eval or str(getattr(callee, "__module__", "")).startswith("rethinkdb.")
    if is_written_as_query or not contains(value, RqlQuery):
        return "run"
    callee = callee.func if isinstance(callee, partial) else callee
    code = getattr(callee, "__code__", None)
    if code and code.co_filename != SOURCE_NAME and (imported := _imported_role(code, code.co_filename)):
        assign_role(value, imported, code)
    role, name = getattr(value, "_role", None), getattr(callee, "__name__", "")
    if role == "runs" or (role == "stores" and not is_shown) or name in CONTAINER_METHODS:
        return "skip"
    is_built = role == "builds" or (role == "builds and acts" and is_shown)
    return "run" if not contains(value, WRITES) or (is_built and value._returned_by is code) else None


def assign_role(value: object, role: Role, code: CodeType) -> None:
    if isinstance(value, RqlQuery) and not is_kept(value) and contains(value, WRITES):
        value._role, value._returned_by = role, code


def is_kept(term: object) -> bool:
    return getattr(term, "_role", None) in ("runs", "stores")


def skipped_branches(choice: ast.IfExp, functions: list[ast.FunctionDef | ast.Lambda]) -> Iterator[ast.expr]:
    """Yields the branch that is a query which only the other branch runs, as in `q if dry_run else q.run()`."""
    for branch, other in ((choice.body, choice.orelse), (choice.orelse, choice.body)):
        for node in ast.walk(other):
            match node:
                case ast.Call(ast.Attribute(query, "run")):
                    pass
                case ast.Call(ast.Name(name), [query, *_]) if any(_is_runner(one, name) for one in functions):
                    pass
                case _:
                    continue
            if ast.dump(query) == ast.dump(branch):
                yield branch


def stored_in_place_of_result(module: ast.Module) -> Iterator[ast.expr]:
    """Yields each query that goes where its result goes otherwise, as in `result = q if dry_run else q.run()`."""
    stored: dict[object, list[ast.expr]] = defaultdict(list)
    for node in ast.walk(module):
        match node:
            case ast.Assign([target], value) | ast.Call(ast.Attribute(target, "append"), [value]):
                stored[ast.unparse(target)].append(value)
            case ast.IfExp(_, first, second):
                stored[node] += first, second
    for values in stored.values():
        called = (value.func for value in values if isinstance(value, ast.Call))
        run = {ast.dump(one.value) for one in called if isinstance(one, ast.Attribute) and one.attr == "run"}
        yield from (value for value in values if run and ast.dump(value) in run)


def _is_runner(function: ast.FunctionDef | ast.Lambda, name: str) -> bool:
    is_named = getattr(function, "name", "") == name
    return is_named and any(isinstance(node, ast.Attribute) and node.attr == "run" for node in ast.walk(function))


def return_roles(module: ast.Module) -> Iterator[tuple[ast.FunctionDef | ast.Lambda, ast.expr, Role]]:
    """Yields the results of each function that only builds a write, or that runs or stores the one that it returns."""
    builders: set[str] = set()
    for function in (node for node in ast.walk(module) if isinstance(node, FUNCTIONS)):
        nodes = list(ast.walk(function))
        results = list(_results(function))
        chained = {node.value for node in nodes if isinstance(node, ast.Attribute) and node.attr != "run"}
        passed = {node.id for node in nodes if is_load(node) and node not in chained and node not in results}
        own = {node.id for node in nodes if isinstance(node, ast.Name) and not is_load(node)} - passed
        kept = {ast.dump(query): role for node in nodes for query, role in _kept(node, node in results)}
        roles = {result: kept[ast.dump(result)] for result in results if ast.dump(result) in kept}
        is_builder = all(_is_written_as_write(result, own, builders) for result in results)
        if results and not roles and is_builder and _always_returns(function.body):
            builders.add(getattr(function, "name", ""))
            roles = dict.fromkeys(results, "builds and acts" if _acts(function) else "builds")
        yield from ((function, result, role) for result, role in roles.items())


def _acts(function: ast.FunctionDef | ast.Lambda) -> bool:
    """A dry run does not pause or query unconditionally, so such statements do not count."""
    return any(
        isinstance(node, ast.Expr)
        and isinstance(node.value, ast.Call)
        and not (_called_name(node) in (*_WRITE_METHODS, "run", "sleep") and node in ast.iter_child_nodes(function))
        for node in ast.walk(function)
    )


def _called_name(statement: ast.AST) -> str:
    return called_name(statement.value) if isinstance(statement, ast.Expr) else ""


def _results(node: ast.AST) -> Iterator[ast.expr]:
    """Yields the expressions that a function can return, except after a guard such as `if done: return`."""
    match node:
        case ast.IfExp(_, first, second):
            yield from (*_results(first), *_results(second))
        case ast.Lambda(_, value) | ast.Return(value):
            yield from _results(value or ast.Constant(None))
        case ast.expr():
            yield node
        case ast.If(_, [*before, ast.Return(None | ast.Constant())], []) if {*map(_called_name, before)} <= {"print"}:
            pass
        case _:
            for child in ast.iter_child_nodes(node):
                yield from () if isinstance(child, ast.expr | ast.FunctionDef) else _results(child)


def _always_returns(body: list[ast.stmt] | ast.expr) -> bool:
    match body:
        case [*_, ast.If(_, then, otherwise)]:
            return _always_returns(then) and _always_returns(otherwise)
        case [*_, ast.With(_, inner) | ast.Try(inner)]:
            return _always_returns(inner)
    return not isinstance(body, list) or any(isinstance(last, ast.Return | ast.Raise) for last in body[-1:])


def _is_written_as_write(result: ast.expr, own: set[str], builders: set[str]) -> bool:
    match result:
        case ast.Subscript(ast.Call(ast.Attribute(_, method))) | ast.Call(ast.Attribute(_, method)):
            return method in _WRITE_METHODS
        case ast.Call(ast.Name(name)):
            return name in builders
    return is_load(result) and result.id in own


def _kept(node: ast.AST, is_result: bool) -> Iterator[tuple[ast.expr, Role]]:
    match node:
        case ast.Attribute(query, "run"):
            yield query, "runs"
        case ast.Call(ast.Attribute(_, "append"), [ast.Name() as query]):
            yield query, "stores"
        case ast.Call(_, [ast.Name() as query, *_]) if is_result:  # `return q if dry_run else execute(q)`
            yield query, "runs"


@lru_cache(maxsize=64)
def _imported_role(code: CodeType, path: str) -> Role | None:
    """Returns the role of a function in another file, if it has a line to itself and its text is available."""
    module = ast.parse("".join(linecache.getlines(path)))
    functions = (node for node in ast.walk(module) if isinstance(node, FUNCTIONS))
    found = [one for one in functions if [*getattr(one, "decorator_list", ()), one][0].lineno == code.co_firstlineno]
    return next((role for function, _, role in return_roles(module) if found == [function]), None)
