"""Aggregation terms: count, sum, avg, min, max and reduce (terms/seq.cc, shards.cc).

Rows for which the function raises a non-existence error are skipped. A group with only such rows is omitted.
"""

from collections.abc import Callable
from functools import reduce as fold_left
from operator import add
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlError, ReqlNonExistenceError, ReqlQueryLogicError
from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.pseudo_binary import binary_size
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.plan import Order
from rewinddb.reql.runtime.read_paths import NO_FIELDS
from rewinddb.reql.runtime.stored_values import SingleSelection, Table, TableSlice
from rewinddb.reql.runtime.values import Func, as_datum, as_func, as_string, as_table, wrong_type
from rewinddb.reql.streams.operations import NO_ROWS, Rows, Terminal
from rewinddb.reql.streams.row_sources import CollectRows, as_rows, as_stream, run_terminal
from rewinddb.reql.streams.stream_base import Stream, check_batch_options
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import fail, fail_non_existence, stream_term, term
from rewinddb.reql.syntax.traits import (
    AGGREGATES,
    FINDS_ROWS,
    FORBIDS_WRITES,
    INLINABLE,
    NONE,
    PASSES_CHANGES,
    SIZE_OF_FIRST,
    SIZE_SCALAR,
    SORTS_BY_FIELD,
)
from rewinddb.reql.tables.stored_tables import RangeScan, TableScan, conditions_of_slice
from rewinddb.reql.terms.fields import ABSENT, each_or, fields_of, func_or_field, subject_of
from rewinddb.reql.terms.filter_placement import add_filter
from rewinddb.reql.terms.predicates import Predicate
from rewinddb.reql.terms.sequences import Filter

_AGGREGATION: Final = FORBIDS_WRITES | AGGREGATES | INLINABLE

_NUMBERS: Final = frozenset({int, float})


class PartialResult(Terminal):
    """Wraps a terminal's result for one part of a parallel scan in a list, which is empty if there were no rows."""

    __slots__ = ("_terminal",)

    def __init__(self, terminal: Terminal) -> None:
        self._terminal = terminal

    def reads(self) -> Fields | None:
        return self._terminal.reads()

    def attach(self, stream: Stream) -> None:
        self._terminal.attach(stream)

    def begin(self, env: Env) -> Any:
        return self._terminal.begin(env)

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        return self._terminal.step(env, accumulator, rows)

    def end(self, env: Env, accumulator: Any) -> list[Any]:
        return [] if accumulator is NO_ROWS else [self._terminal.end(env, accumulator)]


# ---- count -----------------------------------------------------------------------------------------------------


class Count(Terminal):
    __slots__ = ()

    def reads(self) -> Fields:
        return NO_FIELDS

    def begin(self, env: Env) -> int:
        return 0

    def step(self, env: Env, accumulator: int, rows: Rows) -> int:
        return accumulator + len(rows)

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return PartialResult(self), AddCounts()


class AddCounts(Count):
    """Merges the counts of a parallel scan's parts. Unlike `Sum`, it keeps the accumulator an integer."""

    __slots__ = ()

    def step(self, env: Env, accumulator: Any, rows: Rows) -> int:
        total: int = sum(rows, 0 if accumulator is NO_ROWS else accumulator)
        return total


class CountMatching(Terminal):
    """Counts the rows that satisfy a predicate."""

    __slots__ = ("_keep", "_reads")

    def __init__(self, keep: Callable[[Rows], Rows], reads: Fields | None) -> None:
        self._keep = keep
        self._reads = reads

    def reads(self) -> Fields | None:
        return self._reads

    def begin(self, env: Env) -> Any:
        return NO_ROWS

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        kept = len(self._keep(rows))
        if accumulator is NO_ROWS:
            return kept or NO_ROWS
        return accumulator + kept

    def end(self, env: Env, accumulator: Any) -> int:
        return 0 if accumulator is NO_ROWS else accumulator

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return PartialResult(self), AddCounts()


@stream_term(Term.COUNT, "count", "1..2", traits=FINDS_ROWS | SIZE_SCALAR | _AGGREGATION, lifts=range(1, 2))
def count(env: Env, value: Any, *conditions: Any, path: Path) -> Any:
    """Counts all rows, or those that satisfy a function or equal a value. For other datums, returns their size."""
    if not conditions:
        return _count_all(env, value)
    condition = conditions[0]
    if isinstance(condition, Func):
        predicate = Predicate(condition)
        stream = as_stream(env, value)
        if (isinstance(stream, RangeScan) or stream.left_input is not None) and not stream.grouped:
            return run_terminal(env, add_filter(env, stream, Filter(predicate, path), predicate), Count())
        return run_terminal(env, stream, CountMatching(predicate.keep, predicate.reads()))
    datum = convert_argument(as_datum, env, condition, 1)

    def keep(rows: Rows) -> Rows:
        return [rows[at] for at in order.offsets(rows, datum, env.pace)]

    return run_terminal(env, as_stream(env, value), CountMatching(keep, None))


def _count_all(env: Env, value: Any) -> Any:
    if value.__class__ is Table:
        check_batch_options(env)
        return value.source.count(env)
    if value.__class__ is SingleSelection and value.datum() is not None:
        value = value.datum()
    if value.__class__ is str:
        return len(value)
    if value.__class__ is dict:
        return binary_size(value) if d.is_ptype(value, d.BINARY) else len(value)
    stream = as_stream(env, value)
    if isinstance(stream, TableScan) and not stream.operations and not stream.part.bounded:
        check_batch_options(env)
        return stream.source.count(env)
    if stream.has_texts and not stream.operations:
        return _count_texts(env, stream)
    return run_terminal(env, stream, Count())


def _count_texts(env: Env, stream: Stream) -> int:
    """Counts rows without decoding them."""
    check_batch_options(env)
    found = 0
    while (passed := stream.source_count(env)) is not None:
        found += passed
        env.fibers.maybe_yield()
    return found


# ---- sum and avg -----------------------------------------------------------------------------------------------


class Aggregation(Terminal):
    """An aggregation of func(row), or of the rows themselves."""

    __slots__ = ("_error_path", "_func")

    def __init__(self, func: Func | None, error_path: Path | None = None) -> None:
        self._func = func
        self._error_path = error_path  # the path for type errors; None for the term itself

    def begin(self, env: Env) -> Any:
        return NO_ROWS

    def reads(self) -> Fields | None:
        return None if self._func is None else fields_of([self._func])

    def numbers(self, rows: Rows) -> list[int | float]:
        """Returns the numbers to aggregate, skipping missing values and null."""
        values = rows if self._func is None else each_or(self._func, rows, ABSENT)
        if set(map(type, values)) <= _NUMBERS:
            return values
        kept = [value for value in values if value is not None and value is not ABSENT]
        for value in kept:
            if value.__class__ not in _NUMBERS:
                error = wrong_type("NUMBER", value)
                error.path = self._error_path
                raise error
        return kept


class CollectNumbers(Terminal):
    """Collects the numbers of one part. Adding them in order keeps the result identical to a serial scan."""

    __slots__ = ("_of",)

    def __init__(self, of: Aggregation) -> None:
        self._of = of

    def reads(self) -> Fields | None:
        return self._of.reads()

    def begin(self, env: Env) -> Any:
        return NO_ROWS

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        numbers = self._of.numbers(rows)
        if not numbers:
            return accumulator
        if accumulator is NO_ROWS:
            return [*numbers]
        accumulator += numbers
        return accumulator

    def end(self, env: Env, accumulator: Any) -> list[int | float]:
        return [] if accumulator is NO_ROWS else accumulator


class Sum(Aggregation):
    __slots__ = ()

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        numbers = self.numbers(rows)
        if not numbers:
            return accumulator
        return fold_left(add, numbers, 0.0 if accumulator is NO_ROWS else accumulator)  # integers round as doubles too

    def end(self, env: Env, accumulator: Any) -> Any:
        return 0 if accumulator is NO_ROWS else d.number(accumulator)

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return CollectNumbers(self), Sum(None)


class Average(Aggregation):
    __slots__ = ()

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        numbers = self.numbers(rows)
        if not numbers:
            return accumulator
        total, size = (0.0, 0) if accumulator is NO_ROWS else accumulator
        return fold_left(add, numbers, total), size + len(numbers)

    def end(self, env: Env, accumulator: Any) -> Any:
        if accumulator is NO_ROWS:
            fail_non_existence(_empty_stream_message("average", "avg"))
        return d.number(accumulator[0] / accumulator[1])

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return CollectNumbers(self), Average(None)


def _empty_stream_message(condition: str, name: str) -> str:
    return (
        f"Cannot take the {condition} of an empty stream.  (If you passed `{name}` a field name, it may be that no "
        "elements of the stream had that field.)"
    )


def _without_index(id: Term, name: str, terminal: type[Aggregation]) -> None:
    @stream_term(id, name, "1..2", optargs={"index": None}, traits=SIZE_SCALAR | _AGGREGATION, lifts=NONE)
    def aggregate(env: Env, value: Any, *funcs: Any, path: Path, **optargs: Any) -> Any:
        func = func_or_field(env, funcs[0], path, 1) if funcs else None
        if "index" in optargs:
            if func is not None:
                fail(f"Cannot provide both a function and an index to {name}.")
            convert_argument(as_table, env, value, 0)
            fail(f"Cannot call {name} on an index.")
        stream = as_stream(env, value)
        error_path = () if stream.is_stored else None  # RethinkDB sums on the shards, so errors have no backtrace
        return run_terminal(env, stream, terminal(func, error_path))


_without_index(Term.SUM, "sum", Sum)
_without_index(Term.AVG, "avg", Average)


# ---- min and max -----------------------------------------------------------------------------------------------


class Extreme(Aggregation):
    """Finds the first row with the smallest (sign -1) or largest (sign 1) value.

    The accumulator is (value, row, the row's text if it was only partially decoded).
    """

    __slots__ = ("_name", "_pick", "_sign", "_stream")

    def __init__(self, func: Func | None, name: str, sign: int) -> None:
        super().__init__(func)
        self._name = name
        self._sign = sign
        self._pick: Callable[[list[Any]], Any] = max if sign > 0 else min

    def attach(self, stream: Stream) -> None:
        self._stream = stream

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        if self._func is None:
            values = rows
        else:
            values = each_or(self._func, rows, ABSENT)
            if ABSENT in values:
                pairs = [pair for pair in zip(values, rows, strict=True) if pair[0] is not ABSENT]
                values, rows = [value for value, _ in pairs], [row for _, row in pairs]
        if not values:
            return accumulator
        keys = order.sort_keys(values, env.pace)
        at = keys.index(self._pick(keys))  # type: ignore[arg-type]
        if accumulator is NO_ROWS or order.compare(values[at], accumulator[0], env.pace) == self._sign:
            return values[at], rows[at], self._stream.text_of(rows[at])
        return accumulator

    def end(self, env: Env, accumulator: Any) -> Any:
        if accumulator is NO_ROWS:
            fail_non_existence(_empty_stream_message(self._name, self._name))
        _, row, text = accumulator
        return row if text is None else d.loads(text)

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return PartialResult(self), self


def _extreme(id: Term, name: str, sign: int) -> None:
    @stream_term(
        id,
        name,
        "1..2",
        optargs={"index": None},
        traits=PASSES_CHANGES | SIZE_OF_FIRST | SORTS_BY_FIELD | _AGGREGATION,
        lifts=NONE,
    )
    def extreme(env: Env, value: Any, *funcs: Any, path: Path, index: Any = ABSENT) -> Any:
        """Returns the row with the extreme value; with an index, a lazy selection of it."""
        func = func_or_field(env, funcs[0], path, 1) if funcs else None
        if index is ABSENT:
            if func is None and value.__class__ is Table:
                return _end_of_index(env, value, None, name, sign, path)
            stream = as_stream(env, value)
            if isinstance(stream, TableScan) and stream.is_plannable(env) and func and (subject := subject_of(func)):
                stream.narrow_sort((), Order([(subject, sign > 0)], 1, skips_missing=True))
                found = run_terminal(env, stream, Extreme(func, name, sign))
                if stream.has_failing_rows:
                    stream.raise_failure(env, [found])
                return found
            return run_terminal(env, stream, Extreme(func, name, sign))
        if func is not None:
            fail(f"Cannot provide both a function and an index to {name}.")
        table = convert_argument(as_table, env, value, 0)
        return _end_of_index(env, table, convert_argument(as_string, env, index, "index"), name, sign, path)


_extreme(Term.MIN, "min", -1)
_extreme(Term.MAX, "max", 1)


def _end_of_index(env: Env, table: Table, index: str | None, name: str, sign: int, path: Path) -> SingleSelection:
    part = TableSlice(table, index if index is not None else table.source.primary_key, sorting=-sign)

    def find() -> bytes:
        try:
            stream = table.source.stream(env, table, part)
            while (texts := stream.texts(env)) is not None:
                if texts:
                    return texts[0]  # type: ignore[no-any-return]
        except ReqlError as error:
            if error.path is None:
                error.path = path
            raise
        raise ReqlQueryLogicError(f"`{name}` found no entries in the specified index.", path)

    single = SingleSelection(table, None, None, ("extreme", part), find)
    single.conditions = conditions_of_slice(part)
    return single


# ---- reduce ----------------------------------------------------------------------------------------------------


class Reduce(Terminal):
    """Reduces rows from left to right. `are_stored` means that they are unmodified table rows."""

    __slots__ = ("_are_stored", "_func")

    def __init__(self, func: Func, are_stored: bool) -> None:
        self._func = func
        self._are_stored = are_stored

    def begin(self, env: Env) -> Any:
        return NO_ROWS

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        at = 0
        if accumulator is NO_ROWS:
            accumulator, at = rows[0], 1
        return self._func.fold(accumulator, rows[at:])

    def end(self, env: Env, accumulator: Any) -> Any:
        if accumulator is NO_ROWS:
            raise ReqlNonExistenceError("Cannot reduce over an empty stream.", self._func.path)
        return accumulator

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal] | None:
        """Parts return all their values, so the function is applied in a fixed order, which may affect the result.

        Stored rows are not split, since transferring them is slower than reading them here.
        """
        return None if self._are_stored else (CollectRows(), self)


@term(
    Term.REDUCE,
    "reduce",
    "2",
    takes=(as_rows, as_func),
    optargs={"base": None},
    grouped="stream",
    traits=_AGGREGATION,
    lifts=NONE,
)
def reduce(env: Env, value: Any, func: Func, **optargs: Any) -> Any:
    stream = as_stream(env, value)
    return run_terminal(env, stream, Reduce(func, stream.keeps_texts()))
