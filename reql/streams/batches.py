"""Splits a stream into response batches by row count, size and time.

The limits are query options with RethinkDB's names and defaults (rdb_protocol/batching.cc).
"""

from math import inf
from typing import Any, Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import NO_ENV, Env
from rewinddb.reql.runtime.values import as_integer, as_number
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.chunk_size import FULL_CHUNKS, fitting_rows

DEFAULT_BATCH_BYTES: Final = 1 << 20
DEFAULT_BATCH_SECONDS: Final = 0.5
MAX_SUSPENDED_BYTES: Final = 32 << 20
UNBOUNDED: Final = 1 << 62
SPARSE_BATCH_DIVISOR: Final = 16  # a scan is parallelized only while at most 1/N of the batch is filled
MAX_PARALLEL_SCAN_ROWS: Final = (
    200_000  # largest table to scan in parallel; reading all of a larger one would delay the response
)


class BatchLimits:
    """The size and time limits of a response batch.

    Attributes:
        first: (rows, bytes, seconds) for the first batch, which is smaller to reduce latency.
        later: The same for the other batches.
    """

    __slots__ = ("first", "later", "max_bytes", "max_rows", "max_seconds", "min_rows")

    def __init__(self, env: Env, options: dict[str, Any]) -> None:
        self.max_rows = _option(env, options, "max_batch_rows", UNBOUNDED)
        self.min_rows = min(_option(env, options, "min_batch_rows", 1), self.max_rows)
        self.max_bytes = _option(env, options, "max_batch_bytes", DEFAULT_BATCH_BYTES)
        scaledown = _option(env, options, "first_batch_scaledown_factor", 4)
        self.max_seconds = DEFAULT_BATCH_SECONDS
        if "max_batch_seconds" in options:
            seconds = as_number(env, options["max_batch_seconds"])
            if seconds >= 86400:
                raise ReqlQueryLogicError(
                    f"max_batch_seconds is too large (got `{d.number_text(seconds)}`, must be less than 86400)."
                )
            if seconds < 0:
                raise ReqlQueryLogicError(f"max_batch_seconds must be positive (got `{d.number_text(seconds)}`).")
            self.max_seconds = seconds
        rows = self.max_rows if self.max_rows == UNBOUNDED else max(1, self.max_rows // scaledown)
        self.first = rows, max(1, self.max_bytes // scaledown), self.max_seconds / scaledown
        self.later = self.max_rows, self.max_bytes, self.max_seconds


def _option(env: Env, options: dict[str, Any], name: str, default: int) -> int:
    if name not in options:
        return default
    value = as_integer(env, options[name])
    if value < 1:
        raise ReqlQueryLogicError(f"`{name}` must be at least 1 (got `{value}`).")
    return value


_DEFAULTS: Final = BatchLimits(NO_ENV, {})


def batch_limits(env: Env) -> BatchLimits:
    """Returns the limits set by the query's options."""
    return BatchLimits(env, env.options) if env.options else _DEFAULTS


def split_batch(
    items: list[bytes], size: int, min_rows: int, max_rows: int, max_bytes: int
) -> tuple[list[bytes], list[bytes]]:
    """Splits rows of `size` bytes in total into one response and the rest.

    As in RethinkDB, a response ends with the row that reaches `max_bytes`, but not before it has `min_rows`.
    """
    count = len(items)
    if count > max_rows:
        count, size = max_rows, sum(map(len, items[:max_rows]))
    while count > min_rows and (size := size - len(items[count - 1])) >= max_bytes:
        count -= 1
    return (items, []) if count == len(items) else (items[:count], items[count:])


class ResponseBatch:
    """The rows of one response, as JSON texts; a `StreamConsumer`. `items` are left over from the previous batch."""

    __slots__ = (
        "_began_s", "_ended_early", "_is_parallelizable", "_is_read", "_limits", "_min_rows", "_now_s", "_size",
        "_stream", "items",
    )  # fmt: skip
    streams_rows = True
    suspended_bytes = 0
    """The rows of all batches that have yielded. Batches take turns, so 800 cursors that are read at once would each
    hold most of a batch, and then all send theirs together. Beyond `MAX_SUSPENDED_BYTES`, a batch ends early."""

    def __init__(
        self, items: list[bytes], min_rows: int, limits: tuple[int, int, float], now_s: MonotonicClock
    ) -> None:
        self.items = items
        self._min_rows = min_rows
        self._limits = limits
        self._size = sum(map(len, items)) if items else 0
        self._ended_early = False  # before the limits were reached
        self._now_s = now_s
        self._began_s = now_s()
        self._is_read = False
        self._stream: Stream | None = None
        self._is_parallelizable: bool | None = None  # None until determined

    @property
    def is_full(self) -> bool:
        count = len(self.items)
        max_rows, max_bytes, _ = self._limits
        self._ended_early |= count > 0 and self._is_expired(self._now_s())
        return self._ended_early or count >= max_rows or (self._size >= max_bytes and count >= self._min_rows)

    def _is_expired(self, now_s: float) -> bool:
        """Whether the batch's time limit has expired."""
        return now_s - self._began_s >= self._limits[2]

    def read(self, env: Env, stream: Stream) -> None:
        # A scan that was stopped to be divided has only seemed to end. If it then continues here and fills the batch,
        # a join may still hold rows of the scan's last chunk.
        self._stream, self._is_read = stream, False
        items, min_rows, now_s = self.items, self._min_rows, self._now_s
        max_rows, max_bytes, max_seconds = self._limits
        step_s = self._began_s if not items else now_s()
        while len(items) < max_rows and (self._size < max_bytes or len(items) < min_rows):
            texts = stream.texts(env)
            if texts is None:
                self._is_read = True
                return
            items += texts
            size = sum(map(len, texts))
            self._size += size
            if stream.is_over():
                return
            if stream.ends_batch and len(items) >= min_rows:
                self._ended_early = True
                return
            after_s = now_s()
            if stream.chunk_size is not FULL_CHUNKS:
                stream.chunk_size.adapt(after_s - step_s, max_seconds, fitting_rows(len(texts), size))
            is_crowded = ResponseBatch.suspended_bytes > MAX_SUSPENDED_BYTES and len(items) >= min_rows
            if is_crowded or (items and self._is_expired(after_s)):
                self._ended_early = True
                return
            ResponseBatch.suspended_bytes += self._size
            try:
                env.fibers.maybe_yield()
            finally:
                ResponseBatch.suspended_bytes -= self._size
            step_s = after_s if stream.chunk_size is FULL_CHUNKS else now_s()

    def split(self) -> tuple[list[bytes], list[bytes]]:
        """Returns the rows of the response, and those that are left for the next one."""
        max_rows, max_bytes, _ = self._limits
        if self._size < max_bytes and len(self.items) <= max_rows:
            return self.items, []
        return split_batch(self.items, self._size, self._min_rows, max_rows, max_bytes)

    def is_last(self, stream: Stream) -> bool:
        """Whether this is known to be the last batch. A scan may have stopped early."""
        if stream.is_over() or not self.is_full:
            return True
        return self._is_read and (stream.scan is None or stream.scan.rest is None)

    def part(self, env: Env) -> ResponseBatch | None:
        if self._is_parallelizable is None:
            rows = 0 if self._stream is None else env.rows.count(self._stream.scan.scan_id[0])
            self._is_parallelizable = (
                rows <= MAX_PARALLEL_SCAN_ROWS and self._size * SPARSE_BATCH_DIVISOR <= self._limits[1]
            )
        if not self._is_parallelizable:
            return None
        return ResponseBatch([], 1, (UNBOUNDED, DEFAULT_BATCH_BYTES, inf), self._now_s)

    def partial_result(self, env: Env) -> list[bytes]:
        return self.items

    def add(self, env: Env, result: list[bytes]) -> None:
        self.items += result
        self._size += sum(map(len, result))
