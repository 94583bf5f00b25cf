"""Compiles a script whole, with calls of the runner's hooks in it. A syntax error anywhere means that nothing runs."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator, Mapping
from copy import deepcopy
from types import CodeType
from typing import Any, Final

from rewinddb.cli.querying.scripts.analysis import (
    FUNCTIONS,
    identity_tests,
    python_operation,
    result_parts,
    tests_for_none,
    unread_values,
)
from rewinddb.cli.querying.scripts.control_flow import end_of
from rewinddb.cli.querying.scripts.origins import register_source
from rewinddb.cli.querying.scripts.precheck import precheck
from rewinddb.cli.querying.scripts.refusals import SOURCE_NAME, ScriptStopped
from rewinddb.cli.querying.scripts.roles import return_roles, skipped_branches, stored_in_place_of_result
from rewinddb.model.errors import BadSetting

HOOKS: Final = "__rewinddb__"  # the global name of the runner's hooks
SYNTAX_HINT: Final = """Queries have the Python driver's syntax, such as r.table("t").get_all(1, index="a")."""
_CALLEE: Final = "__callee__"


def compile_script(text: str, first_line: int, variables: Mapping[str, object], *, is_shell: bool) -> CodeType:
    """Raises BadSetting or ToolFailed. The shell shows the value of each line, and `query` only the last one."""
    offset = first_line - 1
    hint = f"Nothing was run from line {first_line} on." if first_line > 1 else "Nothing was run."
    try:
        module, offset = ast.increment_lineno(ast.parse(text, SOURCE_NAME), offset), 0
        precheck(module, variables)
        _add_hooks(module, is_shell)
        code = compile(ast.fix_missing_locations(module), SOURCE_NAME, "exec", dont_inherit=True)
    except ScriptStopped as stop:
        raise type(stop.error)(f"Line {stop.line}: {stop.error.message}", f"{stop.error.hint} {hint}") from stop
    except SyntaxError as error:
        message = f"Line {offset + (error.lineno or 1)} is not valid Python: {error.msg.rstrip('.')}."
        raise BadSetting(message, hint if isinstance(error, IndentationError) else f"{hint} {SYNTAX_HINT}") from error
    except (ValueError, RecursionError) as error:
        raise BadSetting(f"The query is not valid Python: {error}.", hint) from error
    register_source(code, text, first_line)
    return code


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
            yield from ((call, "called", node in shown, end_of(call)) for call in calls)
            yield node.value, "statement", node in shown, node in shown or (is_shell and node not in nested)
        operation, operands = python_operation(node)
        for operand in operands:
            if not isinstance(operand, ast.Constant | ast.Starred):
                yield operand, "operand", operation, _inline_test(operand)
    yield from ((operand, "identity", *test) for operand, *test in identity_tests(module))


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
