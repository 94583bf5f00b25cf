"""Compiles a script whole, with calls of the runner's hooks in it. A syntax error anywhere means that nothing runs."""

from __future__ import annotations

import ast
import codeop
import re
import sys
import warnings
from collections.abc import Callable, Iterator
from traceback import walk_stack
from types import CodeType
from typing import Final

from rewinddb.model.errors import BadSetting

SOURCE_NAME: Final = "<query>"
HOOKS: Final = "__rewinddb__"  # the global name of the runner's hooks
SYNTAX_HINT: Final = """Queries have the Python driver's syntax, such as r.table("t").get_all(1, index="a")."""
_COMMAND: Final = re.compile(r"(\s*)(\\\S.*)")
_COMMAND_NAMES: Final = {"exit": "\\q", "quit": "\\q", "help": "\\?"}
_CONTAINER_METHODS: Final = ("pop", "popleft", "popitem", "setdefault")  # return a query, but not in order to run it

CommandParser = Callable[[str], Callable[[], None]]
"""Returns the action of a backslash command. Raises BadSetting."""


def current_line() -> int:
    """Returns the line of the script that is being executed, or 0."""
    return next((line for frame, line in walk_stack(sys._getframe()) if frame.f_code.co_filename == SOURCE_NAME), 0)


def compile_script(text: str, commands: CommandParser | None, *, allows_margin: bool) -> CodeType:
    """Raises BadSetting.

    Args:
        commands: makes it a script of the shell, which shows the value of each line and not only that of the last.
        allows_margin: the whole text may be indented.
    """
    try:
        module = _parse(re.split(r"\r\n?|\n", text.removeprefix("\ufeff")), commands, allows_margin)
        module = _AddHooks(module, is_shell=commands is not None).visit(module)
        return compile(ast.fix_missing_locations(module), SOURCE_NAME, "exec", dont_inherit=True)
    except SyntaxError as error:
        hint = "Nothing was run." if isinstance(error, IndentationError) else f"Nothing was run. {SYNTAX_HINT}"
        raise BadSetting(f"Line {error.lineno or 1} is not valid Python: {error.msg.rstrip('.')}.", hint) from error
    except (ValueError, RecursionError) as error:
        raise BadSetting(f"The query is not valid Python: {error}.", "Nothing was run.") from error


def is_incomplete(text: str) -> bool:
    """Whether the prompt should wait for another line. A block is complete after a blank line."""
    with warnings.catch_warnings(action="ignore"):
        try:
            if codeop.compile_command(text, symbol="exec") is None:
                return True
            statements = ast.parse(text).body
        except (SyntaxError, ValueError, RecursionError):
            return False  # `compile_script` reports it
    ends_with_block = bool(statements) and not {"body", "cases"}.isdisjoint(statements[-1]._fields)
    return ends_with_block and bool(text.rpartition("\n")[2].strip())


def _parse(lines: list[str], commands: CommandParser | None, allows_margin: bool) -> ast.Module:
    """Only a line that Python rejects can be a command, so the contents of strings are never taken for one."""
    while True:
        try:
            return _parse_with_margin(lines) if allows_margin else ast.parse("\n".join(lines), SOURCE_NAME)
        except SyntaxError as error:
            number = min(error.lineno or 1, len(lines)) - 1
            command = _COMMAND.fullmatch(lines[number]) if "line continuation" in error.msg else None
            if commands is None or command is None:
                raise
            commands(command[2])
            lines[number] = f"{command[1]}{HOOKS}.command({command[2]!r});"  # the `;` is invalid within brackets


def _parse_with_margin(lines: list[str]) -> ast.Module:
    """Parses an indented text as a block. Removing the margin would change strings of several lines."""
    first = next((line for line in lines if line.strip() and not line.lstrip().startswith("#")), "")
    if not first.startswith((" ", "\t")):
        return ast.parse("\n".join(lines), SOURCE_NAME)
    try:
        block, *rest = ast.increment_lineno(ast.parse("\n".join(["if 1:", *lines]), SOURCE_NAME), -1).body
    except SyntaxError as error:
        error.lineno = (error.lineno or 2) - 1
        raise
    assert isinstance(block, ast.If)
    if rest or block.orelse:
        raise IndentationError("unexpected indent", (SOURCE_NAME, block.body[0].lineno, 1, first))
    return ast.Module(block.body, [])


class _AddHooks(ast.NodeTransformer):
    def __init__(self, module: ast.Module, is_shell: bool) -> None:
        self._is_shell = is_shell
        self._is_in_function = False
        last_of_lines = {statement.lineno: statement for statement in module.body}
        self._shown = set(last_of_lines.values() if is_shell else module.body[-1:])
        self._used_names = set(_used_names(module))
        self._optional_names = {
            name for node in ast.walk(module) if isinstance(node, ast.If | ast.IfExp) for name in _run_names(node)
        }

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        outer, self._is_in_function = self._is_in_function, True
        self.generic_visit(node)
        self._is_in_function = outer
        return node

    def visit_Expr(self, node: ast.Expr) -> ast.AST:
        is_shown = node in self._shown
        self.generic_visit(node)
        match node.value:
            case ast.Name(id=name) if self._is_shell and name in _COMMAND_NAMES:
                node.value = _hook("command", ast.copy_location(ast.Constant(_COMMAND_NAMES[name]), node))
            case ast.Constant() if not is_shown:  # a docstring
                pass
            case ast.Call(func=ast.Attribute(attr=method)) if method in _CONTAINER_METHODS:
                node.value = _hook("result", node.value, is_shown=is_shown)
            case value:
                shows_query = is_shown or (self._is_shell and not self._is_in_function)
                is_call = isinstance(value, ast.Call)
                node.value = _hook("statement", value, is_shown=is_shown, shows_query=shows_query, is_call=is_call)
        return node

    def visit_Assign(self, node: ast.Assign) -> ast.AST:
        self.generic_visit(node)
        if len(node.targets) == 1:
            node.value = self._assigned(node.targets[0], node.value)
        return node

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.AST:
        self.generic_visit(node)
        if node.value is not None:
            node.value = self._assigned(node.target, node.value)
        return node

    def _assigned(self, target: ast.expr, value: ast.expr) -> ast.expr:
        if isinstance(target, ast.Name) and target.id in self._optional_names:
            return _hook("optional", value)
        if isinstance(target, ast.Name) and target.id not in self._used_names:
            return _hook("unused", value)
        return value

    def visit_Compare(self, node: ast.Compare) -> ast.AST:
        self.generic_visit(node)
        if any(isinstance(operator, ast.Is | ast.IsNot) for operator in node.ops):
            node.left, *node.comparators = (_hook("identity", side) for side in (node.left, *node.comparators))
        return node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        self.generic_visit(node)
        match node:
            case ast.Call(ast.Name("isinstance" | "type" | "hasattr"), [first, *_]) if type(first) is not ast.Starred:
                node.args[0] = _hook("inspected", first)
        return node


def _hook(name: str, value: ast.expr, **flags: bool) -> ast.expr:
    function = ast.Attribute(ast.Name(HOOKS, ast.Load()), name, ast.Load())
    keywords = [ast.keyword(flag, ast.Constant(is_set)) for flag, is_set in flags.items()]
    return ast.copy_location(ast.Call(function, [value], keywords), value)


def _used_names(root: ast.AST) -> Iterator[str]:
    """Yields the variables and attributes that are read, other than to print them."""
    stack = [root]
    while stack:
        match node := stack.pop():
            case ast.Call(func=ast.Name("print")):
                stack += (call for call in ast.walk(node) if isinstance(call, ast.Call) and call is not node)
                continue
            case ast.Name(name, ast.Load()) | ast.Attribute(attr=name):
                yield name
        stack += ast.iter_child_nodes(node)


def _run_names(root: ast.AST) -> Iterator[str]:
    """Yields the variables that are run as queries."""
    for node in ast.walk(root):
        match node:
            case ast.Expr(ast.Name(name)) | ast.Call(func=ast.Attribute(ast.Name(name), "run")):
                yield name
