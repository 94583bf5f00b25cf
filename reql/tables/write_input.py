"""Reads the rows that a write or `for_each` consumes, all from the state at which the term began.

    t.insert(t.without("id"))     the scan does not see the copies that it creates
    t.for_each(write)             likewise for the sequence; each write reads the state after the previous one

As in RethinkDB, a batch of rows is read before any of it is written. If reading fails, for example on a type error in a
filter, nothing of that batch is written.

The state is kept only while more may be read, so a short write needs no view.
"""

from collections.abc import Generator, Iterator
from contextlib import closing

from rewinddb.model.json_size import min_json_size
from rewinddb.reql.context.env import Env
from rewinddb.reql.streams.batches import DEFAULT_BATCH_BYTES
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.stream_base import Stream


def write_chunks(env: Env, stream: Stream, function_reads: bool = False) -> Iterator[Rows]:
    """Yields the chunks of a write's input. `function_reads` means that the write itself may read tables."""
    chunks = stream.chunks(env)
    while True:
        batch, reads_more = _next_batch(env, chunks, stream)
        if not batch:
            return
        if reads_more or function_reads:
            env.prepare_rows()
        else:
            env.end_state()
        yield from batch


def for_each_chunks(env: Env, stream: Stream) -> Generator[Rows]:
    """Yields the chunks of a sequence between which the query runs other writes. The caller must close it."""
    chunks = stream.chunks(env)
    batch, reads_more = _next_batch(env, chunks, stream)
    if not reads_more:
        yield from batch
        yield from chunks
        return
    with closing(env.prepare_rows().retain()) as state:
        while batch:
            yield from batch
            batch, _ = state.run(_next_batch, env, chunks, stream)


def _next_batch(env: Env, chunks: Iterator[Rows], stream: Stream) -> tuple[list[Rows], bool]:
    """Returns the next chunks, which are none at the end, and whether later ones may read a table."""
    batch = []
    size = 0
    for rows in chunks:
        batch.append(rows)
        if stream.is_over() or (stream.is_in_memory and not stream.operations):
            break
        text = stream.text_of(rows[0]) if rows else None  # of a row that was not decoded whole
        size += len(rows) * (len(text) if text else min_json_size(rows[:1], env.fibers.maybe_yield))
        if size >= DEFAULT_BATCH_BYTES:
            return batch, True
    return batch, False
