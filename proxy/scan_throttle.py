"""Throttles long reads by local clients while the server is starved of CPU.

A local program that reads a whole table, such as `rethinkdb-dump`, keeps two cores busy. Other clients then wait
milliseconds for the OS scheduler to preempt it. If it receives small batches with pauses in between, it goes idle
before others have to wait (docs/decisions/011).

A read is throttled only if it is long, its client is on this machine, other clients are sending queries, and this
thread has been waiting for a CPU.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import PARTIAL, Cursor, Response

LONG_READ_RESPONSES: Final = 4  # a read counts as long after this many responses (a few megabytes)
CLIENT_WORK_S: Final = 0.0006  # a throttled batch holds as many rows as the client processes in this time
MIN_CHUNK_BYTES: Final = 16 << 10
PAUSE_S: Final = 0.001  # one tick of the event loop's timers
SAMPLE_INTERVAL_S: Final = 0.05
THROTTLE_DURATION_S: Final = 1.0
MIN_QUERIES_PER_S: Final = 20.0  # minimum query rate of other clients
MIN_CPU_WAIT_FRACTION: Final = (
    0.015  # minimum fraction of time spent waiting for a CPU; 0.5% without other busy processes
)


class ScanThrottle:
    """Decides whether long reads are throttled. One per process.

    Args:
        query_count: Returns the total of queries and CONTINUEs, including those of long reads.
        waited_s: Returns the seconds that this thread has waited for a CPU; constant if the OS does not report it.
    """

    def __init__(self, fibers: FiberPool, query_count: Callable[[], int], waited_s: Callable[[], float]) -> None:
        self.fibers = fibers
        self.responses = 0  # responses of long reads, which do not throttle each other
        self._query_count = query_count
        self._waited_s = waited_s
        self._sampled_s = 0.0
        self._last_sample = (0, 0.0)
        self._throttled_until_s = 0.0

    def begin(self) -> None:
        """Restarts the measurement for a new read, since earlier queries may have come from the same client."""
        now_s = self.fibers.seconds()
        if now_s - self._sampled_s >= 2 * SAMPLE_INTERVAL_S:  # otherwise another long read is already measuring
            self._store_sample(now_s, self._query_count() - self.responses, self._waited_s())

    def _store_sample(self, now_s: float, others: int, waited_s: float) -> None:
        self._sampled_s = now_s
        self._last_sample = (others, waited_s)

    def is_throttling(self) -> bool:
        """Whether long reads should be throttled now."""
        now_s = self.fibers.seconds()
        elapsed_s = now_s - self._sampled_s
        if elapsed_s >= SAMPLE_INTERVAL_S:
            others, waited_s = self._query_count() - self.responses, self._waited_s()
            others_before, waited_before_s = self._last_sample
            has_other_queries = others - others_before >= MIN_QUERIES_PER_S * elapsed_s
            if has_other_queries and waited_s - waited_before_s >= MIN_CPU_WAIT_FRACTION * elapsed_s:
                self._throttled_until_s = now_s + THROTTLE_DURATION_S
            self._store_sample(now_s, others, waited_s)
        return now_s < self._throttled_until_s


class ThrottledCursor:
    """Wraps the cursor of a local client, and splits its batches while long reads are throttled."""

    def __init__(self, cursor: Cursor, throttle: ScanThrottle) -> None:
        self._cursor = cursor
        self._throttle = throttle
        self._responses = 0
        self._requested_s = 0.0  # when the previous initial batch was requested
        self._chunk_bytes = MIN_CHUNK_BYTES
        self._batch: Response | None = None  # the batch being split
        self._rows_returned = 0  # how many of its rows have been returned
        throttle.begin()

    def next_batch(self) -> Response:
        """Returns the next batch, or a part of it."""
        throttle = self._throttle
        throttle.responses += 1
        is_throttling = throttle.is_throttling()
        if self._responses < LONG_READ_RESPONSES:
            return self._initial_batch()
        if is_throttling:
            throttle.fibers.sleep(PAUSE_S)
        if self._batch is None:
            self._batch, self._rows_returned = self._cursor.next_batch(), 0
        return self._next_chunk(self._batch, self._chunk_bytes if is_throttling else None)

    def close(self) -> None:
        self._batch = None
        self._cursor.close()

    def _initial_batch(self) -> Response:
        """Returns one of the initial batches. The time between their requests measures the client's speed."""
        now_s = self._throttle.fibers.seconds()
        elapsed_s, self._requested_s = now_s - self._requested_s, now_s
        self._responses += 1
        batch = self._cursor.next_batch()
        if batch.cursor is not None:
            batch.cursor = self
            if self._responses == LONG_READ_RESPONSES:
                share = CLIENT_WORK_S / max(elapsed_s, CLIENT_WORK_S)
                self._chunk_bytes = max(MIN_CHUNK_BYTES, int(sum(map(len, batch.items)) * share))
        return batch

    def _next_chunk(self, batch: Response, max_bytes: int | None) -> Response:
        """Returns the next rows of a batch: about max_bytes of them, or all that remain."""
        rows, begin = batch.items, self._rows_returned
        end = len(rows)
        if max_bytes is not None:
            end, size = begin, 0
            while end < len(rows) and size < max_bytes:
                size += len(rows[end])
                end += 1
        if end < len(rows):
            self._rows_returned = end
            return Response(PARTIAL, rows[begin:end], batch.notes, cursor=self)
        self._batch = None
        cursor = None if batch.cursor is None else self
        return Response(batch.kind, rows[begin:] if begin else rows, batch.notes, batch.profile, cursor)
