"""Compiled term nodes, the server's extensions to raw term trees, and helpers that set error paths."""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import THE_TERM, Frame, Path, ReqlError
from rewinddb.reql.syntax.ids import Term

Run = Callable[[Any], Any]
MISSING: Final = object()


class Parameter(list[int]):
    """Stands in a raw tree for the n-th literal that was lifted out of it (see `shapes`): [0, n]."""

    __slots__ = ()


class Consumer(NamedTuple):
    """A term that is chained to another, without that first argument."""

    term: int
    arguments: list[Node]
    has_optargs: bool


class Node:
    """A compiled term.

    Attributes:
        constant: The value of a literal, else MISSING.
        producer: For a term that passes another's value through, returns that node (see `producer_path`).
        slot: For a variable, its slot.
        slots: For a function, the slots of its variables.
        plan: For a term on objects, how it evaluates its other arguments. For a tested `get`, its `run`.
        code: For a function body, the code that `row_code` generates after enough rows.
        condition: For the body of a predicate, its `FunctionCondition`, once that is needed.
        fields: For the body of a function of one row, its `fields_read`, once that is needed; else MISSING.
        consumers: For a sort or a `get`, and the terms chained to it, the list of those terms, in order.
        run_inline: For a write, a non-blocking `run`. It returns None, with no effect, if the general path is needed
            (see `single_row_write`).
    """

    __slots__ = (
        "arguments",
        "code",
        "condition",
        "constant",
        "consumers",
        "determinism",
        "fields",
        "is_not_generatable",
        "optargs",
        "path",
        "plan",
        "producer",
        "raw",
        "rows_seen",
        "run",
        "run_inline",
        "slot",
        "slots",
        "term",
    )  # fmt: skip

    def __init__(
        self,
        run: Run,
        term: int,
        path: Path,
        raw: Any,
        determinism: int = 0,
        constant: Any = MISSING,
        arguments: list[Node] | None = None,
        optargs: dict[str, Node] | None = None,
    ) -> None:
        self.run = run
        self.term = term
        self.path = path
        self.raw = raw
        self.determinism = determinism
        self.constant = constant
        self.arguments = arguments or _NO_ARGUMENTS
        self.optargs = optargs or _NO_OPTARGS
        self.slot = -1
        self.slots: tuple[int, ...] = ()
        self.plan: Any = None
        self.rows_seen = 0
        self.code: Any = None
        self.condition: Any = None
        self.fields: Any = MISSING
        self.consumers: list[Consumer] | None = None
        self.is_not_generatable = False
        self.run_inline: Run | None = None
        self.producer: Callable[[Any], Node | None] | None = None


_NO_ARGUMENTS: Final[list[Node]] = []  # shared by most terms, and never changed
_NO_OPTARGS: Final[dict[str, Node]] = {}


class Captures(NamedTuple):
    """The outer variables that a function captures, with their slots (var_scope_t).

    Attributes:
        implicit_depth: The number of enclosing functions that bind `r.row`.
        implicit_slot: The slot of `r.row`, or -1 if it is not used.
    """

    variables: dict[int, int]
    implicit_depth: int
    implicit_slot: int


NOTHING_CAPTURED: Final = Captures({}, 0, -1)


class RawWithPath:
    """A raw tree that keeps its own path inside a tree made by the server."""

    __slots__ = ("path", "raw")

    def __init__(self, path: Path, raw: Any) -> None:
        self.path = path
        self.raw = raw


def constant_node(value: Any, path: Path, raw: Any, determinism: int = 0) -> Node:
    """`determinism` is that of the expression that produced the value, if it was evaluated."""
    return Node(lambda env: value, Term.DATUM, path, raw, determinism, constant=value)


def combined_determinism(nodes: Iterable[Node]) -> int:
    """Returns the determinism of a term that depends on all of these nodes."""
    determinism = 0
    for node in nodes:
        determinism |= node.determinism
    return determinism


def producer_path(env: Any, node: Node) -> Path:
    """Returns the path of the term that produced `node`'s last value, which RethinkDB blames for a type error.

    A branch passes on the chosen value, and an aggregation has the path of its sequence (val_t's backtrace).
    """
    while node.producer is not None:
        producer = node.producer(env)
        if producer is None:
            break
        node = producer
    return node.path


def convert_value(convert: Callable[[Any, Any], Any], env: Any, value: Any, node: Node, path: Path) -> Any:
    """Calls convert(env, value). Read errors are blamed on the term at `path`, others on the value's producer."""
    try:
        return convert(env, value)
    except ReqlError as error:
        if error.path is None:
            error.path = path if error.at == THE_TERM else producer_path(env, node)
        raise


def convert_argument(convert: Callable[[Any, Any], Any], env: Any, value: Any, at: Frame) -> Any:
    """Calls convert(env, value), blaming argument or optarg `at` of the running term for an error."""
    try:
        return convert(env, value)
    except ReqlError as error:
        if error.at != THE_TERM:
            error.at = at
        raise


def convert_at_path(convert: Callable[[Any, Any], Any], env: Any, value: Any, path: Path | None) -> Any:
    """convert(env, value), blaming the term at `path` for an error."""
    try:
        return convert(env, value)
    except ReqlError as error:
        if error.path is None:
            error.path = path
        raise
