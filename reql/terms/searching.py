"""Terms that search a sequence: is_empty, contains and offsets_of (terms/arr.cc)."""

from collections.abc import Callable, Iterable
from typing import Any

from rewinddb.model.errors import Path, ReqlError
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.cursor import wait_for_changes
from rewinddb.reql.runtime.read_paths import fields_read
from rewinddb.reql.runtime.row_code import ROWS_PER_YIELD
from rewinddb.reql.runtime.value_sets import has_value, search
from rewinddb.reql.runtime.values import Func, as_bool, as_datum, yielding_rows
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.row_sources import as_rows, materialize_if_array, ungrouped_stream
from rewinddb.reql.streams.stream_base import Stream, check_batch_options
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import term
from rewinddb.reql.syntax.traits import ALL, INLINABLE, PROPAGATES_ROWS, SIZE_SCALAR
from rewinddb.reql.terms.predicates import Predicate


@term(Term.IS_EMPTY, "is_empty", "1", traits=INLINABLE | SIZE_SCALAR)
def is_empty(env: Env, value: Any) -> bool:
    check_batch_options(env)
    stream = ungrouped_stream(env, value)
    stream.expect_output(1)
    read = stream.texts if stream.keeps_texts() else stream.chunk
    try:
        while (rows := read(env)) is not None:
            if rows:
                return False
            if stream.notes():
                wait_for_changes(env)
            env.fibers.maybe_yield()
        return True
    finally:
        stream.close()


# ---- contains --------------------------------------------------------------------------------------------------


@term(Term.CONTAINS, "contains", "1..*", takes=(as_rows, None), traits=INLINABLE | SIZE_SCALAR, lifts=ALL)
def contains(env: Env, value: Any, *targets: Any) -> bool:
    """Whether there is a row for each of the values and functions; a row counts for one value and one function."""
    stream = ungrouped_stream(env, value)
    funcs = [target for target in targets if isinstance(target, Func)]
    data = [
        convert_argument(as_datum, env, target, at)
        for at, target in enumerate(stepwise(targets, env.pace), 1)
        if not isinstance(target, Func)
    ]
    try:
        if len(data) == 1 and not funcs:
            if value.__class__ is list and value:
                env.fibers.maybe_yield()
                return has_value(env, value, data[0])
            return any(search(env, rows, data[0]) for rows in stream.chunks(env))
        if len(funcs) == 1 and not data:
            return _contains_match(env, stream, funcs[0])
        for rows in stream.chunks(env):
            for row in yielding_rows(env, rows):
                _drop_first(data, [order.equal(target, row, env.pace) for target in stepwise(data, env.pace)])
                _drop_first(funcs, (as_bool(env, func.datum(row)) for func in funcs))
                if not data and not funcs:
                    return True
        return False
    finally:
        stream.close()


def _contains_match(env: Env, stream: Stream, func: Func) -> bool:
    stream.terminal_reads = fields_read(func)
    try:
        return any(
            _holds_for_any(env, func, rows[at : at + ROWS_PER_YIELD])
            for rows in stream.chunks(env)
            for at in range(0, len(rows), ROWS_PER_YIELD)
        )
    except ReqlError as error:
        stream.restore_full_row(error)
        raise


def _holds_for_any(env: Env, func: Func, rows: Rows) -> bool:
    code = func.row_code(len(rows))
    if code is not None:
        try:
            return bool(func.run_code(code, code.keep, rows, lambda row: as_bool(env, func.datum(row))))
        except ReqlError:
            pass  # retry in order: an error after the first match does not count
    return any(as_bool(env, func.datum(row)) for row in yielding_rows(env, rows))


def _drop_first(targets: list[Any], holds: Iterable[bool]) -> None:
    """Removes the first satisfied entry by moving the last into its slot, as RethinkDB does."""
    for at, is_match in enumerate(holds):
        if is_match:
            targets[at] = targets[-1]
            targets.pop()
            return


# ---- offsets_of ------------------------------------------------------------------------------------------------


class OffsetStream(Stream):
    """The positions of the rows for which a condition holds. `find` takes a chunk and its first position."""

    __slots__ = ("_find", "_passed", "inner")

    def __init__(self, inner: Stream, find: Callable[[Rows, int], Rows], path: Path) -> None:
        super().__init__(inner.is_array, inner.is_infinite, inner.path if inner.path is not None else path)
        self.inner = inner
        self._find = find
        self._passed = 0
        self.ordered = True

    def source_chunk(self, env: Env) -> Rows | None:
        rows = self.inner.chunk(env)
        if rows is None:
            return None
        passed = self._passed
        self._passed += len(rows)
        return self._find(rows, passed)

    def close(self) -> None:
        self.inner.close()


@term(Term.OFFSETS_OF, "offsets_of", "2", needs_path=True, traits=PROPAGATES_ROWS, lifts=ALL)
def offsets_of(env: Env, value: Any, target: Any, *, path: Path) -> Any:
    if isinstance(target, Func):
        holds = Predicate(target).holds

        def find(rows: Rows, start: int) -> Rows:
            return [at for at, row in enumerate(rows, start) if holds(row)]
    else:
        datum = convert_argument(as_datum, env, target, 1)

        def find(rows: Rows, start: int) -> Rows:
            return order.offsets(rows, datum, env.pace, start)

    return materialize_if_array(env, OffsetStream(ungrouped_stream(env, value), find, path))
