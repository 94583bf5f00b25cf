"""Parallel scans: several processes read different key ranges (parts) for one query.

A term that consumes all rows starts reading alone. After a few milliseconds, the rest of the scan is divided. Each part
runs the whole query up to that term, and returns the term's partial result. The term then merges the partial results in
key order, in place of the rows.

Invariant: the result is identical to that of a serial scan, to the last digit.
"""

from collections.abc import Callable
from typing import Any, Protocol

from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.env import Env
from rewinddb.reql.streams.stream_base import Stream


class NotParallelizable(Exception):
    """A part cannot run on its own. The query continues serially to get its result or error."""


class PartDone(Exception):
    """Ends a part. `result` is the partial result, as plain data; `rest` is the unread key range."""

    def __init__(self, result: Any, rest: Range | None, rows_read: int) -> None:
        super().__init__()
        self.rows_read = rows_read
        self.result = result
        self.rest = rest


class RangeSource(Protocol):
    """A source of stored rows that can be read by key range. It stops early once `ends()` returns True."""

    ends: Callable[[], bool] | None

    @property
    def scan_id(self) -> tuple[int, int]:
        """The table ID and the index ID."""

    @property
    def is_reverse(self) -> bool:
        """Whether keys are read in descending order."""

    @property
    def rest(self) -> Range | None:
        """The unread range, if the scan stopped early."""

    def restrict(self, low: bytes, high: bytes) -> None:
        """Restricts the scan to [low, high)."""

    def cut(self, env: Env, keys: Range, count: int) -> list[Range]:
        """Splits a range into about `count` subranges, of equal size if keys are evenly distributed."""


class StreamConsumer(Protocol):
    """A consumer of a stream: the state of a term that needs all rows, or the next response batch."""

    @property
    def streams_rows(self) -> bool:
        """Whether the rows themselves are returned incrementally, so the query must stay in this process."""

    @property
    def is_full(self) -> bool:
        """Whether it accepts no more rows for now. The stream is resumed later."""

    def read(self, env: Env, stream: Stream) -> None:
        """Consumes rows until the stream ends or the consumer is full."""

    def part(self, env: Env) -> StreamConsumer | None:
        """Returns a new consumer for one part, or None if all rows must be read here."""

    def partial_result(self, env: Env) -> Any:
        """Returns the partial result of a part, as plain data."""

    def add(self, env: Env, result: Any) -> None:
        """Merges the partial result of the next part."""


class ScanStrategy(Protocol):
    """The strategy for a query's scans; set as `Env.parts` if several processes may run them."""

    now_s: float | None  # the query's timestamp; None for the current time

    @property
    def log_index(self) -> int:
        """That of the state to read, which the process must hold; 0 for the present one."""

    def read(self, env: Env, stream: Stream, consumer: StreamConsumer) -> None:
        """Feeds all rows of a `RangeSource`-backed stream to a consumer."""


def read_all(env: Env, stream: Stream, consumer: StreamConsumer) -> None:
    """Feeds all rows of a stream to a consumer, in parallel if possible."""
    if env.parts is None or stream.scan is None:
        consumer.read(env, stream)
    else:
        env.parts.read(env, stream, consumer)


class PartScan:
    """Executes one part: a key range of a scan, or a prefix of it if stopped early.

    Args:
        before: The number of other streams that the query reads first.
        ends: Returns whether to stop. The first rows are read in any case.
    """

    def __init__(
        self, scan_id: tuple[int, int], keys: Range, before: int, now_s: float, log_index: int, ends: Callable[[], bool]
    ) -> None:
        self.now_s: float | None = now_s
        self.log_index = log_index
        self._scan_id = scan_id
        self._keys = keys
        self._before = before
        self._ends = ends
        self._is_reading = False  # a stream that is read meanwhile belongs to a subquery, and is read whole

    def read(self, env: Env, stream: Stream, consumer: StreamConsumer) -> None:
        """See `ScanStrategy`."""
        if self._is_reading:
            consumer.read(env, stream)
            return
        self._is_reading = True
        if self._before:
            self._before -= 1
            try:
                consumer.read(env, stream)
            finally:
                self._is_reading = False
            return
        scan: RangeSource = stream.scan
        part = consumer.part(env)
        if scan.scan_id != self._scan_id or part is None:
            raise NotParallelizable("the part reached a different scan")
        scan.restrict(*self._keys)
        scan.ends = self._ends
        env.rows_read = 0  # the requester has counted what came before
        part.read(env, stream)
        raise PartDone(part.partial_result(env), scan.rest, env.rows_read)
