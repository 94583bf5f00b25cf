"""In-memory streams, aggregation of streams, and conversions between streams and other values.

Terms obtain any kind of sequence through `as_stream`.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from rewinddb.model.errors import THE_TERM, Path, ReqlError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.order import hashable_key
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Condition, Grouped, Selection, Table, TableSlice
from rewinddb.reql.runtime.values import DATUM_TYPES, as_datum, check_array_size, wrong_kind
from rewinddb.reql.streams.operations import NO_ROWS, Rows, Terminal
from rewinddb.reql.streams.parallel_scan import read_all
from rewinddb.reql.streams.stream_base import MAX_CHUNK, Stream, check_batch_options, check_group_count
from rewinddb.reql.syntax.nodes import convert_at_path


class ArrayStream(Stream):
    """The elements of an array."""

    __slots__ = ("_at", "_items")
    is_in_memory = True

    def __init__(self, items: list[Any], is_array: bool = True) -> None:
        super().__init__(is_array=is_array)
        self._items = items
        self._at = 0
        self.ordered = True

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing left."""
        return self._at >= len(self._items)

    def is_exhausted(self) -> bool:
        return self.is_empty and not self.operations

    def source_chunk(self, env: Env) -> Rows | None:
        at = self._at
        if at >= len(self._items):
            return None
        self._at = at + MAX_CHUNK
        return self._items if at == 0 and len(self._items) <= MAX_CHUNK else self._items[at : at + MAX_CHUNK]


class TextArrayStream(Stream):
    """A stream over an array of rows that are still JSON text."""

    __slots__ = ("_at", "_texts")
    has_texts = is_in_memory = True

    def __init__(self, texts: list[bytes]) -> None:
        super().__init__(is_array=True)
        self._texts = texts
        self._at = 0
        self.ordered = True

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing left."""
        return self._at >= len(self._texts)

    def is_exhausted(self) -> bool:
        return self.is_empty and not self.operations

    def source_texts(self, env: Env) -> list[bytes] | None:
        at = self._at
        if at >= len(self._texts):
            return None
        self._at = at + MAX_CHUNK
        return self._texts[at : at + MAX_CHUNK]


class IteratorStream(Stream):
    """Rows from a Python iterator of chunks (made by terms such as range, union or fold)."""

    __slots__ = ("_chunks",)

    def __init__(self, chunks: Iterator[Rows], is_array: bool = False, is_infinite: bool = False) -> None:
        super().__init__(is_array=is_array, is_infinite=is_infinite)
        self._chunks = chunks

    def source_chunk(self, env: Env) -> Rows | None:
        return next(self._chunks, None)

    def close(self) -> None:
        close = getattr(self._chunks, "close", None)
        if close is not None:
            close()


class PartialResultStream(Stream):
    """The partial result of a terminal for one part (see `parts`): rows, or (group, rows) pairs."""

    __slots__ = ("_result",)
    is_stored = True

    def __init__(self, result: Any, grouped: bool) -> None:
        super().__init__()
        self._result = result
        self.grouped = grouped

    def source_chunk(self, env: Env) -> Any:
        result, self._result = self._result, None
        if result is None or not self.grouped:
            return result
        return {hashable_key(group): (group, rows) for group, rows in result}


class AggregationState:
    """The running state of an aggregation, per group if the stream is grouped. A `StreamConsumer`."""

    __slots__ = ("_accumulator", "_groups", "_terminal")
    streams_rows = is_full = False

    def __init__(self, env: Env, terminal: Terminal, grouped: bool) -> None:
        self._terminal = terminal
        self._accumulator = None if grouped else terminal.begin(env)
        self._groups: dict[Any, tuple[Any, Any]] | None = {} if grouped else None

    def read(self, env: Env, stream: Stream) -> None:
        terminal = self._terminal
        stream.terminal_reads = terminal.reads()
        terminal.attach(stream)
        if self._groups is None:
            for rows in stream.chunks(env):
                if rows:
                    self._accumulator = terminal.step(env, self._accumulator, rows)
            return
        for chunk in stream.chunks(env):
            if chunk.__class__ is list:
                continue  # an empty chunk; more is to come
            self._add_groups(env, chunk)
            if stream.is_stored:
                convert_at_path(check_array_size, env, len(self._groups), ())  # RethinkDB checks each shard separately
            else:
                check_group_count(env, len(self._groups))

    def _add_groups(self, env: Env, chunk: dict[Any, tuple[Any, Rows]]) -> None:
        terminal, groups = self._terminal, self._groups
        assert groups is not None
        for key, (group, rows) in stepwise(chunk.items(), env.pace):
            if not rows:
                continue  # RethinkDB makes no group for rows that were all filtered away
            found = groups.get(key)
            accumulator = terminal.step(env, terminal.begin(env) if found is None else found[1], rows)
            if accumulator is not NO_ROWS:
                groups[key] = (group if found is None else found[0], accumulator)

    def value(self, env: Env) -> Any:
        """Returns the final value, or Grouped with one value per group."""
        end = self._terminal.end
        if self._groups is None:
            return end(env, self._accumulator)
        groups = stepwise(self._groups.items(), env.pace)
        return Grouped({key: (group, end(env, group_value)) for key, (group, group_value) in groups})

    def part(self, env: Env) -> AggregationState | None:
        split = self._terminal.split_for_parallel_scan()
        return None if split is None else AggregationState(env, split[0], self._groups is not None)

    def partial_result(self, env: Env) -> Any:
        value = self.value(env)
        return value if self._groups is None else list(value.groups.values())

    def add(self, env: Env, result: Any) -> None:
        terminal = self._terminal
        split = terminal.split_for_parallel_scan()
        assert split is not None
        self._terminal = split[1]
        self.read(env, PartialResultStream(result, self._groups is not None))
        self._terminal = terminal


def run_terminal(env: Env, stream: Stream, terminal: Terminal) -> Any:
    """Aggregates a whole stream. A grouped stream returns Grouped with one result per group."""
    state = AggregationState(env, terminal, stream.grouped)
    read_all(env, stream, state)
    return state.value(env)


def to_list(env: Env, stream: Stream, blamed: Path | None = ()) -> Any:
    """Reads all rows into an array, within the array limit; Grouped arrays for a grouped stream.

    `blamed` is the error path if the limit is exceeded: by default empty, as in RethinkDB; None for the calling term.
    """
    if stream.grouped:
        return run_terminal(env, stream, _ToArrays())
    if env.parts is not None and stream.scan is not None:
        return run_terminal(env, stream, ToArray())
    out: Rows = []
    for rows in stream.chunks(env):
        out += rows
        convert_at_path(check_array_size, env, len(out), blamed)
    return out


def array_texts(env: Env, stream: Stream) -> list[bytes]:
    """Like `to_list`, but returns JSON texts, reusing the stored text of unmodified rows."""
    stream.reject_infinite()
    array = TextCollector()
    read_all(env, stream, array)
    return array.texts


class TextCollector:
    """The `StreamConsumer` of `array_texts`."""

    __slots__ = ("texts",)
    streams_rows, is_full = True, False

    def __init__(self) -> None:
        self.texts: list[bytes] = []

    def read(self, env: Env, stream: Stream) -> None:
        while (texts := stream.texts(env)) is not None:
            self.add(env, texts)
            env.fibers.maybe_yield()

    def part(self, env: Env) -> TextCollector:
        return TextCollector()

    def partial_result(self, env: Env) -> list[bytes]:
        return self.texts

    def add(self, env: Env, result: list[bytes]) -> None:
        self.texts += result
        check_array_size(env, len(self.texts))


class CollectRows(Terminal):
    """Collects all rows into a list."""

    __slots__ = ()

    def begin(self, env: Env) -> Rows:
        return []

    def step(self, env: Env, accumulator: Rows, rows: Rows) -> Rows:
        accumulator += rows
        return accumulator


class ToArray(CollectRows):
    """Collects all rows into a list, within the array limit."""

    __slots__ = ()

    def step(self, env: Env, accumulator: Rows, rows: Rows) -> Rows:
        accumulator += rows
        convert_at_path(check_array_size, env, len(accumulator), ())  # RethinkDB reports an empty backtrace
        return accumulator

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return CollectRows(), self


class _ToArrays(Terminal):
    """The rows of each group; the array limit holds for all of them together."""

    __slots__ = ("_size",)

    def __init__(self) -> None:
        self._size = 0

    def begin(self, env: Env) -> Rows:
        return []

    def step(self, env: Env, accumulator: Rows, rows: Rows) -> Rows:
        accumulator += rows
        self._size += len(rows)
        if self._size > env.array_limit:
            raise ReqlResourceLimitError(
                f"Grouped data over size limit `{env.array_limit}`.  "
                "Try putting a reduction (like `.reduce` or `.count`) on the end.",
                (),
            )
        return accumulator


def materialize_if_array(env: Env, stream: Stream) -> Any:
    """Materializes an array-backed stream as an array, and returns other streams unchanged (val_t's constructor)."""
    if stream.is_array and not stream.grouped:
        return to_list(env, stream, blamed=None)
    return stream


def as_stream(env: Env, value: Any, at: int = 0) -> Stream:
    """Converts any sequence to a Stream that the caller may add operations to. `at` is its argument position."""
    if value.__class__ is list:
        check_batch_options(env)
        return ArrayStream(value)
    if isinstance(value, Stream):
        return value
    if value.__class__ is Selection:
        return value.stream  # type: ignore[no-any-return]
    if value.__class__ is Table or value.__class__ is TableSlice:
        return slice_stream(env, value)
    if value.__class__ in DATUM_TYPES or value is d.MINVAL or value is d.MAXVAL:
        d.fail_typed(value, f"Cannot convert {d.type_name(value)} to SEQUENCE")
    error = wrong_kind("SEQUENCE", value)
    error.at = at
    raise error


def ungrouped_stream(env: Env, value: Any, at: int = 0) -> Stream:
    """`as_stream` for terms that read rows themselves, which cannot be done with the groups of a grouped stream."""
    stream = as_stream(env, value, at)
    if stream.grouped:
        raise ReqlQueryLogicError(
            "Cannot treat the output of `group` as a stream (did you mean to `ungroup`?).", stream.path
        )
    return stream


def as_rows(env: Env, value: Any) -> Any:
    """Returns the value unchanged, but rejects a non-sequence before later arguments are evaluated."""
    if value.__class__ is not list and not is_sequence(value):
        try:
            as_stream(env, value)
        except ReqlError as error:
            if error.at is None:
                error.at = THE_TERM
            raise
    return value


def slice_stream(env: Env, value: Any) -> Stream:
    """The rows of a table or slice."""
    part = value if value.__class__ is TableSlice else TableSlice(value)
    return part.table.source.stream(env, part.table, part)  # type: ignore[no-any-return]


def as_selection(env: Env, value: Any) -> Selection:
    """Rows that can be written to: a selection, slice or table."""
    if value.__class__ is Selection:
        return value
    if value.__class__ is Table:
        return Selection.of(value, slice_stream(env, value))
    if value.__class__ is TableSlice:
        return Selection.of(value.table, slice_stream(env, value))
    raise wrong_kind("SELECTION", value)


def is_sequence(value: Any) -> bool:
    """Whether the value is convertible to a sequence without being a datum."""
    return isinstance(value, (Stream, Selection, Table, TableSlice))


def is_selection(value: Any) -> bool:
    return isinstance(value, (Selection, Table, TableSlice))


def preserve_selection(value: Any, stream: Stream, env: Env, condition: Condition | None) -> Any:
    """Wraps the result of a filtering term, which stays a selection if its input was one.

    `condition` is the term's test of each row. It is None only if there is none, as when rows are chosen by position.
    """
    if isinstance(value, Selection):
        table, conditions = value.table, value.conditions
    elif isinstance(value, (Table, TableSlice)):
        table, conditions = value if isinstance(value, Table) else value.table, stream.conditions
    else:
        return materialize_if_array(env, stream)
    return Selection(table, stream, conditions if condition is None else (*conditions, condition))


def grouped_value(env: Env, value: Any) -> Grouped | None:
    """The value as grouped data if it is grouped data or a grouped stream (maybe_as_promiscuous_grouped_data)."""
    if value.__class__ is Grouped:
        return value
    if isinstance(value, Stream) and value.grouped:
        return to_list(env, value)  # type: ignore[no-any-return]
    return None


def over_groups(env: Env, grouped: Grouped, apply: Callable[[Any], Any]) -> Grouped:
    """Applies a term to each group's value (op_term_t::term_eval)."""
    out: dict[Any, tuple[Any, Any]] = {}
    for key, (group, group_value) in grouped.groups.items():
        env.pace()
        out[key] = (group, as_datum(env, apply(group_value)))
    return Grouped(out)


def chunked(rows: Sequence[Any]) -> Iterator[Rows]:
    for at in range(0, len(rows), MAX_CHUNK):
        yield list(rows[at : at + MAX_CHUNK])
