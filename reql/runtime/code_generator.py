"""Generates Python source for a row function: names, nested blocks and fallbacks to closures (see `row_code`).

A term without its own emitter is compiled to a call of its body or its closure, so any function can be generated and
emitters are only optimizations. Evaluation order does not matter, since a row that fails is reevaluated by the
closures.
"""

from collections.abc import Callable, Iterator, Set
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError, ReqlNonExistenceError
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node, Parameter
from rewinddb.reql.syntax.registry import NEVER, has_trait
from rewinddb.reql.syntax.traits import (
    ADMINISTERS,
    CHEAP,
    PROPAGATES_ROWS,
    RETURNS_NON_DATUM,
    RETURNS_ROWS,
    RUNS_ONCE,
    TAKES_OBJECT,
    WRITES_ROWS,
)

MAX_NODES: Final = 300  # per function; further nodes fall back to closures
MAX_DEPTH: Final = 24  # maximum term nesting
MAX_BLOCKS: Final = 9  # maximum block nesting


class Bailout(Exception):
    """Raised by generated code to make a row fall back to the closures."""


class MissingValue(LookupError):
    """A non-existence error in generated code, which `default` handles."""


class CannotGenerate(Exception):
    """No code can be generated for this term. An enclosing term may still fall back to its closure."""


class Expression(NamedTuple):
    """A generated Python expression.

    Attributes:
        kind: Its static type: "bool", "number", "string", "array", "object" (not a pseudo-type), "time", or "" if
            unknown.
        is_name: It may be evaluated repeatedly; otherwise only once.
    """

    code: str
    kind: str = ""
    is_name: bool = False


Emitter = Callable[["CodeGenerator", Node], Expression]
EMITTERS: Final[dict[int, Emitter]] = {}
"""Emitters by term."""


STREAM_EMITTERS: Final[dict[int, Emitter]] = {}
"""Emitters for stream-valued terms. They produce a list, for streams that the function itself consumes."""


CONDITION_EMITTERS: Final[dict[int, Callable[[CodeGenerator, Node], str]]] = {}
"""Emitters for terms used as conditions, where only the truth value matters."""


def emitter(*terms: Term, streams: bool = False) -> Callable[[Emitter], Emitter]:
    """Registers an emitter for the terms; with `streams`, also for where their value is a stream."""

    def declare(emit: Emitter) -> Emitter:
        for term in terms:
            EMITTERS[int(term)] = emit
            if streams:
                STREAM_EMITTERS[int(term)] = emit
        return emit

    return declare


def bail_out() -> Any:
    raise Bailout


FAILED: Final = object()
"""Marks a hoisted expression that failed. It affects only the rows that use it."""


def _evaluate_hoisted(env: Env, run: Callable[[Any], Any]) -> Any:
    try:
        return RUNTIME_GLOBALS["datum_of"](env, run(env))
    except ReqlError:
        return FAILED


RUNTIME_GLOBALS: Final[dict[str, Any]] = {
    "__builtins__": {},
    "NON_EXISTENCE": (LookupError, ReqlNonExistenceError),
    "MissingValue": MissingValue,
    "BAILOUTS": (Bailout, ReqlError),
    "MAX_INT": d.MAX_INT,
    "NUMBERS": frozenset((int, float)),
    "COMPARABLE": frozenset((int, float, str)),
    "FAILED": FAILED,
    "DATUM_TYPES": frozenset({type(None), bool, int, float, str, list, dict}),
    "PTYPE": d.PTYPE_KEY,
    "TIME": d.TIME,
    "Bailout": Bailout,
    "evaluate_hoisted": _evaluate_hoisted,
    "bool": bool,
    "compare": order.compare,
    "dict": dict,
    "equal": order.equal,
    "float": float,
    "int": int,
    "len": len,
    "list": list,
    "null": None,
    "number": d.number,
    "str": str,
    "bail_out": bail_out,
    "zip": zip,
}

_TYPE_GUARDS: Final = {
    "number": "{0}.__class__ not in NUMBERS",
    "string": "{0}.__class__ is not str",
    "array": "{0}.__class__ is not list",
    "object": "{0}.__class__ is not dict or PTYPE in {0}",
    "time": "{0}.__class__ is not dict or {0}.get(PTYPE) != TIME",
}
_KINDS: Final[dict[type, str]] = {str: "string", int: "number", float: "number", bool: "bool", list: "array"}


def _is_cheap(node: Node) -> bool:
    """Whether the term and all its subterms are cheap to evaluate."""
    is_short = (
        has_trait(node.term, CHEAP) or node.constant is not MISSING or node.raw.__class__ is Parameter or node.slot >= 0
    )
    return is_short and all(map(_is_cheap, (*node.arguments, *node.optargs.values())))


def _uses_variables(node: Node, slots: Set[int]) -> bool:
    """Whether any of these variables is in the term."""
    return node.slot in slots or any(_uses_variables(part, slots) for part in (*node.arguments, *node.optargs.values()))


def returns_stream(node: Node) -> bool:
    """Whether the value is statically known to be a table or a stream."""
    if has_trait(node.term, RETURNS_ROWS) or node.term == Term.ARGS:
        return True
    if node.term == Term.BRACKET:
        return node.arguments[1].constant.__class__ is str and returns_stream(node.arguments[0])
    if node.term == Term.FUNCALL and node.arguments[0].term == Term.FUNC:
        return returns_stream(node.arguments[0].arguments[0])
    if node.term in (Term.BRANCH, Term.DEFAULT):
        return any(map(returns_stream, node.arguments))
    if node.term in (Term.MAP, Term.UNION):  # of several sequences, one of which may be a stream
        return any(returns_stream(argument) for argument in node.arguments if argument.term != Term.FUNC)
    return has_trait(node.term, PROPAGATES_ROWS) and bool(node.arguments) and returns_stream(node.arguments[0])


def is_literal(node: Node) -> bool:
    """Whether the node is `r.literal(value)`, which replaces a field instead of merging into it."""
    return node.term == Term.LITERAL and len(node.arguments) == 1 and node.arguments[0].term != Term.ARGS


def _must_run_once(node: Node) -> bool:
    """Whether the tree has a term that must not be reevaluated on fallback, or a misplaced `r.literal`."""
    if has_trait(node.term, RUNS_ONCE | WRITES_ROWS | ADMINISTERS):
        return True
    parts: list[Node] = [*node.arguments, *node.optargs.values()]
    if node.term == Term.MERGE:
        for layer in node.arguments[1:]:
            layer_body = layer.arguments[0] if layer.term == Term.FUNC else layer
            if layer_body.term == Term.MAKE_OBJ:
                parts.remove(layer)
                parts += [part.arguments[0] if is_literal(part) else part for part in layer_body.optargs.values()]
    return any(map(_must_run_once, parts))


def is_function(node: Node, arity: int = 1) -> bool:
    return node.term == Term.FUNC and len(node.slots) == arity


class CodeGenerator:
    """Accumulates the generated code of one function.

    Attributes:
        needs_yields: The code has loops or calls of unbounded cost, so the caller must yield between rows.
        columns: Maps per-row variables to expressions that compute their values for all rows before the loop.
    """

    def __init__(self, level: int, row_slot: int = -1) -> None:
        self.columns: dict[str, str] = {}
        self.row_slot = row_slot  # the row's slot, for a function of one argument
        self.lines: list[str] = []
        self.prologue: list[str] = []
        self.names: dict[str, Any] = {}
        self.needs_yields = False
        self.loops = 0  # current loop nesting depth
        self._level = level
        self._blocks = 0
        self._depth = 0
        self._nodes = 0
        self._count = 0
        self._variables: dict[int, Expression] = {}
        self._hoisted: dict[str, str] = {}  # expressions of the prologue, and their names

    # -- lines and names

    def emit(self, line: str) -> None:
        self.lines.append("    " * self._level + line)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Emits an indented block under `head`."""
        if self._blocks == MAX_BLOCKS:
            raise CannotGenerate
        self.emit(head)
        self._level += 1
        self._blocks += 1
        try:
            yield
        finally:
            self._level -= 1
            self._blocks -= 1

    def name(self) -> str:
        self._count += 1
        return f"v{self._count}"

    def assign(self, value: Expression) -> Expression:
        """Assigns the value to a variable, so that it can be used more than once."""
        if value.is_name:
            return value
        name = self.name()
        self.emit(f"{name} = {value.code}")
        return Expression(name, value.kind, is_name=True)

    def bind(self, obj: Any) -> str:
        """Binds a Python object to a name in the generated code."""
        self._count += 1
        name = f"k{self._count}"
        self.names[name] = obj
        return name

    @property
    def is_unconditional(self) -> bool:
        """Whether code emitted here runs unconditionally for every row."""
        return self._blocks == 0

    def hoist(self, expression: str) -> str:
        """Hoists an expression into the prologue, which runs once per chunk, and returns its name."""
        name = self._hoisted.get(expression)
        if name is None:
            name = self._hoisted[expression] = f"c{len(self._hoisted)}"
            self.prologue.append(f"{name} = {expression}")
        return name

    def is_loop_invariant(self, node: Node) -> bool:
        """Whether the value is the same for all rows of a chunk."""
        return node.determinism != NEVER and not _uses_variables(node, self._variables.keys())

    def depends_only_on_row(self, node: Node) -> bool:
        """Whether the value depends on the row alone, so that it can be computed for all rows before the loop."""
        others = self._variables.keys() - {self.row_slot}
        return self.row_slot >= 0 and node.determinism != NEVER and not _uses_variables(node, others)

    def hoist_term(self, node: Node) -> Expression:
        """Hoists a loop-invariant term and returns its value."""
        self.needs_yields |= not _is_cheap(node)
        name = self.hoist(f"evaluate_hoisted(env, {self.bind(node.run)})")
        self.emit(f"if {name} is FAILED: raise Bailout")
        return Expression(name, "array" if node.term == Term.MAKE_ARRAY else "", is_name=True)

    # -- types

    def guard(self, value: Expression, kind: str) -> Expression:
        """Emits a type guard if needed, and returns the value with that type."""
        if value.kind == kind:
            return value
        if value.kind and (value.kind, kind) != ("time", "object"):
            raise CannotGenerate  # it would fail for every row
        value = self.assign(value)
        self.emit(f"if {_TYPE_GUARDS[kind].format(value.code)}: raise Bailout")
        return Expression(value.code, kind, is_name=True)

    def truth(self, value: Expression) -> str:
        """Returns an expression for the value's truth: everything but null and false is true."""
        if value.kind == "bool":
            return value.code
        if value.kind:
            return "True" if value.is_name else f"({value.code}, True)[1]"
        value = self.assign(value)
        return f"({value.code} is not None and {value.code} is not False)"

    @contextmanager
    def capture_block(self) -> Iterator[list[str]]:
        """Collects the lines of a nested block separately, for the caller to place."""
        outer_lines = self.lines
        lines = self.lines = []
        self._level += 1
        self._blocks += 1
        try:
            if self._blocks > MAX_BLOCKS:
                raise CannotGenerate
            yield lines
        finally:
            self.lines = outer_lines
            self._level -= 1
            self._blocks -= 1

    # -- variables

    def declare(self, slot: int) -> str:
        """Names the variable of the function."""
        name = self.name()
        self._variables[slot] = Expression(name, "", is_name=True)
        return name

    def root(self, body: Node, is_condition: bool = False, streams: bool = False) -> Expression:
        """Emits the function body, or only its truth value if `is_condition`. `streams` allows a stream result."""
        if _must_run_once(body):
            raise CannotGenerate
        for slot, value in self._variables.items():
            if _uses_as_object(body, slot):
                self._variables[slot] = self.guard(value, "object")
        if is_condition and body.term in CONDITION_EMITTERS:
            return self.assign(Expression(self.condition(body), "bool"))
        if streams and returns_stream(body):
            return self.sequence(body)
        return self.assign(self.write(body, is_root=True))

    # -- terms

    def condition(self, node: Node) -> str:
        """Returns an expression for a term's truth value, which may be cheaper than its value."""
        emit_condition = CONDITION_EMITTERS.get(node.term)
        if emit_condition is not None:
            mark, level = len(self.lines), self._level
            try:
                return emit_condition(self, node)
            except CannotGenerate:
                del self.lines[mark:]
                self._level = level
        return self.truth(self.write(node))

    def write(self, node: Node, is_root: bool = False) -> Expression:
        """Emits a term and returns its value."""
        self._nodes += 1
        if node.constant is not MISSING:
            return self._constant(node.constant)
        if node.raw.__class__ is Parameter:
            return Expression(self.hoist(f"params[{int(node.raw[1])}]"), "", is_name=True)
        if node.slot >= 0:
            return self._variables.get(node.slot) or Expression(self.hoist(f"slots[{node.slot}]"), "", is_name=True)
        if returns_stream(node):
            raise CannotGenerate
        if not has_trait(node.term, RETURNS_NON_DATUM) and self.is_loop_invariant(node):
            return self.hoist_term(node)
        value = self._try_emitters(node, EMITTERS.get(node.term), EMITTERS[0])
        if value is not None:
            return value
        if is_root:
            raise CannotGenerate
        return self._call_closure(node)

    def _try_emitters(self, node: Node, *emitters: Emitter | None) -> Expression | None:
        """Emits the term with the first emitter that supports it; None if none does."""
        mark, level = len(self.lines), self._level
        self._depth += 1
        try:
            for emit in emitters:
                if emit is not None and self._depth <= MAX_DEPTH and self._nodes <= MAX_NODES:
                    try:
                        return emit(self, node)
                    except CannotGenerate:
                        del self.lines[mark:]
                        self._level = level
        finally:
            self._depth -= 1
        return None

    def sequence(self, node: Node) -> Expression:
        """Emits an array, or a stream that the function creates, as a named list."""
        if not returns_stream(node):
            return self.assign(self.guard(self.write(node), "array"))
        self._nodes += 1
        items = self._try_emitters(node, STREAM_EMITTERS.get(node.term))
        if items is None:
            raise CannotGenerate
        return self.assign(self.guard(items, "array"))

    def _constant(self, value: Any) -> Expression:
        if value.__class__ in (int, float):
            return Expression(f"({value!r})", "number", is_name=True)
        if value is None:
            return Expression("null", "", is_name=True)  # a literal None would trigger SyntaxWarnings
        if value.__class__ in (str, bool):
            return Expression(repr(value), _KINDS.get(value.__class__, ""), is_name=True)
        kind = "array" if value.__class__ is list else ""
        if value.__class__ is dict:
            kind = "object" if d.PTYPE_KEY not in value else "time" if value[d.PTYPE_KEY] == d.TIME else ""
        return Expression(self.bind(value), kind, is_name=True)

    def store_variables(self) -> None:
        """Stores all variables in the slots that closures read."""
        self.needs_yields = True
        for slot, value in self._variables.items():
            self.emit(f"slots[{slot}] = {value.code}")

    def _call_closure(self, node: Node) -> Expression:
        """Emits a call of the term's closure."""
        self.store_variables()
        return self.datum(f"{self.bind(node.run)}(env)")

    def datum(self, expression: str) -> Expression:
        """Emits an expression and converts its value, which may be a single selection, to a datum."""
        name = self.name()
        self.emit(f"{name} = {expression}")
        self.emit(f"if {name}.__class__ not in DATUM_TYPES: {name} = datum_of(env, {name})")
        return Expression(name, "", is_name=True)

    # -- nested functions

    def call(self, function: Node, *values: Expression) -> Expression:
        """Inlines a call of the function with these arguments."""
        with self.variables(function, *values):
            return self.write(function.arguments[0])

    @contextmanager
    def variables(self, function: Node, *values: Expression) -> Iterator[None]:
        """Binds a function's variables to these values for the enclosed code."""
        if len(function.slots) != len(values):
            raise CannotGenerate  # the closures report it
        body = function.arguments[0]
        for slot, value in zip(function.slots, values, strict=True):
            self._variables[slot] = self.guard(value, "object") if _uses_as_object(body, slot) else self.assign(value)
        try:
            yield
        finally:
            for slot in function.slots:
                self._variables.pop(slot, None)

    @contextmanager
    def loop(self, items: Expression) -> Iterator[Expression]:
        """Emits a loop over an array. It yields to the scheduler periodically, and more often if nested."""
        self.needs_yields = True
        name = self.name()
        iterable = "yielding_rows(env, {0})" if self.loops else "({0} if len({0}) < 33 else yielding_rows(env, {0}))"
        with self.block(f"for {name} in {iterable.format(items.code)}:"):
            self.loops += 1
            try:
                yield Expression(name, "", is_name=True)
            finally:
                self.loops -= 1


def _uses_as_object(node: Node, slot: int) -> bool:
    """Whether a function's body unconditionally uses a variable as an object."""
    if node.term in (Term.DEFAULT, Term.FUNC):
        return False
    arguments = node.arguments
    if has_trait(node.term, TAKES_OBJECT) and arguments and arguments[0].slot == slot:
        return len(arguments) > 1 and (node.term != Term.BRACKET or arguments[1].constant.__class__ is str)
    if node.term in (Term.BRANCH, Term.AND, Term.OR):
        arguments = arguments[:1]
    return any(_uses_as_object(argument, slot) for argument in (*arguments, *node.optargs.values()))
