"""Positional terms: nth, slice, limit and skip (terms/arr.cc, rewrites.cc; datum_stream/slice).

Skipped rows of a stored table are never decoded.
"""

from typing import Any, Final

from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Conditions, SingleSelection, Value
from rewinddb.reql.runtime.values import as_integer
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.positional_access import as_small_integer, nth, slice_datum
from rewinddb.reql.streams.row_sources import as_rows, is_sequence, preserve_selection, ungrouped_stream
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.chunk_size import ChunkSize
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import fail, term
from rewinddb.reql.syntax.traits import ALL, INLINABLE, KEY_EXPRESSION, PASSES_CHANGES, PROPAGATES_ROWS, SIZE_OF_FIRST
from rewinddb.reql.terms.select import BOUNDS, open_bound

_SUBSEQUENCE: Final = PROPAGATES_ROWS | INLINABLE | SIZE_OF_FIRST


class SliceStream(Stream):
    """The rows [left, right) of another stream; to its end if `right` is None."""

    __slots__ = ("_passed", "_texts_of", "inner", "left", "right")

    def __init__(self, inner: Stream, left: int, right: int | None) -> None:
        super().__init__(inner.is_array, inner.is_infinite and right is None, inner.path)
        self.inner = inner
        self.left = left
        self.right = right
        self.ordered = inner.ordered
        self._passed = 0
        self._texts_of = inner  # the stream that determines `has_texts`
        if isinstance(inner, SliceStream) and not inner.operations:
            self._texts_of = inner._texts_of
        if right is not None:
            inner.expect_output(right)

    @property
    def conditions(self) -> Conditions:
        return self.inner.conditions

    def expect(self, rows: int) -> None:
        last = self.left + rows
        if self.right is None or last < self.right:  # otherwise already hinted
            self.inner.expect_output(last)

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        super().set_chunk_size(chunk_size)
        self.inner.set_chunk_size(chunk_size)

    @property
    def has_texts(self) -> bool:  # type: ignore[override]
        """Whether rows are available as stored text."""
        return self._texts_of.keeps_texts()

    def source_chunk(self, env: Env) -> Rows | None:
        if self.has_texts:
            return super().source_chunk(env)
        return None if self._is_done() else self._within(self.inner.chunk(env))

    def source_texts(self, env: Env) -> list[bytes] | None:
        return None if self._is_done() else self._within(self.inner.texts(env))

    def _is_done(self) -> bool:
        right = self.right
        return right is not None and (self.left >= right or self._passed >= right)

    def is_over(self) -> bool:
        return (self._is_done() or self.inner.is_over()) and not self._expanding

    def is_exhausted(self) -> bool:
        return self.right is not None and self.left >= self.right

    def _within(self, rows: list[Any] | None) -> list[Any] | None:
        """Those of the next rows that are in the slice."""
        if rows is None:
            return None
        begin = self.left - self._passed
        end = len(rows) if self.right is None else self.right - self._passed
        self._passed += len(rows)
        if begin <= 0 and end >= len(rows):
            return rows
        return rows[max(begin, 0) : max(end, 0)]

    def notes(self) -> list[int]:
        return self.inner.notes()

    def close(self) -> None:
        self.inner.close()


@term(Term.NTH, "nth", "2", grouped="stream", traits=KEY_EXPRESSION | INLINABLE | SIZE_OF_FIRST, lifts=ALL)
def nth_(env: Env, value: Any, index: Any) -> Any:
    return nth(env, value, index)


def _slice_stream(env: Env, value: Any, left: int, right: int | None) -> Any:
    stream = ungrouped_stream(env, value)
    return preserve_selection(value, SliceStream(stream, left, right), env, condition=None)


@term(Term.SLICE, "slice", "2..3", takes=(None, as_integer), optargs=BOUNDS, traits=_SUBSEQUENCE, lifts=ALL)
def slice_(env: Env, value: Any, left: int, right: int | None = None, **optargs: Any) -> Any:
    """Part of an array, string, binary or stream. Negative bounds count from the end."""
    left_open = open_bound(optargs, "left_bound", default=False)
    if right is None:
        right, right_open = -1, False
    else:
        right_open = open_bound(optargs, "right_bound", default=True)
    return _slice(env, value, left, left_open, right, right_open)


def _slice(env: Env, value: Any, left: int, left_open: bool, right: int, right_open: bool) -> Any:
    if value.__class__ is SingleSelection:
        value = value.datum()
    if not isinstance(value, Value):
        return slice_datum(value, left, left_open, right, right_open)
    if not is_sequence(value):
        fail("Cannot slice non-sequences.", 0)
    if left < 0:
        fail("Cannot use a negative left index on a stream.")
    if right < -1:
        fail("Cannot use a right index < -1 on a stream.")
    if right == -1:
        if right_open:
            fail("Cannot slice to an open right index of -1 on a stream.")
        return _slice_stream(env, value, left + left_open, None)
    return _slice_stream(env, value, left + left_open, right + (not right_open))


@term(
    Term.SKIP, "skip", "2", takes=(None, as_integer), optargs={"left_bound": None}, traits=_SUBSEQUENCE, lifts=range(2)
)
def skip(env: Env, value: Any, count: int, **optargs: Any) -> Any:
    """All but the first `count`."""
    return _slice(env, value, count, open_bound(optargs, "left_bound", default=False), -1, right_open=False)


@term(Term.LIMIT, "limit", "2", takes=(as_rows, as_small_integer), traits=PASSES_CHANGES | _SUBSEQUENCE, lifts=range(2))
def limit(env: Env, value: Any, count: int) -> Any:
    """The first `count`."""
    stream = ungrouped_stream(env, value)
    if count < 0:
        fail(f"LIMIT takes a non-negative argument (got {count})")
    return preserve_selection(value, SliceStream(stream, 0, count), env, condition=None)
