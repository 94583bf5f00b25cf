"""The registry of terms: arity, optargs, argument converters and implementation of each.

A term is declared once, with `@term` (a function of evaluated arguments) or `@special` (a custom compile function, for
control flow and functions). Bodies call `fail*` and never build paths; the compiler adds them.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, NoReturn

from rewinddb.model.errors import Frame, ReqlNonExistenceError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.traits import FIRST

Converter = Callable[[Any, Any], Any]  # (env, value) -> converted value; raises ReqlError


def unevaluated(env: Any, run: Any) -> Any:
    """The converter for a lazy optarg: the body receives a thunk, and calls it only if it needs the value."""
    return partial(run, env)


# What a term's value may depend on besides its arguments, as a set of bits (RethinkDB's deterministic_t).
ALWAYS: Final = 0
CONSTANT_NOW: Final = 1  # the same within one query
SINGLE_SERVER: Final = 2  # the same on one server
NEVER: Final = 7


@dataclass(slots=True, frozen=True)
class TermSpec:
    """The declaration of a term.

    Attributes:
        high: The maximum number of arguments; None for unlimited.
        takes: Argument converters. The last one applies to all further arguments.
        grouped: "map" applies the term to each group of grouped data or of a grouped stream; "stream" does so only for
            grouped data, and passes grouped streams to the body; "never" does neither.
        needs_path: The body receives the term's path as keyword `path`, for errors raised after it returns.
        optargs_after: How many arguments are evaluated before the optargs, which follow in declaration order; None for
            all. This determines which error is reported first.
        traits: See `traits`.
        lifts: The argument positions whose literals become parameters (see `traits`).
        result_kind: The result type of a CHEAP term, if it is fixed.
    """

    id: Term
    name: str
    low: int
    high: int | None
    takes: tuple[Converter | None, ...] = ()
    optargs: Mapping[str, Converter | None] = field(default_factory=dict)
    grouped: str = "map"
    determinism: int = ALWAYS
    needs_path: bool = False
    optargs_after: int | None = None
    traits: int = 0
    lifts: range = FIRST
    result_kind: str = ""
    body: Callable[..., Any] | None = None
    compile: Callable[..., Any] | None = None

    def arity(self) -> str:
        """The arity as RethinkDB's messages put it."""
        if self.high is None:
            return f"{self.low} or more arguments"
        if self.low == self.high:
            return f"{self.low} argument{'' if self.low == 1 else 's'}"
        return f"between {self.low} and {self.high} arguments"

    def takes_count(self, count: int) -> bool:
        return self.low <= count and (self.high is None or count <= self.high)

    def kind_of(self, position: int) -> Converter | None:
        if not self.takes:
            return None
        return self.takes[position] if position < len(self.takes) else self.takes[-1]


TERMS: dict[int, TermSpec] = {}

ROOT_TERMS: dict[int, TermSpec] = {}
"""Alternative bodies for terms at the root of a query, whose value is only serialized into the response."""


def _bounds(args: str) -> tuple[int, int | None]:
    low, _, high = args.partition("..")
    if not high:
        return int(low), int(low)
    return int(low), None if high == "*" else int(high)


def term(
    id: Term,
    name: str,
    args: str,
    *,
    takes: tuple[Converter | None, ...] = (),
    optargs: Mapping[str, Converter | None] | None = None,
    grouped: str = "map",
    determinism: int = ALWAYS,
    needs_path: bool = False,
    optargs_after: int | None = None,
    traits: int = 0,
    lifts: range = FIRST,
    result_kind: str = "",
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Declares a term whose body takes (env, *arguments, **optargs), with arguments converted by `takes`.

    Args:
        args: The arity: "2", "1..3" or "1..*".
        optargs: Converters by name. Only optargs given on the term or globally are passed.
    """

    def declare(body: Callable[..., Any]) -> Callable[..., Any]:
        low, high = _bounds(args)
        spec = TermSpec(id, name, low, high, takes, optargs or {}, grouped, determinism, needs_path)
        _add(replace(spec, body=body, optargs_after=optargs_after, traits=traits, lifts=lifts, result_kind=result_kind))
        return body

    return declare


catalog_term: Final = partial(term, determinism=NEVER)  # reads or changes the catalog
stream_term: Final = partial(term, grouped="stream", needs_path=True)  # adds a step to a stream, which may be grouped


def special(
    id: Term,
    name: str,
    args: str,
    *,
    optargs: Mapping[str, Converter | None] | None = None,
    determinism: int = ALWAYS,
    traits: int = 0,
    lifts: range = FIRST,
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Declares a term with its own compile function, which takes (compiler, raw term, path) and returns a Node."""

    def declare(compile: Callable[..., Any]) -> Callable[..., Any]:
        low, high = _bounds(args)
        spec = TermSpec(id, name, low, high, (), optargs or {}, "never", determinism, compile=compile)
        _add(replace(spec, traits=traits, lifts=lifts))
        return compile

    return declare


def _add(spec: TermSpec) -> None:
    if spec.id in TERMS:
        raise AssertionError(f"{spec.id!r} is declared twice")
    TERMS[int(spec.id)] = spec


def has_trait(id: int, traits: int) -> bool:
    """Whether a term has any of these traits. False for an unknown ID."""
    spec = TERMS.get(id)
    return spec is not None and spec.traits & traits != 0


def fail(message: str, at: Frame | None = None) -> NoReturn:
    """A logic error of the running term, or of its argument `at`."""
    raise ReqlQueryLogicError(message, at=at)


def fail_non_existence(message: str, at: Frame | None = None) -> NoReturn:
    """A non-existence error, which `default` turns into its value."""
    raise ReqlNonExistenceError(message, at=at)


def fail_limit(message: str, at: Frame | None = None) -> NoReturn:
    """A resource limit error."""
    raise ReqlResourceLimitError(message, at=at)
