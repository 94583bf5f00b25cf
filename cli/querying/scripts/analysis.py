"""Finds out from the syntax tree of a script what it does with its queries and their results."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, TypeGuard

FUNCTIONS: Final = (ast.FunctionDef, ast.Lambda)
_CONVERSIONS: Final = ("str", "format", "isinstance", "type", "hasattr")
_CONSTANTS: Final = {"null": None, "true": True, "false": False}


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
    return (test for test in tested if is_load(test) and test.id in optional)


def python_operation(node: ast.AST) -> tuple[str, list[ast.expr]]:
    """Returns an operation that would apply to a term and not to its result, and its operands."""
    match node:
        case ast.Compare(left, operators, others) if any(isinstance(one, ast.Is | ast.IsNot) for one in operators):
            return "is", [left, *others]
        case ast.Call(ast.Name(name), [first, *_]) if name in _CONVERSIONS:
            return name, [first]
        case ast.Call(ast.Attribute(_, "format"), arguments, keywords):
            return "format", [*arguments, *(keyword.value for keyword in keywords)]
        case ast.BinOp(ast.Constant(str()), ast.Mod(), right):
            return "format", right.elts if isinstance(right, ast.Tuple) else [right]
        case ast.FormattedValue(value, conversion) if conversion != ord("r"):
            return "format", [value]
    return "", []


def identity_tests(module: ast.Module) -> Iterator[tuple[ast.expr, bool | None, bool]]:
    """Yields each operand that `is` compares with a constant, the constant, and whether Python branches on it."""
    conditions: set[ast.AST | None] = set()
    for node in ast.walk(module):
        match node:
            case ast.If(test) | ast.IfExp(test) | ast.While(test) | ast.Assert(test) | ast.match_case(_, test):
                conditions.add(test)
            case ast.comprehension():
                conditions.update(node.ifs)
            case ast.expr() if node in conditions and not isinstance(getattr(node, "func", None), ast.Attribute):
                conditions.update(ast.iter_child_nodes(node))  # the arguments of a method may be those of a query
        if isinstance(node, ast.Compare):
            for operator, pair in zip(node.ops, pairwise([node.left, *node.comparators]), strict=True):
                for operand, other in (pair, pair[::-1]) if isinstance(operator, ast.Is | ast.IsNot) else ():
                    match other:
                        case ast.Constant(None | bool() as constant):
                            yield operand, constant, node in conditions
                        case ast.Name(name) if name in _CONSTANTS:
                            yield operand, _CONSTANTS[name], node in conditions


def chain(node: ast.expr) -> Iterator[ast.expr]:
    """Yields an expression and those that it extends: `t.get(1)["n"]`, `t.get(1)` and `t`."""
    while True:
        yield node
        match node:
            case ast.Call(ast.Attribute(inner)) | ast.Attribute(inner) | ast.Subscript(inner):
                node = inner
            case ast.BinOp(inner) | ast.Compare(inner) | ast.UnaryOp(_, inner):
                node = inner
            case _:
                return


def called_name(node: ast.AST) -> str:
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(_, name)):
            return name
    return ""


def is_load(node: ast.AST) -> TypeGuard[ast.Name]:
    return isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)


def _loads(*roots: ast.AST) -> set[str]:
    return {node.id for root in roots for node in ast.walk(root) if is_load(node)}
