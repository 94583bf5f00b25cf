"""The `union` term: interleaves, concatenates or merges streams (datum_stream/union, ordered_union)."""

import heapq
from collections import deque
from collections.abc import Callable
from typing import Any

from rewinddb.model.errors import Path, ReqlError, ReqlQueryLogicError
from rewinddb.model.pacing import stepwise
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.runtime.values import DATUM_TYPES, as_array
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.row_sources import (
    as_rows,
    grouped_value,
    materialize_if_array,
    over_groups,
    ungrouped_stream,
)
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.chunk_size import ChunkSize
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, combined_determinism, convert_argument, convert_at_path
from rewinddb.reql.syntax.registry import TERMS, special
from rewinddb.reql.syntax.traits import ALL, INLINABLE, PROPAGATES_ROWS
from rewinddb.reql.terms.sorting import compare_rows, evaluate_sort_keys


class UnionStream(Stream):
    """The rows of several streams: round-robin by chunk if interleaved, else concatenated."""

    __slots__ = ("_interleaved", "_keep_texts", "_waiting", "streams")

    def __init__(self, streams: list[Stream], interleaved: bool, path: Path) -> None:
        is_array = all(stream.is_array for stream in streams)
        super().__init__(is_array, any(stream.is_infinite for stream in streams), path)
        self.streams = streams
        self._waiting = deque(streams)
        self._interleaved = interleaved and not is_array
        self._keep_texts: bool | None = None  # None until determined

    @property
    def has_texts(self) -> bool:  # type: ignore[override]
        """Whether all rows are available as stored text."""
        keep_texts = self._keep_texts
        if keep_texts is None or self.is_infinite:  # a changefeed may have texts now and none later
            keep_texts = self._keep_texts = all(stream.keeps_texts() for stream in self.streams)
        return keep_texts

    def source_chunk(self, env: Env) -> Rows | None:
        return self._next(env, lambda stream: stream.chunk(env))

    def source_texts(self, env: Env) -> list[bytes] | None:
        return self._next(env, lambda stream: stream.texts(env))

    def _next(self, env: Env, read: Callable[[Stream], list[Any] | None]) -> list[Any] | None:
        """Reads the next chunk from the current stream."""
        waiting = self._waiting
        tried = 0
        while waiting:
            rows = read(waiting[0])
            if rows is None:
                ended = waiting.popleft()
                if env.feeds:  # nobody reads its changes any more
                    ended.close()
                continue
            if self._interleaved:
                waiting.rotate(-1)
                tried += 1
                if not rows and tried < len(waiting):
                    continue  # an idle changefeed does not block the others
            return rows
        return None

    @property
    def is_stored(self) -> bool:  # type: ignore[override]
        return all(stream.is_stored for stream in self.streams)

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        super().set_chunk_size(chunk_size)
        for stream in self.streams:
            stream.set_chunk_size(chunk_size)

    def notes(self) -> list[int]:
        return sorted({note for stream in self.streams for note in stream.notes()})

    def close(self) -> None:
        for stream in self.streams:
            stream.close()


class FeedUnion(UnionStream):
    """The changefeed of a union, with one combined state (union_datum_stream_t).

    It reports "initializing" with the first feed and "ready" with the last. Operations run before the states are
    combined, so a state that `pluck` has made unrecognizable is reported once per feed.
    """

    __slots__ = ("_has_begun", "_not_ready")

    def __init__(self, feeds: list[Stream], path: Path) -> None:
        super().__init__(feeds, interleaved=True, path=path)
        self._has_begun = False
        self._not_ready = len(feeds)

    def chunk(self, env: Env) -> Rows | None:
        rows: Rows | None = super().chunk(env)
        if rows is None or not self._not_ready:
            return rows
        return [
            row for row in rows if row.__class__ is not dict or "state" not in row or self._is_reported(row["state"])
        ]

    def _is_reported(self, state: Any) -> bool:
        if state == "ready":
            self._not_ready -= 1
            return self._not_ready == 0
        is_first, self._has_begun = not self._has_begun, True
        return is_first


class _MergeHead:
    """The next row of a stream in a k-way merge.

    Ties are left to the heap. `heapq` moves items as std::priority_queue does, so the order matches RethinkDB's.
    """

    __slots__ = ("compare", "reader", "row")

    def __init__(self, row: Any, reader: _RowIterator, compare: Callable[[Any, Any], int]) -> None:
        self.row = row
        self.reader = reader
        self.compare = compare

    def __lt__(self, other: _MergeHead) -> bool:
        return self.compare(self.row, other.row) < 0


class MergedStream(Stream):
    """Merges several sorted streams into one."""

    __slots__ = ("_compare", "_heads", "streams")

    def __init__(self, streams: list[Stream], compare: Callable[[Any, Any], int], path: Path) -> None:
        super().__init__(
            all(stream.is_array for stream in streams), any(stream.is_infinite for stream in streams), path
        )
        self.streams = streams
        self.ordered = True
        self._compare = compare
        self._heads: list[_MergeHead] | None = None

    def source_chunk(self, env: Env) -> Rows | None:
        if self._heads is None:
            self._heads = []
            for stream in self.streams:
                reader = _RowIterator(env, stream)
                for row in reader:
                    heapq.heappush(self._heads, _MergeHead(row, reader, self._compare))
                    break
        heads = self._heads
        out: Rows = []
        while heads and len(out) < self.chunk_size.rows:
            head = heapq.heappop(heads)
            row = head.row
            out.append(row)
            for following in head.reader:
                if self._compare(following, row) < 0:
                    raise ReqlQueryLogicError(
                        "The streams given as arguments are not ordered by given ordering.", self.path
                    )
                head.row = following
                heapq.heappush(heads, head)
                break
        return out or None

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        super().set_chunk_size(chunk_size)
        for stream in self.streams:
            stream.set_chunk_size(chunk_size)

    def close(self) -> None:
        for stream in self.streams:
            stream.close()


class _RowIterator:
    """Iterates over a stream's rows. A changefeed ends as soon as it has nothing ready."""

    __slots__ = ("_at", "_env", "_rows", "_stream")

    def __init__(self, env: Env, stream: Stream) -> None:
        self._env = env
        self._stream = stream
        self._rows: Rows = []
        self._at = 0

    def __iter__(self) -> _RowIterator:
        return self

    def __next__(self) -> Any:
        while self._at >= len(self._rows):
            rows = self._stream.chunk(self._env)
            if rows is None or (not rows and self._stream.notes()):
                raise StopIteration
            self._rows, self._at = rows, 0
            if not rows:
                self._env.fibers.maybe_yield()
        self._at += 1
        return self._rows[self._at - 1]


@special(Term.UNION, "union", "0..*", optargs={"interleave": None}, traits=PROPAGATES_ROWS | INLINABLE, lifts=ALL)
def union(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """`interleave`: true (as the rows come), false (one after the other), or what the streams are ordered by."""
    arguments, raw_optargs = compiler.split(raw, path)
    nodes = [compiler.child(argument, (*path, at), Term.UNION, at == 0) for at, argument in enumerate(arguments)]
    order = compiler.compile_optargs(TERMS[Term.UNION], raw_optargs, path).get("interleave")

    def run(env: Env) -> Any:
        values: list[Any] = []
        try:
            for node in nodes:
                value = node.run(env)
                if node.term == Term.ARGS:
                    values += convert_at_path(as_array, env, value, node.path)
                else:
                    values.append(
                        value if value.__class__ is Grouped else convert_argument(as_rows, env, value, len(values))
                    )
            grouped = grouped_value(env, values[0]) if values and values[0].__class__ not in DATUM_TYPES else None
            if grouped is not None:
                return over_groups(
                    env, grouped, lambda group_value: _union(env, [group_value, *values[1:]], order, path)
                )
            return _union(env, values, order, path)
        except ReqlError as error:
            if error.path is None:
                at = error.at
                error.path = nodes[at].path if isinstance(at, int) and 0 <= at < len(nodes) else path
            raise

    determinism = combined_determinism(nodes if order is None else [*nodes, order])
    return Node(run, Term.UNION, path, raw, determinism, arguments=nodes)


def _union(env: Env, values: list[Any], order: Node | None, path: Path) -> Any:
    streams = [ungrouped_stream(env, value, at) for at, value in enumerate(stepwise(values, env.pace))]
    if order is None:
        return materialize_if_array(env, UnionStream(streams, interleaved=True, path=path))
    if order.term == Term.MAKE_ARRAY:
        by = order.arguments
        if not by:
            return materialize_if_array(env, UnionStream(streams, interleaved=False, path=path))
    else:
        interleave = order.run(env)
        if interleave.__class__ is bool:
            return materialize_if_array(env, UnionStream(streams, interleave, path))
        by = [order]
    return materialize_if_array(env, MergedStream(streams, compare_rows(evaluate_sort_keys(env, by)), path))
