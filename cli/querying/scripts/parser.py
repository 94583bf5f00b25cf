"""Compiles a script whole, with calls of the runner's hooks in it. A syntax error anywhere means that nothing runs."""

import ast
from collections.abc import Iterator
from types import CodeType
from typing import Final

from rewinddb.cli.querying.scripts.refusals import SOURCE_NAME
from rewinddb.model.errors import BadSetting

HOOKS: Final = "__rewinddb__"  # the global name of the runner's hooks
SYNTAX_HINT: Final = """Queries have the Python driver's syntax, such as r.table("t").get_all(1, index="a")."""
_RECEIVERS: Final = "__receivers__"
_FUNCTIONS: Final = (ast.FunctionDef, ast.Lambda)


def compile_script(text: str, first_line: int, *, is_shell: bool) -> CodeType:
    """Raises BadSetting. The shell shows the value of each line, and `query` only the last one."""
    offset = first_line - 1
    hint = f"Nothing was run from line {first_line} on." if first_line > 1 else "Nothing was run."
    try:
        module, offset = ast.increment_lineno(ast.parse(text, SOURCE_NAME), offset), 0
        _add_hooks(module, is_shell)
        return compile(ast.fix_missing_locations(module), SOURCE_NAME, "exec", dont_inherit=True)
    except SyntaxError as error:
        message = f"Line {offset + (error.lineno or 1)} is not valid Python: {error.msg.rstrip('.')}."
        raise BadSetting(message, hint if isinstance(error, IndentationError) else f"{hint} {SYNTAX_HINT}") from error
    except (ValueError, RecursionError) as error:
        raise BadSetting(f"The query is not valid Python: {error}.", hint) from error


def _add_hooks(module: ast.Module, is_shell: bool) -> None:
    shown = set({line.lineno: line for line in module.body}.values() if is_shell else module.body[-1:])
    nested = {node for scope in ast.walk(module) if isinstance(scope, _FUNCTIONS) for node in ast.walk(scope)}
    unread = set(_unread_values(module))
    for node in list(ast.walk(module)):
        match node:
            case ast.Expr(value) if node in shown or not isinstance(value, ast.Constant):
                flags = (node in shown, node in shown or (is_shell and node not in nested))
                node.value = _hook("statement", _hook_parts(value), *map(ast.Constant, flags))
            case ast.Assign(value=value) | ast.AnnAssign(value=ast.expr() as value) if value in unread:
                node.value = _hook("unread", value)
            case ast.Compare(left, [ast.Is() | ast.IsNot()], [right]) if _is_constant(left) or _is_constant(right):
                node.left, node.comparators = _hook("identity", left), [_hook("identity", right)]


def _hook(name: str, value: ast.expr, *arguments: ast.expr) -> ast.expr:
    function = ast.Attribute(ast.Name(HOOKS, ast.Load()), name, ast.Load())
    return ast.copy_location(ast.Call(function, [value, *arguments], []), value)


def _is_constant(node: ast.expr) -> bool:
    return isinstance(node, ast.Constant) or (isinstance(node, ast.Name) and node.id in ("null", "true", "false"))


def _hook_parts(node: ast.expr) -> ast.expr:
    """Passes a statement's value, or each element of a literal or comprehension, to `part` with its receivers.

    The receivers of `t.get(1).delete()` are `t` and `t.get(1)`. Only their values tell it from `jobs.get(1).pop()`.
    """
    match node:
        case ast.List() | ast.Tuple():
            node.elts = list(map(_hook_parts, node.elts))
        case ast.Dict():
            node.values = list(map(_hook_parts, node.values))
        case ast.DictComp() | ast.Starred():
            node.value = _hook_parts(node.value)
        case (ast.ListComp() as loop) | ast.Call(ast.Name("list" | "tuple"), [ast.GeneratorExp() as loop]):
            loop.elt = _hook_parts(loop.elt)
        case _:
            _hook_receivers(node)
            start = ast.NamedExpr(ast.Name(_RECEIVERS, ast.Store()), ast.List([], ast.Load()))
            return _hook("part", ast.copy_location(start, node), node)
    return node


def _hook_receivers(node: ast.expr) -> None:
    while True:
        node = node.func if isinstance(node, ast.Call) else node
        if not isinstance(node, ast.Attribute | ast.Subscript | ast.BinOp):
            return
        field = "left" if isinstance(node, ast.BinOp) else "value"
        receiver = getattr(node, field)
        setattr(node, field, _hook("receiver", receiver, ast.Name(_RECEIVERS, ast.Load())))
        node = receiver


def _unread_values(module: ast.Module) -> Iterator[ast.expr]:
    """Yields the values that are assigned to a name which is never read, or is assigned again before it is read."""
    if _loads(module) & {"locals", "globals", "vars", "eval"}:
        return
    for scope in (module, *(node for node in ast.walk(module) if isinstance(node, _FUNCTIONS))):
        if scope is not module and any(isinstance(node, ast.Global | ast.Nonlocal) for node in ast.walk(scope)):
            continue
        read = _loads(scope)
        captured = _loads(*(node for node in ast.walk(scope) if isinstance(node, _FUNCTIONS) and node is not scope))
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


def _loads(*roots: ast.AST) -> set[str]:
    nodes = (node for root in roots for node in ast.walk(root))
    return {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
