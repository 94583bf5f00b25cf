"""Generates Python source for a row function: names, nested blocks and fallbacks to closures (see `rowcode`).

A term without its own emitter is compiled to a call of its body or its closure, so any function can be generated and
emitters are only optimizations. Evaluation order does not matter, since a row that fails is reevaluated by the
closures.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Set
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from rewinddb.model import datum as d
from rewinddb.model import order
from rewinddb.model.errors import ReqlError, ReqlNonExistenceError
from rewinddb.proxy.reql.env import Env
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import MISSING, Node, Parameter
from rewinddb.proxy.reql.registry import NEVER, has
from rewinddb.proxy.reql.traits import (
    ADMINISTERS,
    CHEAP,
    GIVES_NO_DATUM,
    GIVES_ROWS,
    HANDS_ROWS_ON,
    RUNS_ONCE,
    TAKES_OBJECT,
    WRITES_ROWS,
)

MAX_NODES: Final = 300  # per function; further nodes fall back to closures
MAX_DEPTH: Final = 24  # maximum term nesting
MAX_BLOCKS: Final = 9  # maximum block nesting


class Unlikely(Exception):
    """Raised by generated code to make a row fall back to the closures."""


class Absent(LookupError):
    """A non-existence error in generated code, which `default` handles."""


class NoCode(Exception):
    """No code can be generated for this term. An enclosing term may still fall back to its closure."""


class Value(NamedTuple):
    """A generated Python expression.

    Attributes:
        kind: Its static type: "bool", "number", "string", "array", "object" (not a pseudo-type), "time", or "" if
            unknown.
        is_name: It may be evaluated repeatedly; otherwise only once.
    """

    code: str
    kind: str = ""
    is_name: bool = False


Write = Callable[["Writer", Node], Value]
WRITERS: Final[dict[int, Write]] = {}
"""Emitters by term."""


STREAMS: Final[dict[int, Write]] = {}
"""Emitters for stream-valued terms. They produce a list, for streams that the function itself consumes."""


CONDITIONS: Final[dict[int, Callable[[Writer, Node], str]]] = {}
"""Emitters for terms used as conditions, where only the truth value matters."""


def writes(*terms: Term, streams: bool = False) -> Callable[[Write], Write]:
    """Registers an emitter for the terms; with `streams`, also for where their value is a stream."""

    def declare(write: Write) -> Write:
        for term in terms:
            WRITERS[int(term)] = write
            if streams:
                STREAMS[int(term)] = write
        return write

    return declare


def unlikely() -> Any:
    raise Unlikely


FAILED: Final = object()
"""Marks a hoisted expression that failed. It affects only the rows that use it."""


def _beforehand(env: Env, run: Callable[[Any], Any]) -> Any:
    try:
        return NAMES["datum_of"](env, run(env))
    except ReqlError:
        return FAILED


NAMES: Final[dict[str, Any]] = {
    "__builtins__": {},
    "ABSENT": (LookupError, ReqlNonExistenceError),
    "Absent": Absent,
    "GIVEN_UP": (Unlikely, ReqlError),
    "MAX_INT": d.MAX_INT,
    "NUMBERS": frozenset((int, float)),
    "COMPARABLE": frozenset((int, float, str)),
    "FAILED": FAILED,
    "PLAIN": frozenset({type(None), bool, int, float, str, list, dict}),
    "PTYPE": d.PTYPE_KEY,
    "TIME": d.TIME,
    "Unlikely": Unlikely,
    "beforehand": _beforehand,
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
    "unlikely": unlikely,
    "zip": zip,
}

_CHECKS: Final = {
    "number": "{0}.__class__ not in NUMBERS",
    "string": "{0}.__class__ is not str",
    "array": "{0}.__class__ is not list",
    "object": "{0}.__class__ is not dict or PTYPE in {0}",
    "time": "{0}.__class__ is not dict or {0}.get(PTYPE) != TIME",
}
_KINDS: Final[dict[type, str]] = {str: "string", int: "number", float: "number", bool: "bool", list: "array"}


def _is_short(node: Node) -> bool:
    """Whether the term and all its subterms are cheap to evaluate."""
    is_short = (
        has(node.term, CHEAP) or node.constant is not MISSING or node.raw.__class__ is Parameter or node.slot >= 0
    )
    return is_short and all(map(_is_short, (*node.arguments, *node.optargs.values())))


def _uses(node: Node, slots: Set[int]) -> bool:
    """Whether any of these variables is in the term."""
    return node.slot in slots or any(_uses(part, slots) for part in (*node.arguments, *node.optargs.values()))


def gives_rows(node: Node) -> bool:
    """Whether the value is statically known to be a table or a stream."""
    if has(node.term, GIVES_ROWS) or node.term == Term.ARGS:
        return True
    if node.term == Term.BRACKET:
        return node.arguments[1].constant.__class__ is str and gives_rows(node.arguments[0])
    if node.term == Term.FUNCALL and node.arguments[0].term == Term.FUNC:
        return gives_rows(node.arguments[0].arguments[0])
    if node.term in (Term.BRANCH, Term.DEFAULT):
        return any(map(gives_rows, node.arguments))
    if node.term in (Term.MAP, Term.UNION):  # of several sequences, one of which may be a stream
        return any(gives_rows(argument) for argument in node.arguments if argument.term != Term.FUNC)
    return has(node.term, HANDS_ROWS_ON) and bool(node.arguments) and gives_rows(node.arguments[0])


def is_literal(node: Node) -> bool:
    """Whether the node is `r.literal(value)`, which replaces a field instead of merging into it."""
    return node.term == Term.LITERAL and len(node.arguments) == 1 and node.arguments[0].term != Term.ARGS


def _runs_once(node: Node) -> bool:
    """Whether the tree has a term that must not be reevaluated on fallback, or a misplaced `r.literal`."""
    if has(node.term, RUNS_ONCE | WRITES_ROWS | ADMINISTERS):
        return True
    parts: list[Node] = [*node.arguments, *node.optargs.values()]
    if node.term == Term.MERGE:
        for layer in node.arguments[1:]:
            made = layer.arguments[0] if layer.term == Term.FUNC else layer
            if made.term == Term.MAKE_OBJ:
                parts.remove(layer)
                parts += [part.arguments[0] if is_literal(part) else part for part in made.optargs.values()]
    return any(map(_runs_once, parts))


def is_function(node: Node, arity: int = 1) -> bool:
    return node.term == Term.FUNC and len(node.slots) == arity


class Writer:
    """Accumulates the generated code of one function.

    Attributes:
        takes_turns: The code has loops or calls of unbounded cost, so the caller must yield between rows.
        columns: Maps per-row variables to expressions that compute their values for all rows before the loop.
    """

    def __init__(self, level: int, row_slot: int = -1) -> None:
        self.columns: dict[str, str] = {}
        self.row_slot = row_slot  # the row's slot, for a function of one argument
        self.lines: list[str] = []
        self.prologue: list[str] = []
        self.names: dict[str, Any] = {}
        self.takes_turns = False
        self.loops = 0  # current loop nesting depth
        self._level = level
        self._blocks = 0
        self._depth = 0
        self._nodes = 0
        self._count = 0
        self._variables: dict[int, Value] = {}
        self._outer: dict[str, str] = {}  # expressions of the prologue, and their names

    # -- lines and names

    def emit(self, line: str) -> None:
        self.lines.append("    " * self._level + line)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Emits an indented block under `head`."""
        if self._blocks == MAX_BLOCKS:
            raise NoCode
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

    def hold(self, value: Value) -> Value:
        """Assigns the value to a variable, so that it can be used more than once."""
        if value.is_name:
            return value
        name = self.name()
        self.emit(f"{name} = {value.code}")
        return Value(name, value.kind, True)

    def known(self, thing: Any) -> str:
        """Binds a Python object to a name in the generated code."""
        self._count += 1
        name = f"k{self._count}"
        self.names[name] = thing
        return name

    @property
    def is_certain(self) -> bool:
        """Whether code emitted here runs unconditionally for every row."""
        return self._blocks == 0

    def before(self, expression: str) -> str:
        """Hoists an expression into the prologue, which runs once per chunk, and returns its name."""
        name = self._outer.get(expression)
        if name is None:
            name = self._outer[expression] = f"c{len(self._outer)}"
            self.prologue.append(f"{name} = {expression}")
        return name

    def is_fixed(self, node: Node) -> bool:
        """Whether the value is the same for all rows of a chunk."""
        return node.determinism != NEVER and not _uses(node, self._variables.keys())

    def is_of_row(self, node: Node) -> bool:
        """Whether the value depends on the row alone, so that it can be computed for all rows before the loop."""
        others = self._variables.keys() - {self.row_slot}
        return self.row_slot >= 0 and node.determinism != NEVER and not _uses(node, others)

    def fixed(self, node: Node) -> Value:
        """Hoists a loop-invariant term and returns its value."""
        self.takes_turns |= not _is_short(node)
        name = self.before(f"beforehand(env, {self.known(node.run)})")
        self.emit(f"if {name} is FAILED: raise Unlikely")
        return Value(name, "array" if node.term == Term.MAKE_ARRAY else "", True)

    # -- types

    def need(self, value: Value, kind: str) -> Value:
        """Emits a type guard if needed, and returns the value with that type."""
        if value.kind == kind:
            return value
        if value.kind and (value.kind, kind) != ("time", "object"):
            raise NoCode  # it would fail for every row
        value = self.hold(value)
        self.emit(f"if {_CHECKS[kind].format(value.code)}: raise Unlikely")
        return Value(value.code, kind, True)

    def truth(self, value: Value) -> str:
        """Returns an expression for the value's truth: everything but null and false is true."""
        if value.kind == "bool":
            return value.code
        if value.kind:
            return "True" if value.is_name else f"({value.code}, True)[1]"
        value = self.hold(value)
        return f"({value.code} is not None and {value.code} is not False)"

    @contextmanager
    def aside(self) -> Iterator[list[str]]:
        """Collects the lines of a nested block separately, for the caller to place."""
        kept = self.lines
        lines = self.lines = []
        self._level += 1
        self._blocks += 1
        try:
            if self._blocks > MAX_BLOCKS:
                raise NoCode
            yield lines
        finally:
            self.lines = kept
            self._level -= 1
            self._blocks -= 1

    # -- variables

    def declare(self, slot: int) -> str:
        """Names the variable of the function."""
        name = self.name()
        self._variables[slot] = Value(name, "", True)
        return name

    def root(self, body: Node, is_condition: bool = False, streams: bool = False) -> Value:
        """Emits the function body, or only its truth value if `is_condition`. `streams` allows a stream result."""
        if _runs_once(body):
            raise NoCode
        for slot, value in self._variables.items():
            if _looks_into(body, slot):
                self._variables[slot] = self.need(value, "object")
        if is_condition and body.term in CONDITIONS:
            return self.hold(Value(self.condition(body), "bool"))
        if streams and gives_rows(body):
            return self.sequence(body)
        return self.hold(self.write(body, is_root=True))

    # -- terms

    def condition(self, node: Node) -> str:
        """Returns an expression for a term's truth value, which may be cheaper than its value."""
        decide = CONDITIONS.get(node.term)
        if decide is not None:
            mark, level = len(self.lines), self._level
            try:
                return decide(self, node)
            except NoCode:
                del self.lines[mark:]
                self._level = level
        return self.truth(self.write(node))

    def write(self, node: Node, is_root: bool = False) -> Value:
        """Emits a term and returns its value."""
        self._nodes += 1
        if node.constant is not MISSING:
            return self._constant(node.constant)
        if node.raw.__class__ is Parameter:
            return Value(self.before(f"params[{int(node.raw[1])}]"), "", True)
        if node.slot >= 0:
            return self._variables.get(node.slot) or Value(self.before(f"slots[{node.slot}]"), "", True)
        if gives_rows(node):
            raise NoCode
        if not has(node.term, GIVES_NO_DATUM) and self.is_fixed(node):
            return self.fixed(node)
        value = self._written(node, WRITERS.get(node.term), WRITERS[0])
        if value is not None:
            return value
        if is_root:
            raise NoCode
        return self._ask(node)

    def _written(self, node: Node, *writers: Write | None) -> Value | None:
        """Emits the term with the first emitter that supports it; None if none does."""
        mark, level = len(self.lines), self._level
        self._depth += 1
        try:
            for write in writers:
                if write is not None and self._depth <= MAX_DEPTH and self._nodes <= MAX_NODES:
                    try:
                        return write(self, node)
                    except NoCode:
                        del self.lines[mark:]
                        self._level = level
        finally:
            self._depth -= 1
        return None

    def sequence(self, node: Node) -> Value:
        """Emits an array, or a stream that the function creates, as a named list."""
        if not gives_rows(node):
            return self.hold(self.need(self.write(node), "array"))
        self._nodes += 1
        items = self._written(node, STREAMS.get(node.term))
        if items is None:
            raise NoCode
        return self.hold(self.need(items, "array"))

    def _constant(self, value: Any) -> Value:
        if value.__class__ in (int, float):
            return Value(f"({value!r})", "number", True)
        if value is None:
            return Value("null", "", True)  # a literal None would trigger SyntaxWarnings
        if value.__class__ in (str, bool):
            return Value(repr(value), _KINDS.get(value.__class__, ""), True)
        kind = "array" if value.__class__ is list else ""
        if value.__class__ is dict:
            kind = "object" if d.PTYPE_KEY not in value else "time" if value[d.PTYPE_KEY] == d.TIME else ""
        return Value(self.known(value), kind, True)

    def show_variables(self) -> None:
        """Stores all variables in the slots that closures read."""
        self.takes_turns = True
        for slot, value in self._variables.items():
            self.emit(f"slots[{slot}] = {value.code}")

    def _ask(self, node: Node) -> Value:
        """Emits a call of the term's closure."""
        self.show_variables()
        return self.datum(f"{self.known(node.run)}(env)")

    def datum(self, expression: str) -> Value:
        """Emits an expression and converts its value, which may be a single selection, to a datum."""
        name = self.name()
        self.emit(f"{name} = {expression}")
        self.emit(f"if {name}.__class__ not in PLAIN: {name} = datum_of(env, {name})")
        return Value(name, "", True)

    # -- nested functions

    def call(self, function: Node, *values: Value) -> Value:
        """Inlines a call of the function with these arguments."""
        with self.variables(function, *values):
            return self.write(function.arguments[0])

    @contextmanager
    def variables(self, function: Node, *values: Value) -> Iterator[None]:
        """Binds a function's variables to these values for the enclosed code."""
        body = function.arguments[0]
        for slot, value in zip(function.slots, values, strict=True):
            self._variables[slot] = self.need(value, "object") if _looks_into(body, slot) else self.hold(value)
        try:
            yield
        finally:
            for slot in function.slots:
                self._variables.pop(slot, None)

    @contextmanager
    def loop(self, items: Value) -> Iterator[Value]:
        """Emits a loop over an array. It yields to the scheduler periodically, and more often if nested."""
        self.takes_turns = True
        name = self.name()
        turns = "in_turns(env, {0})" if self.loops else "({0} if len({0}) < 33 else in_turns(env, {0}))"
        with self.block(f"for {name} in {turns.format(items.code)}:"):
            self.loops += 1
            try:
                yield Value(name, "", True)
            finally:
                self.loops -= 1


def _looks_into(node: Node, slot: int) -> bool:
    """Whether a function's body unconditionally uses a variable as an object."""
    if node.term in (Term.DEFAULT, Term.FUNC):
        return False
    arguments = node.arguments
    if has(node.term, TAKES_OBJECT) and arguments and arguments[0].slot == slot:
        return len(arguments) > 1 and (node.term != Term.BRACKET or arguments[1].constant.__class__ is str)
    if node.term in (Term.BRANCH, Term.AND, Term.OR):
        arguments = arguments[:1]
    return any(_looks_into(argument, slot) for argument in (*arguments, *node.optargs.values()))
