"""Finds out from the syntax tree of a script what it does with its queries and their results."""

from __future__ import annotations

import ast
import linecache
from collections import defaultdict
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import Final, Literal, TypeGuard

from rewinddb.cli.querying.scripts.terms import WRITES

Role = Literal["runs", "stores", "builds", "builds and acts"]
"""What a function does with the write that it returns. One that acts, as with `print(...)`, may be a dry run."""

FUNCTIONS: Final = (ast.FunctionDef, ast.Lambda)
_WRITE_METHODS: Final = {kind.statement for kind in WRITES} | {"do", "branch", "expr", "pluck", "without"}


def result_parts(value: ast.AST) -> Iterator[ast.Call | ast.IfExp]:
    """Yields the calls and conditional expressions whose results are the value of an expression, or its elements."""
    match value:
        case ast.Call(ast.Name("list" | "tuple"), [ast.GeneratorExp() as elements]):
            yield from result_parts(elements)
        case ast.Call():
            yield value
        case ast.ListComp(inner) | ast.GeneratorExp(inner) | ast.DictComp(_, inner) | ast.Subscript(inner):
            yield from result_parts(inner)
        case ast.List() | ast.Tuple() | ast.Dict() | ast.BoolOp() | ast.IfExp() | ast.Starred():
            yield from [value] if isinstance(value, ast.IfExp) else []
            yield from (inner for part in ast.iter_child_nodes(value) for inner in result_parts(part))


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
        passed = {node.id for node in nodes if _is_load(node) and node not in chained and node not in results}
        own = {node.id for node in nodes if isinstance(node, ast.Name) and not _is_load(node)} - passed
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
    match statement:
        case ast.Expr(ast.Call(ast.Name(name) | ast.Attribute(_, name))):
            return name
    return ""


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
    return _is_load(result) and result.id in own


def _kept(node: ast.AST, is_result: bool) -> Iterator[tuple[ast.expr, Role]]:
    match node:
        case ast.Attribute(query, "run"):
            yield query, "runs"
        case ast.Call(ast.Attribute(_, "append"), [ast.Name() as query]):
            yield query, "stores"
        case ast.Call(_, [ast.Name() as query, *_]) if is_result:  # `return q if dry_run else execute(q)`
            yield query, "runs"


@lru_cache(maxsize=64)
def imported_role(code: CodeType, path: str) -> Role | None:
    """Returns the role of a function in another file, if it has a line to itself and its text is available."""
    module = ast.parse("".join(linecache.getlines(path)))
    functions = (node for node in ast.walk(module) if isinstance(node, FUNCTIONS))
    found = [one for one in functions if [*getattr(one, "decorator_list", ()), one][0].lineno == code.co_firstlineno]
    return next((role for function, _, role in return_roles(module) if found == [function]), None)


def unread_values(module: ast.Module) -> Iterator[ast.expr]:
    """Yields the values that are assigned to a name which is never read, or is assigned again before it is read."""
    if _loads(module) & {"locals", "globals", "vars", "eval"}:
        return
    functions = [node for node in ast.walk(module) if isinstance(node, FUNCTIONS)]
    for scope in (module, *functions):
        if scope is not module and any(isinstance(node, ast.Global | ast.Nonlocal) for node in ast.walk(scope)):
            continue
        read = _loads(scope)
        captured = _loads(*(node for node in ast.walk(scope) if isinstance(node, FUNCTIONS) and node is not scope))
        for block in (getattr(node, part, None) for node in ast.walk(scope) for part in ("body", "orelse")):
            pending: dict[str, ast.expr] = {}
            for statement in block if isinstance(block, list) else ():
                for name in _loads(statement) if isinstance(statement, ast.Expr | ast.Assign) else list(pending):
                    pending.pop(name, None)
                match statement:
                    case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                        if name in pending and name not in captured:
                            yield pending[name]
                        if name in read:
                            pending[name] = value
                        else:
                            yield value


def tests_for_none(module: ast.Module) -> Iterator[ast.expr]:
    """Yields the variables whose truth value can only mean "is set", because the script also sets them to None."""
    optional, tested = set(), []
    parameters = {node.arg for node in ast.walk(module) if isinstance(node, ast.arg)}
    for node in ast.walk(module):
        match node:
            case ast.arguments(args=names, defaults=defaults, kwonlyargs=keywords, kw_defaults=keyword_defaults):
                pairs = zip([*names, *keywords][::-1], [*defaults, *keyword_defaults][::-1], strict=False)
                optional |= {name.arg for name, default in pairs if getattr(default, "value", 0) is None}
            case ast.Assign([ast.Name(name)], ast.Constant(None)):
                optional.add(name)
            case ast.If(test) | ast.IfExp(test):
                tested += test.values if isinstance(test, ast.BoolOp) else [test]
            case ast.BoolOp(ast.Or(), [ast.Name(name) as first, _]) if name in parameters:  # `since or r.now()`
                tested.append(first)
    tested = [test.operand if isinstance(test, ast.UnaryOp) else test for test in tested]
    return (test for test in tested if _is_load(test) and test.id in optional)


def _is_load(node: ast.AST) -> TypeGuard[ast.Name]:
    return isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)


def _loads(*roots: ast.AST) -> set[str]:
    return {node.id for root in roots for node in ast.walk(root) if _is_load(node)}
