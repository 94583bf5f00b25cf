"""Reads the rows that a write or `for_each` consumes, all from the state at which the term began.

    t.insert(t.without("id"))     the scan does not see the copies that it creates
    t.for_each(write)             likewise for the sequence; each write reads the state after the previous one

As in RethinkDB, a batch of rows is read before any of it is written. If reading fails, for example on a type error in a
filter, nothing of that batch is written.

The state is kept only while more may be read, so a short write needs no view.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import partial
from itertools import repeat
from operator import itemgetter
from typing import NamedTuple

from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import min_json_size
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.env import Env
from rewinddb.reql.streams.batches import DEFAULT_BATCH_BYTES
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.row_sources import chunked
from rewinddb.reql.streams.stream_base import Stream, check_batch_options
from rewinddb.reql.tables.stored_tables import TableScan

type SelectedRow = tuple[bytes, bytes]
"""(encoded primary key, the row's text when it was selected)"""


class _Batch(NamedTuple):
    rows: Rows
    reads_more: bool  # whether later rows may come from a table
    is_last: bool


def inserted_chunks(env: Env, stream: Stream) -> Iterator[tuple[Rows, bool]]:
    """Yields the chunks of an insert's input, each with whether it is known to be the last."""
    return _in_batches(env, stream, stream.chunks(env), partial(_estimated_bytes, env, stream), keeps_state=False)


def selected_chunks(
    env: Env, stream: Stream, primary_key: str, keeps_state: bool
) -> Generator[tuple[list[SelectedRow], bool]]:
    """Like `inserted_chunks`, for a selection. The caller must close it.

    `keeps_state` means that the write itself may read tables.
    """
    chunks = _in_batches(env, stream, _with_texts(env, stream, primary_key), _text_bytes, keeps_state)
    if not isinstance(stream, TableScan) or (watch := stream.watch(env)) is None:
        yield from chunks
        return
    with closing(watch):
        for rows, is_last in chunks:
            watch.offer(rows)
            yield rows, is_last


def for_each_chunks(env: Env, stream: Stream) -> Generator[Rows]:
    """Yields the chunks of a sequence between which the query runs other writes. The caller must close it."""
    chunks = stream.chunks(env)
    next_batch = partial(_next_batch, stream, chunks, partial(_estimated_bytes, env, stream))
    batch = next_batch()
    if not batch.reads_more:
        yield batch.rows
        if not batch.is_last:
            yield from chunks
        return
    with closing(env.prepare_rows().retain()) as state:
        yield batch.rows
        while not batch.is_last:
            batch = state.run(next_batch)
            yield batch.rows


def _in_batches(
    env: Env, stream: Stream, chunks: Iterator[Rows], size_of: Callable[[Rows], int], keeps_state: bool
) -> Iterator[tuple[Rows, bool]]:
    is_last = False
    while not is_last:
        rows, reads_more, is_last = _next_batch(stream, chunks, size_of)
        if not rows:
            continue
        if reads_more or keeps_state:
            env.prepare_rows()
        else:
            env.end_state()
        *earlier, last = chunked(rows)
        yield from zip(earlier, repeat(False))  # noqa: FBT003
        yield last, is_last


def _next_batch(stream: Stream, chunks: Iterator[Rows], size_of: Callable[[Rows], int]) -> _Batch:
    batch: Rows = []
    size = 0
    for rows in chunks:
        batch += rows
        if stream.is_over():
            break
        if stream.is_in_memory and not stream.operations:
            return _Batch(batch, reads_more=False, is_last=stream.is_exhausted())
        size += size_of(rows)
        if size >= DEFAULT_BATCH_BYTES:
            return _Batch(batch, reads_more=True, is_last=False)
    return _Batch(batch, reads_more=False, is_last=True)


def _estimated_bytes(env: Env, stream: Stream, rows: Rows) -> int:
    text = stream.text_of(rows[0]) if rows else None  # of a row that was not decoded whole
    return len(rows) * (len(text) if text else min_json_size(rows[:1], env.fibers.maybe_yield))


def _text_bytes(rows: list[SelectedRow]) -> int:
    return sum(map(len, map(itemgetter(1), rows)))


def _with_texts(env: Env, stream: Stream, primary_key: str) -> Iterator[list[SelectedRow]]:
    """Yields the chunks of a selection. Stored rows are decoded only as far as its filters and the key need."""
    key_of = itemgetter(primary_key)
    if not stream.keeps_texts():
        for rows in stream.chunks(env):
            yield [(primary_key_bytes(key_of(row)), d.dumps(row, env.pace)) for row in rows]
        return
    check_batch_options(env)
    while (found := stream.filtered_chunk(env, frozenset({primary_key}))) is not None:
        rows, texts = found
        yield list(zip(map(primary_key_bytes, map(key_of, rows)), texts, strict=True))
        env.fibers.maybe_yield()
