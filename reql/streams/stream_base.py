"""The base class of streams: rows pulled in chunks through a pipeline of operations.

A stream has one reader, and `maybe_yield` is called between chunks, never within a row. A chunk is a list of datums.
After a `group` operation it is a dict from hashable group to (group, rows), and later operations apply to the rows of
each group.
"""

from collections.abc import Iterator
from itertools import repeat
from math import inf, prod
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.index_function import Decode, Fields
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import CHECK_JSON_SIZE, MAX_TEXT_BYTES
from rewinddb.model.values.lazy_row import MIN_LAZY_BYTES
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.missing_field import MissingFieldError
from rewinddb.reql.runtime.partial_decoding import (
    CachedRows,
    PartialRows,
    decode_all,
    decode_without,
    decoder,
    is_worth_partial_decoding,
    path_decoder,
)
from rewinddb.reql.runtime.read_paths import NO_FIELDS
from rewinddb.reql.runtime.stored_values import Conditions, Value
from rewinddb.reql.streams.operations import Operation, Rows, reads_of
from rewinddb.reql.streams.row_edits import edits_of
from rewinddb.reql.syntax.chunk_size import FULL_CHUNKS, ChunkSize

FIRST_CHUNK: Final = 16
MAX_CHUNK: Final = 256

INFINITE_STREAM_MESSAGE: Final = (
    "Cannot use an infinite stream with an aggregation function (`reduce`, `count`, etc.) or coerce it to an array."
)
INFINITE_FEED_MESSAGE: Final = (
    "Cannot call a terminal (`reduce`, `count`, etc.) on an infinite stream (such as a changefeed)."
)


class Stream(Value):
    """Base class of streams. `operations` are applied to the rows of `source_chunk` or `source_texts`.

    Attributes:
        is_array: The stream is backed by an array, so the term's value is an ARRAY (RethinkDB's as_array).
        is_infinite: It never ends by itself.
        ordered: The row order is significant.
        path: The term that created or last modified it, which is blamed for errors in the stream itself.
    """

    __slots__ = (
        "_decode",
        "_expanding",
        "_growth",
        "_is_size_bounded",
        "_partial",
        "_prefilter",
        "chunk_size",
        "grouped",
        "is_array",
        "is_infinite",
        "operations",
        "ordered",
        "path",
        "terminal_reads",
    )  # fmt: skip
    type_label = "SEQUENCE"
    has_texts = False
    row_bytes = 0  # size of the longest row's text, if known without the texts
    scan: Any = None  # the source `RangeSource`, if each row derives from one row of it
    is_in_memory = False  # whether the source rows are in memory rather than in a table
    is_stored = False  # whether the rows come from tables, which RethinkDB would process on its shards

    def __init__(self, is_array: bool = False, is_infinite: bool = False, path: Path | None = None) -> None:
        self.operations: list[Operation] = []
        self.grouped = False
        self.is_array = is_array
        self.is_infinite = is_infinite
        self.ordered = False
        self.path = path
        self.chunk_size = FULL_CHUNKS
        self.terminal_reads: Fields | None = None  # the fields that the final aggregation reads, if known
        self._decode: Decode | None = None
        self._growth = inf  # maximum output size as a multiple of the stored row
        self._is_size_bounded = False  # whether the rows can be serialized without a size check
        self._partial: PartialRows | None = None  # the last chunk, if it was partially decoded
        self._expanding: list[tuple[Iterator[Rows], int]] = []  # (pending chunks, index of their next operation)
        self._prefilter: tuple[int, Decode] | None = None  # see `_plan_prefilter`

    def source_chunk(self, env: Env) -> Rows | None:
        """Returns the next rows before operations, or None at the end. An empty list means none yet."""
        texts = self.source_texts(env)
        return None if texts is None else list(map(d.loads, texts))

    def source_texts(self, env: Env) -> list[bytes] | None:
        """The next rows as JSON texts, where the source has them; only called when `has_texts`."""
        raise NotImplementedError

    def source_rows(self, env: Env) -> list[bytes] | CachedRows | None:
        """Like `source_texts`, but may return rows that have only the `fields`."""
        return self.source_texts(env)

    def source_count(self, env: Env) -> int | None:
        """Skips the next rows and returns their count, or None at the end. Only called when `has_texts`."""
        texts = self.source_texts(env)
        return None if texts is None else len(texts)

    @property
    def conditions(self) -> Conditions:
        """For a stream that reads a table, what it requires of a row besides its primary key, which never changes."""
        return ()

    @property
    def ends_batch(self) -> bool:
        """Whether the rows returned so far should be sent before more are read."""
        return False

    def is_over(self) -> bool:
        """Whether the stream is already known to have no more rows."""
        return False

    def is_exhausted(self) -> bool:
        """Whether RethinkDB would know without reading that it is empty (its is_exhausted). Used by `order_by`."""
        return False

    def close(self) -> None:
        """Releases the source's resources."""

    def keeps_texts(self) -> bool:
        """Whether its output rows are unmodified stored rows."""
        return self.has_texts and not self.grouped and all(operation.keeps_rows for operation in self.operations)

    def expect(self, rows: int) -> None:
        """Hints that at most this many rows will be read, so that the source need not read ahead."""

    def expect_output(self, rows: int) -> None:
        """Like `expect`, for the rows that the operations return."""
        if not self.operations:
            self.expect(rows)

    @property
    def left_input(self) -> Stream | None:
        """For a join that is not an operation, the stream whose rows it has in the field `left`."""
        return None

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        """Limits the chunk size of this stream and of its input streams."""
        self.chunk_size = chunk_size

    def add(self, operation: Operation) -> Stream:
        self.operations.append(operation)
        self.path = operation.path
        if operation.kind == "group":
            self.grouped = True
        return self

    def chunk(self, env: Env) -> Any:
        """The next rows after all operations, None at the end."""
        if self._expanding:
            rows = self._expanded(env)
            if rows is not None:
                return rows
        if self.has_texts and (self.operations or self.terminal_reads is not None):
            return self._decoded(env)
        rows = self.source_chunk(env)
        if rows is None or not self.operations:
            return rows
        if self.row_bytes and self._growth == inf:
            growth = prod(operation.growth(env) for operation in self.operations)
            self._growth = min(growth, float(MAX_TEXT_BYTES))
            self._is_size_bounded = self._growth * self.row_bytes < MAX_TEXT_BYTES
        if len(rows) > self.chunk_size.rows:
            return self._operate_in_chunks(env, rows)
        return self._operate(env, rows, 0)

    def _decoded(self, env: Env, is_sent: bool = False) -> Any:
        """Returns the next rows after all operations, decoding only the fields that they need."""
        texts = self.source_rows(env)
        if texts is None:
            return None
        if not isinstance(texts, list):
            return self._operate_on_cached(env, texts)
        if not self.operations and not is_worth_partial_decoding(texts):
            self._partial = None
            return decode_all(texts)
        if len(texts) > self.chunk_size.rows:
            return self._operate_in_chunks(env, decode_all(texts))
        decode = self._decode
        if decode is None:
            decode = decode_all
            if len(texts) >= FIRST_CHUNK or is_worth_partial_decoding(texts):
                self._decode = self._decoder(texts)
                self._growth = prod(operation.growth(env) for operation in self.operations)
                if self._decode is decode_all:
                    self._prefilter = self._plan_prefilter()
                if is_worth_partial_decoding(texts):
                    decode = self._decode
        self._is_size_bounded = bool(texts) and self._growth * max(map(len, texts)) < MAX_TEXT_BYTES
        if self._is_size_bounded:
            CHECK_JSON_SIZE.set(False)
        outer, env.stored = env.stored, None
        try:
            begin = 0
            if self._prefilter is not None and is_worth_partial_decoding(texts):
                begin, texts = self._apply_prefilter(env, *self._prefilter, texts)
            if decode is not decode_all or not texts or len(texts[0]) < MIN_LAZY_BYTES:
                rows = decode(texts)
            elif edits := edits_of(env, self.operations[begin:], texts[0], is_sent=is_sent):
                self._partial = None
                sources, rows = edits.split(texts)
                return edits.join(env, sources, self._operate(env, rows, begin))
            else:
                rows = decode_without(texts, self._dropped(begin))
            known = PartialRows(rows, texts)
            if decode is decode_all:
                self._partial = None
                env.stored = known if self.is_stored else None
            else:
                self._partial = known
            return self._operate(env, rows, begin)
        except MissingFieldError:
            if decode is decode_all:
                raise
            return self._operate(env, decode_all(texts), 0)  # the error shows the row, so it has to be whole
        finally:
            env.stored = outer
            CHECK_JSON_SIZE.set(env.checks_text_size)

    def _operate_on_cached(self, env: Env, cached: CachedRows) -> Any:
        self._partial, self._is_size_bounded = PartialRows(cached.rows, cached), False
        outer, env.stored = env.stored, None
        try:
            return self._operate(env, cached.rows, 0)
        except MissingFieldError:  # the error shows the row, so it has to be whole
            return self._operate(env, decode_all(cached), 0)
        finally:
            env.stored = outer

    def _plan_prefilter(self) -> tuple[int, Decode] | None:
        """Returns the number of leading filter operations, and a decoder for the fields that they read.

        If later operations need whole rows, only the rows that pass these filters are fully decoded.
        """
        fields: Fields = NO_FIELDS
        count = 0
        for operation in self.operations:
            read = operation.reads()
            if not operation.keeps_rows or operation.kind == "group" or read is None:
                break
            fields |= read
            count += 1
        return (count, decoder(fields)) if count else None

    def _apply_prefilter(self, env: Env, count: int, decode: Decode, texts: list[bytes]) -> tuple[int, list[bytes]]:
        """Applies the first `count` operations. Returns the next operation's index and the remaining texts."""
        rows = decode(texts)
        try:
            left = self._operate(env, rows, 0, count)
        except MissingFieldError:  # its message needs the whole row
            return 0, texts
        if len(left) * 4 > len(rows) * 3 and len(texts[0]) < MIN_LAZY_BYTES:
            self._prefilter = None  # decoding nearly all small rows twice is slower
        return count, texts_of(left, rows, texts)

    def fields(self) -> Fields | None:
        """Returns the source fields that the pipeline reads; None for all or unknown."""
        needed: Fields = NO_FIELDS
        for operation in self.operations:
            read = operation.reads()
            if read is None:
                return None
            needed |= read
            if not operation.keeps_rows:
                return needed
        return None if self.terminal_reads is None else needed | self.terminal_reads

    def _decoder(self, texts: list[bytes]) -> Decode:
        """Chooses the decoder for a stream that begins with these rows."""
        fields = self.fields()
        if fields is None:
            return decode_all
        if texts and len(texts[0]) >= MIN_LAZY_BYTES and (reads := reads_of(self.operations, self.terminal_reads)):
            return path_decoder(reads.tree, reads.required)
        return decoder(fields)

    def _dropped(self, at: int) -> list[str]:
        """Returns the fields that the operation at this index removes unread."""
        return (self.operations[at].drops() if at < len(self.operations) else None) or []

    def restore_full_row(self, error: ReqlError) -> None:
        """Makes an error about a partially decoded row of the last chunk show the whole row."""
        if error.__class__ is MissingFieldError and self._partial is not None:
            error.restore_full_row(self._partial.rows, self._partial.texts)

    def text_of(self, row: Any) -> bytes | None:
        """Returns the text of a row of the last chunk, if that was partially decoded."""
        return None if self._partial is None else self._partial.text_of(row)

    def _operate(self, env: Env, rows: Any, begin: int, end: int | None = None) -> Any:
        """Applies the operations in [begin, end) to the rows."""
        operations = self.operations
        for at in range(begin, len(operations) if end is None else end):
            operation = operations[at]
            try:
                if rows.__class__ is dict:
                    rows = {key: (group, operation.apply(env, kept)) for key, (group, kept) in rows.items()}
                elif operation.expands:
                    self._expanding.append((operation.expand(env, rows), at + 1))
                    rows = self._expanded(env)
                    return [] if rows is None else rows
                else:
                    rows = operation.apply(env, rows)
            except ReqlError as error:
                if error.path is None:
                    error.path = operation.path
                raise
        return rows

    def _operate_in_chunks(self, env: Env, rows: Rows) -> Any:
        """Applies all operations to one chunk of the rows, and queues the rest."""
        self._partial = None
        self._is_size_bounded = False
        self._expanding.append((self._split_chunks(rows), 0))
        return self._expanded(env)

    def _split_chunks(self, rows: Rows) -> Iterator[Rows]:
        at = 0
        while at < len(rows):
            end = at + self.chunk_size.rows
            yield rows[at:end]
            at = end

    def _expanded(self, env: Env) -> Any:
        """Returns the next rows of the pending expansions, or None if there are no more."""
        expanding = self._expanding
        while expanding:
            pending, at = expanding[-1]
            try:
                rows = next(pending, None)
            except ReqlError as error:
                if error.path is None:
                    error.path = self.operations[at - 1].path
                self.restore_full_row(error)  # too late to rerun with whole rows
                raise
            if rows is not None:
                return self._operate(env, rows, at)
            expanding.pop()
        return None

    def texts(self, env: Env) -> list[bytes] | None:
        """The next rows as JSON texts: as stored when nothing was done to them."""
        if self.has_texts:
            if not self.operations:
                return self.source_texts(env)
            if all(operation.keeps_rows for operation in self.operations):
                kept = self.filtered_chunk(env, NO_FIELDS)
                return None if kept is None else kept[1]
        rows = self._decoded(env, is_sent=True) if self.has_texts and not self._expanding else self.chunk(env)
        if rows is None:
            return None
        if (self._is_size_bounded and not env.has_copies) or (
            self.operations and self.operations[-1].pairs_stored_rows
        ):
            CHECK_JSON_SIZE.set(False)
        texts = list(map(d.dumps, rows if len(rows) <= MAX_CHUNK else stepwise(rows, env.pace), repeat(env.pace)))
        CHECK_JSON_SIZE.set(env.checks_text_size)
        return texts

    def filtered_chunk(self, env: Env, reads: Fields) -> tuple[Rows, list[bytes]] | None:
        """Returns the next rows that pass the operations, and their texts. Only called when `keeps_texts`.

        `reads` are the fields that the caller needs; others may or may not be decoded.
        """
        texts = self.source_texts(env)
        return None if texts is None else self.filtered(env, texts, reads)

    def filtered(self, env: Env, texts: list[bytes], reads: Fields) -> tuple[Rows, list[bytes]]:
        """Like `filtered_chunk`, for texts that the caller has taken from the source."""
        decode = self._decode
        if decode is None:
            self.terminal_reads = reads
            decode = decode_all
            if len(texts) >= FIRST_CHUNK or is_worth_partial_decoding(texts):
                self._decode = self._decoder(texts)
                if is_worth_partial_decoding(texts):
                    decode = self._decode
        rows = decode(texts)
        left = self._operate(env, rows, 0)
        return left, texts_of(left, rows, texts)

    def chunks(self, env: Env, as_texts: bool = False) -> Iterator[Any]:
        """Iterates over all chunks, yielding to the scheduler in between. Raises for an infinite stream."""
        self.reject_infinite()
        check_batch_options(env)
        maybe_yield = env.fibers.maybe_yield
        read = self.texts if as_texts else self.chunk
        while (rows := read(env)) is not None:
            yield rows
            maybe_yield()

    def reject_infinite(self) -> None:
        """Raises if the stream is infinite."""
        if self.is_infinite:
            raise ReqlQueryLogicError(INFINITE_FEED_MESSAGE if self.notes() else INFINITE_STREAM_MESSAGE, self.path)

    def rows(self, env: Env) -> Iterator[Any]:
        """All rows to the end; not for grouped streams."""
        for chunk in self.chunks(env):
            yield from chunk

    def notes(self) -> list[int]:
        """The notes of a response from this stream; only changefeeds have any."""
        return []

    def describe(self) -> str:
        return "VALUE SEQUENCE"


def texts_of(left: Rows, rows: Rows, texts: list[bytes]) -> list[bytes]:
    """Returns the texts or the keys of `left`, a subset of `rows`."""
    if len(left) == len(rows):
        return texts
    ids = set(map(id, left))
    return [text for text, row in zip(texts, rows, strict=True) if id(row) in ids]


def check_batch_options(env: Env) -> None:
    """Raises any error in the batch options as an error of the term that reads the stream."""
    if env.batch_error is not None:
        env.batch_error.path = None
        raise env.batch_error


def check_group_count(env: Env, count: int) -> None:
    """Enforces the array limit on groups that RethinkDB gathers in one place, including its off-by-one."""
    if count >= env.array_limit:
        raise ReqlResourceLimitError(f"Too many groups (> {env.array_limit}).", ())
