"""Function values, and the type conversions of term arguments.

A conversion (`as_*`) takes (env, value) and returns the converted value, or raises RethinkDB's type error without a
backtrace. The compiler adds the argument's position.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, Path, ReqlError, ReqlNonExistenceError, ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.model.values import datum as d
from rewinddb.model.values.printing import truncate
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import StepLimit
from rewinddb.reql.runtime.row_code import (
    USE_FALLBACK,
    Loop,
    RowCode,
    is_worth_generating,
    reduce_code,
    row_code,
    run_loop,
    yielding_slices,
)
from rewinddb.reql.runtime.stored_values import Db, SingleSelection, Table, TableSlice, Value
from rewinddb.reql.syntax.nodes import NOTHING_CAPTURED, Captures, Node, producer_path
from rewinddb.reql.syntax.registry import ALWAYS, fail_limit

DATUM_TYPES: Final = frozenset({type(None), bool, int, float, str, list, dict})
"""The Python types of data. Anything else is a Value (or MINVAL/MAXVAL)."""


def yielding_rows(env: Env, rows: list[Any]) -> Iterator[Any]:
    """Iterates over rows, periodically yielding to the scheduler."""
    for row_slice in yielding_slices(env, rows):
        yield from row_slice


class Func(Value):
    """A ReQL function. `run(env)` evaluates its body with the arguments in `env.slots`; arity 0 accepts any number.

    Attributes:
        body: The compiled body of a one-argument function, if code may be generated for it.
        compiled_body: The compiled body of any function.
    """

    __slots__ = (
        "arity",
        "body",
        "captured",
        "compiled_body",
        "determinism",
        "env",
        "matches_object",
        "path",
        "raw",
        "run",
        "slots",
    )  # fmt: skip
    type_label = "FUNCTION"

    def __init__(
        self,
        env: Env,
        slots: tuple[int, ...],
        run: Callable[[Any], Any],
        path: Path,
        determinism: int,
        raw: Any = None,
        matches_object: bool = False,
        captured: Captures = NOTHING_CAPTURED,
    ) -> None:
        self.env = env
        self.body: Node | None = None
        self.compiled_body: Node | None = None
        self.captured = captured
        self.slots = slots
        self.arity: int | None = len(slots)
        self.run = run
        self.path = path
        self.determinism = determinism
        self.raw = raw
        self.matches_object = matches_object

    def call(self, *arguments: Any) -> Any:
        """Calls the function. Raises RethinkDB's arity error."""
        slots = self.slots
        if slots:
            if len(slots) != len(arguments):
                self._wrong_arity(len(arguments))
            values = self.env.slots
            for slot, argument in zip(slots, arguments, strict=True):
                values[slot] = argument
        return self.run(self.env)

    def _wrong_arity(self, given: int) -> None:
        raise ReqlQueryLogicError(
            f"Expected function with {given} argument{'' if given == 1 else 's'} "
            f"but found function with {len(self.slots)} argument{'' if len(self.slots) == 1 else 's'}.",
            self.path,
        )

    def datum(self, *arguments: Any) -> Any:
        """The body's value as a datum."""
        value = self.call(*arguments)
        return value if value.__class__ in DATUM_TYPES else self.as_datum(value)

    def each(self, rows: list[Any]) -> list[Any]:
        """`datum` of every row: the hot loop of map, filter, group and aggregations."""
        slots = self.slots
        if len(slots) != 1:
            return [self.datum(row) for row in yielding_rows(self.env, rows)]
        code = self.row_code(len(rows))
        if code is not None:
            return self.run_code(code, code.each, rows, self.datum)
        slot, run, env = slots[0], self.run, self.env
        values = env.slots
        out: list[Any] = []
        add = out.append
        for row in yielding_rows(env, rows):
            values[slot] = row
            value = run(env)
            if value.__class__ not in DATUM_TYPES:
                value = self.as_datum(value)
            add(value)
        return out

    def row_code(self, rows: int, streams: bool = False) -> RowCode | None:
        """Returns the generated code for the body once that is worthwhile. `rows` is the size of this chunk."""
        body = self.body
        return row_code(body, self.slots[0], streams) if body is not None and is_worth_generating(body, rows) else None

    def run_code(
        self, code: RowCode, loop: Loop, rows: list[Any], fallback: Callable[[Any], Any], on_missing: Any = USE_FALLBACK
    ) -> list[Any]:
        """Runs a generated loop (see `row_code.RowCode`), and disables the code if most rows fall back."""
        out, fits = run_loop(code, loop, rows, self.env, fallback, on_missing)
        if not fits:
            self.body = None
        return out

    def fold(self, value: Any, rows: list[Any]) -> Any:
        """Folds the function over the rows, starting from `value`."""
        slots, env, body = self.slots, self.env, self.compiled_body
        code = None
        if len(slots) == 2 and body is not None and is_worth_generating(body, len(rows)):
            code = reduce_code(body, *slots)
        for row_slice in yielding_slices(env, rows):
            if code is not None:
                value = code(row_slice, env, self.datum, value)
            else:
                for row in row_slice:
                    value = self.datum(value, row)
        return value

    def as_datum(self, value: Any) -> Any:
        """Converts the body's result to a datum, blaming the body on failure."""
        try:
            return as_datum(self.env, value)
        except ReqlError as error:
            if error.path is None:
                if error.at == THE_TERM:
                    error.path = self.path[:-1]  # the function itself read the row
                else:
                    error.path = self.place()
            raise

    def place(self) -> Path:
        """Returns the path of the term that produced the body's last result."""
        return self.path if self.compiled_body is None else producer_path(self.env, self.compiled_body)


class NativeFunc(Func):
    """A function made by the server (shortcuts, rewrites): `call` runs Python. arity None takes any number."""

    __slots__ = ("native",)

    def __init__(
        self, env: Env, native: Callable[..., Any], arity: int | None, path: Path = (), determinism: int = ALWAYS
    ) -> None:
        super().__init__(env, (), self._no_body, path, determinism)
        self.native = native
        self.arity = arity

    @staticmethod
    def _no_body(env: Env) -> Any:
        raise AssertionError("a native function has no body")

    def call(self, *arguments: Any) -> Any:
        try:
            return self.native(*arguments)
        except ReqlError as error:
            if error.path is None:
                error.path = self.path
            raise


class BatchedFunc(NativeFunc):
    """A function that runs in another process, so that calls are cheaper together than one by one."""

    __slots__ = ()

    def outcomes(self, rows: list[Any]) -> Iterator[Callable[[], Any]]:
        """Yields a function for each row that returns or raises what `call(row)` would."""
        raise NotImplementedError


class ConstantFunc(NativeFunc):
    """A datum that is given in place of a function."""

    __slots__ = ("value",)

    value: Any


MAX_YIELDS_PER_ROW: Final = 20_000
"""The step limit of index functions and write hooks. A yield point occurs at least every 256 elements of a sequence.

It counts steps, not time, so all servers reach the same result.
"""


def begin_row(function: Func, pace: MaybeYield = never_yield) -> None:
    """Resets the step limit of an index function or write hook, before its next row, which is to call `pace`."""
    fibers = function.env.fibers
    assert isinstance(fibers, StepLimit)
    fibers.yields_left, fibers.outer = MAX_YIELDS_PER_ROW, pace


def type_label(value: Any) -> str:
    """The kind of any value as type errors name it."""
    return value.type_label if isinstance(value, Value) else "DATUM"


def describe(value: Any) -> str:
    """Formats any value for a message. A failure to do so is blamed on the running term."""
    try:
        return value.describe() if isinstance(value, Value) else d.print_datum(value)
    except ReqlError as error:
        error.at = THE_TERM
        raise


def describe_short(value: Any) -> str:
    """`describe`, cut as RethinkDB cuts it."""
    return truncate(describe(value))


def wrong_kind(expected: str, value: Any) -> ReqlQueryLogicError:
    """RethinkDB's type error between kinds of values (`rcheck_literal_type`)."""
    absent = value is None or (value.__class__ is SingleSelection and value.datum() is None)
    error = ReqlNonExistenceError if absent else ReqlQueryLogicError
    return error(f"Expected type {expected} but found {type_label(value)}:\n{describe(value)}")


def wrong_type(expected: str, value: Any) -> ReqlQueryLogicError:
    """RethinkDB's type error between types of data; null makes it a non-existence error."""
    error = ReqlNonExistenceError if value is None else ReqlQueryLogicError
    return error(f"Expected type {expected} but found {d.type_name(value)}.")


def as_datum(env: Env, value: Any) -> Any:
    """Any datum, or the row of a single selection."""
    if value.__class__ in DATUM_TYPES or value is d.MINVAL or value is d.MAXVAL:
        return value
    if value.__class__ is SingleSelection:
        return value.datum()
    raise wrong_kind("DATUM", value)


def datum_of(env: Env, value: Any) -> Any:
    """Like `as_datum`, for typed conversions: a read error is blamed on the row's own term (val_t::as_num)."""
    try:
        return as_datum(env, value)
    except ReqlError as error:
        error.at = None
        raise


def as_number(env: Env, value: Any) -> int | float:
    if value.__class__ is int or value.__class__ is float:
        return value
    value = datum_of(env, value)
    if value.__class__ is int or value.__class__ is float:
        return value
    raise wrong_type("NUMBER", value)


def as_integer(env: Env, value: Any) -> int:
    """A whole number of up to 2**53 (datum_t::as_int)."""
    if value.__class__ is int:
        return value
    return d.to_int(as_number(env, value))


def as_string(env: Env, value: Any) -> str:
    if value.__class__ is str:
        return value
    value = datum_of(env, value)
    if value.__class__ is str:
        return value
    raise wrong_type("STRING", value)


def as_bool(env: Env, value: Any) -> bool:
    """RethinkDB's truth: everything is true but false and null."""
    if value.__class__ is bool:
        return value
    value = datum_of(env, value)
    if value.__class__ is bool:
        return value
    return value is not None


def as_array(env: Env, value: Any) -> list[Any]:
    if value.__class__ is list:
        return value
    value = as_datum(env, value)
    if value.__class__ is list:
        return value
    raise wrong_type("ARRAY", value)


def as_db(env: Env, value: Any) -> Db:
    if value.__class__ is Db:
        return value
    raise wrong_kind("DATABASE", value)


def as_table(env: Env, value: Any) -> Table:
    if value.__class__ is Table:
        return value
    raise wrong_kind("TABLE", value)


def as_slice(env: Env, value: Any) -> TableSlice:
    if value.__class__ is TableSlice:
        return value
    if value.__class__ is Table:
        return TableSlice(value)
    raise wrong_kind("TABLE_SLICE", value)


def as_func(env: Env, value: Any) -> Func:
    if isinstance(value, Func):
        return value
    raise wrong_kind("FUNCTION", value)


def as_func_or_constant(env: Env, value: Any) -> Func:
    """Converts to a function; a datum becomes a constant function (CONSTANT_SHORTCUT)."""
    if isinstance(value, Func):
        return value
    if isinstance(value, Value) and value.__class__ is not SingleSelection:
        raise wrong_kind("FUNCTION", value)
    constant = as_datum(env, value)
    func = ConstantFunc(env, lambda *_: constant, None)
    func.value = constant
    func.matches_object = constant.__class__ is dict and not d.is_ptype(constant, d.BINARY)
    return func


def check_array_size(env: Env, size: int) -> None:
    """Raises RethinkDB's error for arrays over the limit of this query."""
    if size > env.array_limit:
        fail_limit(
            f"Array over size limit `{env.array_limit}`.  To raise the number of allowed elements, modify the "
            "`array_limit` option to `.run` (not available in the Data Explorer), or use an index."
        )
