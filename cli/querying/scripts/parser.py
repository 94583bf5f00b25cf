"""Compiles a script whole, with calls of the runner's hooks in it. A syntax error anywhere means that nothing runs."""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterator
from copy import deepcopy
from traceback import walk_stack
from types import CodeType
from typing import Any, Final

from rewinddb.cli.querying.scripts.analysis import (
    FUNCTIONS,
    result_parts,
    return_roles,
    skipped_branches,
    stored_in_place_of_result,
    tests_for_none,
    unread_values,
)
from rewinddb.model.errors import BadSetting

SOURCE_NAME: Final = "<query>"
HOOKS: Final = "__rewinddb__"  # the global name of the runner's hooks
SYNTAX_HINT: Final = """Queries have the Python driver's syntax, such as r.table("t").get_all(1, index="a")."""
_CALLEE: Final = "__callee__"
_CONVERSIONS: Final = ("str", "format", "isinstance", "type", "hasattr")


def current_line() -> int:
    """Returns the line of the script that is being executed, or 0."""
    return next((line for frame, line in walk_stack(sys._getframe()) if frame.f_code.co_filename == SOURCE_NAME), 0)


def compile_script(text: str, first_line: int, *, is_shell: bool) -> CodeType:
    """Raises BadSetting. The shell shows the value of each line, and `query` only that of the last statement."""
    offset = first_line - 1
    try:
        module, offset = ast.increment_lineno(ast.parse(text, SOURCE_NAME), offset), 0
        _add_hooks(module, is_shell)
        return compile(ast.fix_missing_locations(module), SOURCE_NAME, "exec", dont_inherit=True)
    except SyntaxError as error:
        hint = f"Nothing was run from line {first_line} on." if first_line > 1 else "Nothing was run."
        message = f"Line {offset + (error.lineno or 1)} is not valid Python: {error.msg.rstrip('.')}."
        raise BadSetting(message, hint if isinstance(error, IndentationError) else f"{hint} {SYNTAX_HINT}") from error
    except (ValueError, RecursionError) as error:
        raise BadSetting(f"The query is not valid Python: {error}.", "Nothing was run.") from error


def _add_hooks(module: ast.Module, is_shell: bool) -> None:
    """Turns each expression that has a hook into `HOOKS.hook(expression, *arguments)`."""
    hooks = defaultdict(list)
    for value, *hook in _hooks(module, is_shell):
        hooks[value].append(hook)

    def wrap(value: Any) -> Any:
        for name, *constants in hooks.get(value, ()):
            arguments = [value, *(one if isinstance(one, ast.expr) else ast.Constant(one) for one in constants)]
            if name == "called":  # the call stays in the script's frame, which `exec` and `super` depend on
                arguments.insert(0, ast.NamedExpr(ast.Name(_CALLEE, ast.Store()), value.func))
                value.func = ast.Name(_CALLEE, ast.Load())
            function = ast.Attribute(ast.Name(HOOKS, ast.Load()), name, ast.Load())
            value = ast.copy_location(ast.Call(function, arguments, []), value)
        return value

    for node in reversed(list(ast.walk(module))):
        for field, child in ast.iter_fields(node):
            if isinstance(child, ast.expr | list):
                setattr(node, field, list(map(wrap, child)) if isinstance(child, list) else wrap(child))


def _hooks(module: ast.Module, is_shell: bool) -> Iterator[tuple[Any, ...]]:
    """Yields an expression, the name of a hook for its value, and the hook's other arguments."""
    shown = set({line.lineno: line for line in module.body}.values() if is_shell else module.body[-1:])
    functions = [node for node in ast.walk(module) if isinstance(node, FUNCTIONS)]
    nested = {node for function in functions for node in ast.walk(function)}
    yield from ((value, "returned", role) for _, value, role in return_roles(module))
    yield from ((value, "returned", "runs") for value in stored_in_place_of_result(module))
    yield from ((value, "unread") for value in unread_values(module))
    yield from ((value, "optional") for value in tests_for_none(module))
    for node in ast.walk(module):
        if isinstance(node, ast.Expr) and (node in shown or not isinstance(node.value, ast.Constant)):
            parts = list(result_parts(node.value))
            choices = (part for part in parts if isinstance(part, ast.IfExp))
            skipped = {branch for choice in choices for branch in skipped_branches(choice, functions)}
            yield from ((branch, "skipped") for branch in skipped)
            calls = (part for part in parts if isinstance(part, ast.Call) and part not in skipped)
            yield from ((call, "called", node in shown) for call in calls)
            yield node.value, "statement", node in shown, node in shown or (is_shell and node not in nested)
        operation, operands = _python_operation(node)
        for operand in operands:
            if not isinstance(operand, ast.Constant | ast.Starred):
                yield operand, "operand", operation, _inline_test(operand)


def _python_operation(node: ast.AST) -> tuple[str, list[ast.expr]]:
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


def _inline_test(operand: ast.expr) -> ast.expr | bool:
    """Returns whether an operand builds a term in place, or a function for the object on which that depends.

    `steps[0]` and `t["n"]` look alike. They differ in whether `steps` or `t` is a term.
    """
    receiver: ast.expr = operand
    while receiver is operand or any(isinstance(node, ast.Call) for node in ast.walk(receiver)):
        match receiver:
            case ast.Call(ast.Attribute(inner)) | ast.Subscript(inner) | ast.Attribute(inner):
                receiver = inner
            case _:
                return isinstance(receiver, ast.BinOp | ast.Compare | ast.UnaryOp)
    return ast.Lambda(ast.arguments([], [], None, [], [], None, []), deepcopy(receiver))
