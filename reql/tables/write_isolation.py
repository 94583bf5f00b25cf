"""Keeps a write query from reading its own writes, by pinning the state from before its first write.

    t.insert(t.without("id"))     the scan does not see the copies that it creates
    t.for_each(write)             likewise for the sequence; each write reads the state before that write

As in RethinkDB, a batch of rows is read before any of it is written. If reading fails, for example on a type error in a
filter, nothing of that batch is written.

The state is pinned only if more may be read after the first row is written, so short writes pay nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rewinddb.model.errors import ReqlNonExistenceError
from rewinddb.model.json_size import min_json_size
from rewinddb.reql.context.atomic import abort_if_atomic
from rewinddb.reql.context.env import Env
from rewinddb.reql.streams.batches import DEFAULT_BATCH_BYTES
from rewinddb.reql.streams.row_sources import Rows, Stream
from rewinddb.reql.syntax.registry import CONSTANT_NOW
from rewinddb.reql.tables.stored_tables import PrimaryKeyLookup, TableScan


class WriteIsolation:
    """Context manager that pins the state for one write."""

    __slots__ = ("_env", "_live", "_snapshot")

    def __init__(self, env: Env) -> None:
        self._env = env
        self._live = env.data
        self._snapshot: Any = None

    def __enter__(self) -> WriteIsolation:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is not None:
            self._env.data = self._live
            self._env.read_prepared = False  # it applied to the pinned state
            snapshot.close()
        if isinstance(error, ReqlNonExistenceError):  # `default` would catch it, and keep a part of the write
            abort_if_atomic(self._env, error)

    def pin(self) -> None:
        """Makes the query read the current state from now on."""
        if self._snapshot is None:
            self._env.prepare_read()
            self._snapshot = self._env.data = self._live.hold()

    def chunks(self, stream: Stream, is_isolated: bool = False) -> Iterator[Rows]:
        """Yields the chunks of a write's input. `cannot_see_own_writes` means that the stream cannot see the writes."""
        chunks = stream.chunks(self._env)
        while batch := self._batch(chunks, stream, is_isolated):
            yield from batch

    def _batch(self, chunks: Iterator[Rows], stream: Stream, is_isolated: bool = False) -> list[Rows]:
        """Reads the next batch before any of it is written. Empty at the end."""
        batch = []
        size = 0
        for rows in chunks:
            batch.append(rows)
            if not _may_have_more(stream):
                break
            if self._snapshot is None and not is_isolated:
                self.pin()
            text = stream.text_of(rows[0]) if rows else None  # of a row that was not decoded whole
            size += len(rows) * (len(text) if text else min_json_size(rows[:1], self._env.fibers.maybe_yield))
            if size >= DEFAULT_BATCH_BYTES:
                break
        return batch

    def chunks_for_queries(self, stream: Stream) -> Iterator[Rows]:
        """Like `chunks`, for writes that are subqueries: each of them reads the live state."""
        env = self._env
        chunks = stream.chunks(env)
        is_prepared = env.read_prepared
        while True:
            was_pinned = self._snapshot is not None
            if was_pinned:
                is_prepared, env.data = env.read_prepared, self._snapshot
            try:
                batch = self._batch(chunks, stream)
            finally:
                if self._snapshot is not None:
                    env.data, env.read_prepared = self._live, is_prepared or not was_pinned
            if not batch:
                return
            yield from batch


def _may_have_more(stream: Stream) -> bool:
    """Whether there may be more to read."""
    return not stream.is_over() and (not stream.is_in_memory or bool(stream.operations))


def cannot_see_own_writes(stream: Stream) -> bool:
    """Whether a stream cannot meet its own rows again while they are modified.

    This holds for reads in primary key order, since a write cannot change a row's key.
    """
    return isinstance(stream, (TableScan, PrimaryKeyLookup)) and all(
        operation.is_deterministic_filter if operation.func is None else not operation.func.determinism & ~CONSTANT_NOW
        for operation in stream.operations
    )
