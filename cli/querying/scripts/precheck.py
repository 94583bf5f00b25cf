"""Reports the refusals that the text of a script proves, before its first write.

Invariant: it refuses only what the runner would refuse on reaching it. So it follows only `r` and names that are bound
once, and examines only the code that runs unconditionally, up to the first statement that may exit.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from types import FunctionType
from typing import Final

from rethinkdb import query as top_level
from rethinkdb import r
from rethinkdb.ast import DB, Table

from rewinddb.cli.querying.script_text import COMMAND_FUNCTION
from rewinddb.cli.querying.scripts.analysis import (
    called_name,
    chain,
    is_load,
    python_operation,
    result_parts,
    tests_for_none,
)
from rewinddb.cli.querying.scripts.control_flow import EXITS, SCOPES, end_of
from rewinddb.cli.querying.scripts.refusals import (
    FOREIGN_WRITE,
    NO_TRUTH_VALUE,
    ScriptStopped,
    refuse,
    refuse_operation,
)
from rewinddb.cli.querying.scripts.roles import CONTAINER_METHODS
from rewinddb.cli.querying.scripts.terms import WRITE_METHODS
from rewinddb.model.errors import ToolFailed

_METHODS: Final = {name for name in (*dir(Table), *dir(DB)) if name[0] != "_"} - {"run", "build", "compose"}
_EXEMPT: Final = ("r", "db", "table", "expr", "asc", "desc")  # methods whose terms Python may be allowed to test
_ORDERINGS: Final = (ast.Eq, ast.NotEq, ast.Lt, ast.LtE, ast.Gt, ast.GtE)


@dataclass(frozen=True, slots=True)
class _Term:
    """An expression that is certainly a term, or `r` itself. `method` is the last one in its chain, if any."""

    method: str = ""
    writes: bool = False


_R: Final = _Term("r")
_PARAMETER: Final = _Term("parameter")
_Terms = Mapping[str, _Term | None]


def precheck(module: ast.Module, variables: Mapping[str, object]) -> None:
    """Raises ScriptStopped. `variables` are those that the session has so far."""
    _Precheck(module, variables).check_block(module.body)


class _Precheck:
    def __init__(self, module: ast.Module, variables: Mapping[str, object]) -> None:
        self._module = module
        self._bindings = Counter(_bindings(module))
        self._functions: dict[str, ast.AST] = {}
        self._exits = {name for name, value in variables.items() if isinstance(value, FunctionType | type)}
        self._exits = (self._exits - {COMMAND_FUNCTION}) | EXITS  # the text of earlier functions is not at hand
        self._terms: dict[str, _Term | None] = {
            name: _R if value is r else _Term("table")
            for name, value in variables.items()
            if (value is r or isinstance(value, DB | Table)) and not self._bindings[name] and not self._bindings["*"]
        }
        definitions = [node for node in module.body if isinstance(node, ast.FunctionDef | ast.ClassDef)]
        while exits := {one.name for one in definitions if one.name not in self._exits and self._may_exit(one)}:
            self._exits |= exits

    def check_block(self, block: list[ast.stmt]) -> None:
        for statement in block:
            self._check_statement(statement)
            if isinstance(statement, ast.FunctionDef | ast.ClassDef) and statement.name in self._exits:
                continue
            if self._may_exit(statement) or _may_jump(statement):
                return

    def _may_exit(self, root: ast.AST) -> bool:
        for node in ast.walk(root):
            match node:
                case ast.Name(name) | ast.Attribute(_, name) | ast.alias(name, str()) if name in self._exits:
                    return True
                case ast.Raise() | ast.While(ast.Constant()) | ast.Attribute(_, "changes"):  # or it may never end
                    return True
                case ast.Call(ast.Name(name), [ast.Constant("\\q")]) if name == COMMAND_FUNCTION:
                    return True
        return False

    def _check_statement(self, statement: ast.stmt) -> None:
        match statement:
            case ast.If(test) | ast.While(test) | ast.Assert(test):
                self._check_expression(test)
                self._check_truth(test, self._terms)
            case ast.For(_, values, body):
                self._check_expression(values)
                self.check_block(body if _is_nonempty(values) else [])
            case ast.With(items, body):
                self._check_expression(items[0].context_expr)
                self.check_block([] if any(map(self._may_exit, items)) else body)
            case ast.FunctionDef(name, decorator_list=[]) if self._bindings[name] == 1:
                self._functions[name] = statement
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                self._check_expression(value)
                if self._bindings[name] == 1 and isinstance(value, ast.Lambda):
                    self._functions[name] = value
                elif self._bindings[name] == 1 and (term := _term(value, self._terms)):
                    self._terms[name] = term
            case ast.Assign(_, value) | ast.AugAssign(_, _, value):
                self._check_expression(value)
            case ast.Expr(value):
                self._check_expression(value, results=set(result_parts(value)))

    def _check_expression(self, root: ast.expr, results: Container[ast.AST] = ()) -> None:
        """`results` are the calls whose values a statement would run."""
        evaluated: list[tuple[ast.AST, _Terms]] = [(root, self._terms)]
        for node, terms in evaluated:
            evaluated += _evaluated_parts(node, terms)
        for node, terms in reversed(evaluated):
            if test := _tested_part(node):
                self._check_truth(test, terms)
            match node:
                case ast.Call(ast.Name("bool"), [test]) if not self._bindings["bool"]:
                    self._check_truth(test, terms)
                case ast.Call() if node in results and self._hands_back_write(node, terms):
                    raise refuse(*FOREIGN_WRITE, node.lineno)
                case ast.Compare(_, [ast.In() | ast.NotIn()], [values]) if _term(values, terms):
                    hint = "Call .run() first, or use .contains(...)."  # the driver's own error has the same exit code
                    raise ScriptStopped(ToolFailed("`in` cannot search a ReQL term.", hint), node.lineno)
            operation, operands = python_operation(node)
            for operand in operands[:2] if operation == "is" else operands:
                term = None if operation in ("type", "hasattr") else _term(operand, terms)
                is_in_place = term is _PARAMETER or not isinstance(operand, ast.Name)
                if term and is_in_place and term.method not in (*_EXEMPT, *WRITE_METHODS):
                    raise refuse_operation(operation, operand.lineno)

    def _check_truth(self, test: ast.expr, terms: _Terms) -> None:
        if (term := _term(test, terms)) and term.method not in _EXEMPT and test not in tests_for_none(self._module):
            raise refuse(*NO_TRUTH_VALUE, test.lineno)

    def _hands_back_write(self, call: ast.Call, terms: _Terms) -> bool:
        is_global = is_load(call.func) and call.func.id not in terms  # and not the variable of a comprehension
        function = self._functions.get(called_name(call)) if is_global else call.func
        argument = _returned_argument(function, call)
        if argument is None or not (term := _term(argument, terms)) or not term.writes:
            return False
        return not is_load(argument) or not any(  # an earlier use may have given it a role that the call skips
            is_load(node) and node.id == argument.id and end_of(node) < end_of(argument)
            for node in ast.walk(self._module)
        )


def _bindings(module: ast.Module) -> Iterator[str]:
    """Yields a global name for each place that may bind it, and `*` for one that may bind any."""
    pending: list[tuple[ast.AST, bool]] = [(module, True)]
    while pending:
        node, is_global = pending.pop()
        match node:
            case ast.Constant() | ast.ImportFrom("rethinkdb", [ast.alias("r", None)]):
                continue
            case ast.Name("exec" | "globals" | "locals" | "vars"):
                yield "*"
            case ast.Global(names):
                yield from names
            case ast.Name(name, ast.Store() | ast.Del()) | ast.MatchMapping(rest=str(name)) if is_global:
                yield name
            case ast.alias(name, alias) if is_global:
                yield alias or name.partition(".")[0]
            case _ if is_global and isinstance(bound := getattr(node, "name", None), str):
                yield bound
        parts = [node.iter, *node.ifs] if isinstance(node, ast.comprehension) else ast.iter_child_nodes(node)
        pending += ((part, is_global and not isinstance(node, SCOPES)) for part in parts)


def _may_jump(node: ast.AST) -> bool:
    """Whether a statement has a `break` or `continue` for a loop around it."""
    parts = node.orelse if isinstance(node, ast.For | ast.While) else ast.iter_child_nodes(node)
    return isinstance(node, ast.Break | ast.Continue) or (not isinstance(node, ast.expr) and any(map(_may_jump, parts)))


def _is_nonempty(values: ast.expr) -> bool:
    match values:
        case ast.List(items) | ast.Tuple(items) | ast.Set(items):
            return any(not isinstance(item, ast.Starred) for item in items)
        case ast.Dict(keys):
            return any(keys)
    return isinstance(values, ast.Constant) and bool(values.value)


def _term(node: ast.expr, terms: _Terms) -> _Term | None:
    match node:
        case ast.Compare(ast.Constant(), [operator], [right]) if isinstance(operator, _ORDERINGS):
            return _term(right, terms) and _Term()
    term = None
    for part in reversed(list(chain(node))):
        match part:
            case ast.Name(name):
                term = terms.get(name)
            case _ if term is None:
                return None
            case ast.Call(ast.Attribute(_, method)) if method in (top_level.__all__ if term is _R else _METHODS):
                term = _Term(method, term.writes or method in WRITE_METHODS)
            case ast.Attribute(_, "row") if term is _R:
                term = _Term()
            case ast.Subscript() | ast.BinOp() | ast.UnaryOp(ast.Invert()):
                term = _Term(writes=term.writes)
            case ast.Compare(_, [operator]) if isinstance(operator, _ORDERINGS):
                term = _Term(writes=term.writes)
            case _:
                return None
    return term


def _evaluated_parts(node: ast.AST, terms: _Terms) -> Iterator[tuple[ast.AST, _Terms]]:
    """Yields the parts of an expression that Python evaluates whatever their values are."""
    match node:
        case ast.BoolOp(_, [first, *_]) | ast.IfExp(first):
            yield first, terms
        case ast.Compare(left, _, [right, *_]):
            yield from ((left, terms), (right, terms))
        case ast.ListComp(element, [loop]) if _is_nonempty(loop.iter):
            hidden = dict.fromkeys(name.id for name in ast.walk(loop.target) if isinstance(name, ast.Name))
            yield ast.IfExp(loop.ifs[0], element, element) if loop.ifs else element, {**terms, **hidden}
        case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
            yield node.generators[0].iter, terms
        case ast.expr() | ast.keyword() if not isinstance(node, ast.Lambda):
            for part in ast.iter_child_nodes(node):
                if isinstance(part, ast.Lambda) and isinstance(node, ast.Call) and _term(node, terms):
                    hidden = dict.fromkeys(one.arg for one in ast.walk(part.args) if isinstance(one, ast.arg))
                    parameters = dict.fromkeys((one.arg for one in part.args.args), _PARAMETER)
                    yield part.body, {**terms, **hidden, **parameters}  # the driver calls it at once
                elif not isinstance(part, ast.Constant | ast.expr_context):
                    yield part, terms


def _tested_part(node: ast.AST) -> ast.expr | None:
    """Returns an operand that, if it is a term, makes Python request the truth value of a term."""
    match node:
        case ast.BoolOp(_, [test, *_]) | ast.IfExp(test) | ast.UnaryOp(ast.Not(), test):
            return test
        case ast.Compare(test, [ast.In() | ast.NotIn()], [ast.List([first, *_]) | ast.Tuple([first, *_])]):
            return test if isinstance(first, ast.Constant) else None
        case ast.Compare(ast.Constant(), [operator, _, *_], [test, *_]) if isinstance(operator, _ORDERINGS):
            return test
    return None


def _returned_argument(function: ast.AST | None, call: ast.Call) -> ast.expr | None:
    """Returns the argument that a function returns, if it does nothing else but print."""
    match function:
        case ast.Lambda(parameters, ast.Name(name)):
            pass
        case ast.FunctionDef(own, parameters, [*before, ast.Return(ast.Name(name))]) if own not in CONTAINER_METHODS:
            if not all(map(_only_prints, before)):
                return None
        case _:
            return None
    if any(isinstance(argument, ast.Starred) for argument in call.args):
        return None
    arguments = dict(zip((one.arg for one in (*parameters.posonlyargs, *parameters.args)), call.args, strict=False))
    return next((keyword.value for keyword in call.keywords if keyword.arg == name), arguments.get(name))


def _only_prints(statement: ast.stmt) -> bool:
    calls = {called_name(node) for node in ast.walk(statement) if isinstance(node, ast.Call | ast.NamedExpr)}
    return isinstance(statement, ast.Expr) and calls <= {"print", "str", "repr", "format"}
