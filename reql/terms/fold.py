"""The `fold` term: an ordered reduction that can also emit rows (terms/seq.cc, datum_stream/fold)."""

from typing import Any

from rewinddb.model.errors import Path, ReqlError, ReqlQueryLogicError
from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.read_paths import NO_FIELDS, fields_read
from rewinddb.reql.runtime.values import Func, as_datum, as_func, yielding_rows
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.row_sources import as_rows, materialize_if_array, ungrouped_stream
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import fail, stream_term
from rewinddb.reql.syntax.traits import FORBIDS_WRITES, INLINABLE, PROPAGATES_ROWS


@stream_term(
    Term.FOLD,
    "fold",
    "3",
    takes=(as_rows, as_datum, as_func),
    optargs={"emit": as_func, "final_emit": as_func},
    traits=FORBIDS_WRITES | PROPAGATES_ROWS | INLINABLE,
    lifts=range(2),
)
def fold(
    env: Env, value: Any, base: Any, func: Func, *, path: Path, emit: Func | None = None, final_emit: Func | None = None
) -> Any:
    """The accumulator at the end (through `final_emit`), or with `emit` the stream of all that was emitted."""
    if func.arity is not None and func.arity not in (0, 2):
        fail("The accumulator function passed to `fold` should expect 2 arguments")
    stream = ungrouped_stream(env, value)
    stream.terminal_reads = _reads(func, emit)
    if emit is not None:
        return materialize_if_array(env, FoldStream(stream, base, func, emit, final_emit, path))
    accumulator = base
    for rows in stream.chunks(env):
        try:
            accumulator = func.fold(accumulator, rows)
        except ReqlError as error:
            stream.restore_full_row(error)
            raise
    return accumulator if final_emit is None else final_emit.datum(accumulator)


def _reads(func: Func, emit: Func | None) -> Fields | None:
    """Returns the row fields that the functions read."""
    fields = fields_read(func, 1, 2)
    others = NO_FIELDS if emit is None else fields_read(emit, 1, 3)
    return None if fields is None or others is None else fields | others


class FoldStream(Stream):
    """The rows from `emit(old accumulator, row, new accumulator)`, then those from `final_emit(accumulator)`."""

    __slots__ = ("_accumulator", "_emit", "_final_emit", "_func", "inner")

    def __init__(self, inner: Stream, base: Any, func: Func, emit: Func, final_emit: Func | None, path: Path) -> None:
        super().__init__(inner.is_array, inner.is_infinite, path)
        self.inner = inner
        self._accumulator = base
        self._func = func
        self._emit = emit
        self._final_emit = final_emit
        self.ordered = True

    def source_chunk(self, env: Env) -> Rows | None:
        rows = self.inner.chunk(env)
        if rows is None:
            final_emit, self._final_emit = self._final_emit, None
            return None if final_emit is None else self._emitted(final_emit.datum(self._accumulator))
        step, emit = self._func.datum, self._emit.datum
        accumulator = self._accumulator
        out: Rows = []
        try:
            for row in yielding_rows(env, rows):
                previous, accumulator = accumulator, step(accumulator, row)
                out += self._emitted(emit(previous, row, accumulator))
        except ReqlError as error:
            self.inner.restore_full_row(error)
            raise
        self._accumulator = accumulator
        return out

    def _emitted(self, items: Any) -> Rows:
        if items.__class__ is not list:
            try:
                d.expect(items, "ARRAY")
            except ReqlQueryLogicError as error:
                error.path = self.path
                raise
        return items  # type: ignore[no-any-return]

    def close(self) -> None:
        self.inner.close()
