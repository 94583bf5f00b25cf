"""Finds out from the syntax tree of a script what it does with its queries and their results."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import Final, Literal, TypeGuard

from rewinddb.cli.scripts.terms import WRITES

Role = Literal["runs", "stores", "builds", "builds and acts"]
"""What a function does with the write that it returns. It acts if it has a statement such as `print(...)`."""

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


def _is_runner(function: ast.FunctionDef | ast.Lambda, name: str) -> bool:
    is_named = getattr(function, "name", "") == name
    return is_named and any(isinstance(node, ast.Attribute) and node.attr == "run" for node in ast.walk(function))


def return_roles(functions: list[ast.FunctionDef | ast.Lambda]) -> Iterator[tuple[ast.expr, Role]]:
    """Yields the results of each function that only builds a write, or that runs or stores the one that it returns."""
    builders: set[str] = set()
    for function in functions:
        nodes = list(ast.walk(function))
        results = list(_results(function))
        chained = {node.value for node in nodes if isinstance(node, ast.Attribute) and node.attr != "run"}
        passed = {node.id for node in nodes if _is_load(node) and node not in chained and node not in results}
        own = {node.id for node in nodes if isinstance(node, ast.Name) and not _is_load(node)} - passed
        kept = dict(filter(None, (_kept_name(node, node in results) for node in nodes)))
        if (
            results
            and _always_returns(function.body)
            and all(_is_written_as_write(result, own, builders) for result in results)
        ):
            builders.add(getattr(function, "name", ""))
            acts = any(isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) for node in nodes)
            yield from ((result, "builds and acts" if acts else "builds") for result in results)
        else:
            yield from ((result, kept[result.id]) for result in results if _is_load(result) and result.id in kept)


def _results(node: ast.AST) -> Iterator[ast.expr]:
    """Yields the expressions that a function can return."""
    if isinstance(node, ast.expr) and not isinstance(node, ast.Lambda):
        yield from (*_results(node.body), *_results(node.orelse)) if isinstance(node, ast.IfExp) else [node]
    elif isinstance(node, ast.Return | ast.Lambda):
        yield from _results(node.body if isinstance(node, ast.Lambda) else node.value or ast.Constant(None))
    else:
        for child in ast.iter_child_nodes(node):
            yield from () if isinstance(child, ast.expr | ast.FunctionDef) else _results(child)


def _always_returns(body: list[ast.stmt] | ast.expr) -> bool:
    match body:
        case [*_, ast.If(_, then, otherwise)]:
            return _always_returns(then) and _always_returns(otherwise)
    return not isinstance(body, list) or any(isinstance(last, ast.Return) for last in body[-1:])


def _is_written_as_write(result: ast.expr, own: set[str], builders: set[str]) -> bool:
    match result:
        case ast.Subscript(ast.Call(ast.Attribute(_, method))) | ast.Call(ast.Attribute(_, method)):
            return method in _WRITE_METHODS
        case ast.Call(ast.Name(name)):
            return name in builders
    return _is_load(result) and result.id in own


def _kept_name(node: ast.AST, is_result: bool) -> tuple[str, Role] | None:
    match node:
        case ast.Attribute(ast.Name(name), "run"):
            return name, "runs"
        case ast.Call(ast.Attribute(_, "append"), [ast.Name(name)]):
            return name, "stores"
        case ast.Call(_, [ast.Name(name), *_]) if is_result:  # `return q if dry_run else execute(q)`
            return name, "runs"
    return None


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
