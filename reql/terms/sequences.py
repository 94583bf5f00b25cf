"""Sequence transformations and generators: map, concat_map, filter and range (terms/seq.cc)."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import Path, ReqlCompileError, ReqlError
from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.lazy_row import FieldPath
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.error_free import RequiredKeys
from rewinddb.reql.planner.plan import Plan
from rewinddb.reql.planner.predicate_keys import FunctionCondition
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.runtime.read_paths import fields_read, paths_read
from rewinddb.reql.runtime.row_code import ROWS_PER_YIELD
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.runtime.values import (
    ConstantFunc,
    Func,
    NativeFunc,
    as_array,
    as_bool,
    as_func,
    as_func_or_constant,
    as_integer,
    wrong_kind,
    yielding_rows,
)
from rewinddb.reql.streams.operations import MapRows, Operation, Rows
from rewinddb.reql.streams.row_sources import (
    as_rows,
    as_stream,
    materialize_if_array,
    over_groups,
    preserve_selection,
    ungrouped_stream,
)
from rewinddb.reql.streams.stream_base import MAX_CHUNK, Stream
from rewinddb.reql.syntax.chunk_size import ChunkSize
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import is_func
from rewinddb.reql.syntax.nodes import Node, combined_determinism, convert_at_path, convert_value, producer_path
from rewinddb.reql.syntax.registry import CONSTANT_NOW, TERMS, fail, special, stream_term, term
from rewinddb.reql.syntax.traits import (
    ALL,
    FORBIDS_WRITES,
    INLINABLE,
    PASSES_CHANGES,
    PICKS_FIELDS,
    PROPAGATES_ROWS,
    RETURNS_ROWS,
    SIZE_OF_FIRST,
)
from rewinddb.reql.tables.stored_tables import RangeScan
from rewinddb.reql.terms.filter_placement import add_filter
from rewinddb.reql.terms.predicates import Predicate

_OF_EACH_ROW: Final = FORBIDS_WRITES | PROPAGATES_ROWS | PASSES_CHANGES | INLINABLE

# ---- map -------------------------------------------------------------------------------------------------------


@stream_term(Term.MAP, "map", "2..*", takes=(as_rows, None), traits=_OF_EACH_ROW)
def map_(env: Env, *arguments: Any, path: Path) -> Any:
    """Applies a function to each row, or to the rows of several sequences side by side."""
    values, last = arguments[:-1], arguments[-1]
    count = len(values)
    streams = [as_stream(env, value, at) for at, value in enumerate(values)]
    if not isinstance(last, Func):
        error = wrong_kind("FUNCTION", last)
        error.at = count
        raise error
    if last.arity and last.arity != count:
        fail(
            f"The function passed to `map` expects {last.arity} argument{'' if last.arity == 1 else 's'}, "
            f"but {count} sequence{' was' if count == 1 else 's were'} found."
        )
    if count == 1:
        return materialize_if_array(env, streams[0].add(MapRows(last, path)))
    return materialize_if_array(env, LockstepMap([ungrouped_stream(env, stream) for stream in streams], last, path))


class LockstepMap(Stream):
    """Maps a function over several streams in lockstep, until one of them ends."""

    __slots__ = ("_func", "_waiting", "streams")

    def __init__(self, streams: list[Stream], func: Func, path: Path) -> None:
        super().__init__(
            all(stream.is_array for stream in streams), all(stream.is_infinite for stream in streams), path
        )
        self.streams = streams
        self._func = func
        self._waiting: list[Rows] = [[] for _ in streams]

    def source_chunk(self, env: Env) -> Rows | None:
        waiting = self._waiting
        for at, stream in enumerate(self.streams):
            if not waiting[at]:
                rows = stream.chunk(env)
                if rows is None:
                    return None
                waiting[at] = rows
        size = min(*map(len, waiting), self.chunk_size.rows)  # 0 if a stream, such as a changefeed, has no rows yet
        call = self._func.datum
        rows_of_each = [*zip(*(islice(rows, size) for rows in waiting), strict=True)]
        out = [call(*rows) for rows in yielding_rows(env, rows_of_each)]
        self._waiting = [rows[size:] for rows in waiting]
        return out

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        super().set_chunk_size(chunk_size)
        for stream in self.streams:
            stream.set_chunk_size(chunk_size)

    def close(self) -> None:
        for stream in self.streams:
            stream.close()


# ---- concat_map ------------------------------------------------------------------------------------------------


class _DeferredRow(NamedTuple):
    """A row that fell back to the closures, to be evaluated after the preceding rows have been emitted."""

    row: Any


class ConcatMap(Operation):
    """Concatenates the sequences that `func` returns for each row."""

    __slots__ = ()
    expands = True

    def __init__(self, func: Func, path: Path) -> None:
        super().__init__("concat_map", path, func)

    def reads(self) -> Fields | None:
        return fields_read(self.func)

    def paths(self) -> list[FieldPath] | None:
        return paths_read(self.func)

    def _values(self, rows: Rows) -> Iterator[Any]:
        """Yields the function's value for each row, a few rows at a time, since each value may be large."""
        func = self.func
        code = func.row_code(len(rows), streams=True)
        if code is None:
            yield from map(func.call, rows)
            return
        for at in range(0, len(rows), ROWS_PER_YIELD):
            for value in func.run_code(code, code.each, rows[at : at + ROWS_PER_YIELD], _DeferredRow):
                yield func.call(value.row) if value.__class__ is _DeferredRow else value

    def expand(self, env: Env, rows: Rows) -> Iterator[Rows]:
        out: Rows = []
        for value in self._values(rows):
            if value.__class__ is list:
                out += value
                if len(out) >= MAX_CHUNK:
                    yield out
                    out = []
                continue
            if out:
                yield out
                out = []
            inner = self._stream(env, value)
            try:
                yield from inner.chunks(env)
            finally:
                inner.close()
        if out:
            yield out

    def apply(self, env: Env, rows: Rows) -> Rows:
        return [row for chunk in self.expand(env, rows) for row in chunk]

    def _stream(self, env: Env, value: Any) -> Stream:
        """Converts the function's result to a stream. A non-datum is blamed on its body, a datum on the function."""
        try:
            return ungrouped_stream(env, value)
        except ReqlError as error:
            if error.path is None:
                path = self.func.path
                error.path = path if error.at is not None else path[:-1]
            raise


@stream_term(Term.CONCAT_MAP, "concatmap", "2", takes=(as_rows, as_func), traits=_OF_EACH_ROW)
def concat_map(env: Env, value: Any, func: Func, *, path: Path) -> Any:
    return materialize_if_array(env, as_stream(env, value).add(ConcatMap(func, path)))


# ---- filter ----------------------------------------------------------------------------------------------------


class Filter(Operation):
    """Filters rows. `func` is the condition; the optional `default` decides after a non-existence error."""

    __slots__ = ("default", "predicate")
    keeps_rows = True

    def __init__(self, predicate: Predicate, path: Path, default: Func | None = None) -> None:
        super().__init__("filter", path, predicate.func)
        self.predicate = predicate
        self.default = default

    @property
    def is_deterministic_filter(self) -> bool:
        return not any(func.determinism & ~CONSTANT_NOW for func in (self.func, self.default) if func is not None)

    def apply(self, env: Env, rows: Rows) -> Rows:
        return self.predicate.keep(rows)

    def reads(self) -> Fields | None:
        if self.default is None or self.predicate.keeps_missing:
            return self.predicate.reads()
        return None  # an error from the default prints the whole row

    def paths(self) -> list[FieldPath] | None:
        return super().paths() if self.func.matches_object or self.reads() is None else paths_read(self.func)

    def required_keys(self, env: Env) -> RequiredKeys | None:
        if self.default is not None or self.predicate.is_pattern:
            return RequiredKeys(self.predicate.key_sets())
        if (analysis := FunctionCondition.error_free(self.func)) is None:
            return None
        tests, condition = analysis
        return RequiredKeys(condition.key_sets(env), tests.shape) if tests.holds_for(env.params) else None


@special(
    Term.FILTER,
    "filter",
    "2",
    optargs={"default": None},
    traits=PICKS_FIELDS | SIZE_OF_FIRST | _OF_EACH_ROW,
    lifts=range(2),
)
def filter_(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Compiles `filter`. `default` is evaluated only after a non-existence error."""
    arguments, raw_optargs = compiler.split(raw, path)
    spec = TERMS[Term.FILTER]
    nodes = [
        compiler.child(argument, (*path, at), Term.FILTER, at == 0, literal_ok=not is_func(argument) if at else None)
        for at, argument in enumerate(arguments)
    ]
    spread = any(node.term == Term.ARGS for node in nodes)
    if not spread and len(nodes) != 2:
        raise ReqlCompileError(f"Expected {spec.arity()} but found {len(nodes)}.", path)
    default = compiler.compile_optargs(spec, raw_optargs, path)["default"] if raw_optargs else None

    def run(env: Env) -> Any:
        value = nodes[0].run(env)
        if spread:
            value, condition = _spread(env, nodes, value, path)
            return _filter(env, value, condition, (), path, default)
        if value.__class__ is Grouped:
            return convert_at_path(partial(over_groups, apply=partial(apply, env)), env, value, path)
        return apply(env, value)

    def apply(env: Env, value: Any) -> Any:
        return _filter(env, value, nodes[1].run(env), nodes, path, default)

    determinism = combined_determinism(nodes if default is None else [*nodes, default])
    return Node(run, Term.FILTER, path, raw, determinism, arguments=nodes)


def _spread(env: Env, nodes: list[Node], first: Any, path: Path) -> tuple[Any, Any]:
    """The two arguments where `r.args` is among them."""
    values: list[Any] = []
    for at, node in enumerate(nodes):
        value = node.run(env) if at else first
        values += convert_value(as_array, env, value, node, path) if node.term == Term.ARGS else [value]
    if len(values) != 2:
        convert_at_path(_fail_arity, env, len(values), path)
    return values[0], values[1]


def _fail_arity(env: Env, count: int) -> None:
    fail(f"Expected 2 arguments but found {count}.")


def _filter(env: Env, value: Any, condition: Any, nodes: Sequence[Node], path: Path, default: Node | None) -> Any:
    """Applies the filter. `nodes` are the two argument nodes, or empty if they come from `r.args`."""
    if nodes:
        func = convert_value(as_func_or_constant, env, condition, nodes[1], path)
    else:
        func = convert_at_path(as_func_or_constant, env, condition, path)
    if func.__class__ in (NativeFunc, ConstantFunc) and not func.path:
        func.path = nodes[1].path if nodes else path
    default_func = None
    decide = None
    if default is not None and default.constant is not False:
        default_func = NativeFunc(env, lambda *_: default.run(env), None, default.path, default.determinism)

        def decide() -> bool:
            return convert_at_path(as_bool, env, default.run(env), default.path)  # type: ignore[no-any-return]

    predicate = Predicate(func, decide, default is not None and default.constant is True)
    try:
        stream = as_stream(env, value)
        if predicate.keeps_all_objects and isinstance(stream, RangeScan) and stream.is_plannable(env):
            Plan((Rule.EMPTY_FILTER,)).report(env, stream.source)
            stream.path = path
            return preserve_selection(value, stream, env, condition=None)
        operation = Filter(predicate, path, default_func)
        return preserve_selection(value, add_filter(env, stream, operation, predicate), env, operation)
    except ReqlError as error:
        if error.path is None:
            error.path = producer_path(env, nodes[0]) if nodes and error.at == 0 else path
        raise


# ---- range -----------------------------------------------------------------------------------------------------


RANGE_BATCH: Final = 500


class RangeStream(Stream):
    """The integers in [start, stop); infinite if `stop` is None."""

    __slots__ = ("_next", "_start", "_stop")
    row_bytes = 24
    is_in_memory = True

    def __init__(self, start: int, stop: int | None, path: Path) -> None:
        super().__init__(is_infinite=stop is None, path=path)
        self._start = self._next = start
        self._stop = stop
        self.ordered = True

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing left."""
        return self._stop is not None and self._next >= self._stop

    def is_exhausted(self) -> bool:
        return self.is_empty and not self.operations

    @property
    def ends_batch(self) -> bool:
        """Ends a batch every RANGE_BATCH numbers, as in RethinkDB, so a later error does not lose earlier rows."""
        return (self._next - self._start) % RANGE_BATCH == 0 and not self.is_empty and not self._expanding

    def source_chunk(self, env: Env) -> Rows | None:
        start = self._next
        stop = d.MAX_INT + 1 if self._stop is None else self._stop
        if start >= stop:
            if self._stop is None:
                fail("`range` out of safe double bounds.")
            return None
        batch_end = start + RANGE_BATCH - (start - self._start) % RANGE_BATCH
        self._next = min(start + MAX_CHUNK, stop, batch_end)
        return list(range(start, self._next))


@term(Term.RANGE, "range", "0..2", takes=(as_integer,), needs_path=True, traits=RETURNS_ROWS | INLINABLE, lifts=ALL)
def range_(env: Env, *bounds: int, path: Path) -> Stream:
    if not bounds:
        return RangeStream(0, None, path)
    start, stop = (0, bounds[0]) if len(bounds) == 1 else bounds
    return RangeStream(start, stop, path)
