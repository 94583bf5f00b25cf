"""Throttles long reads by local clients while the server is starved of CPU.

A local program that reads a whole table, such as `rethinkdb-dump`, keeps two cores busy. Other clients then wait
milliseconds for the OS scheduler to preempt it. If it receives small batches with pauses in between, it goes idle
before others have to wait (docs/decisions/011).

A read is throttled only if it is long, its client is on this machine, other clients are sending queries, and this
thread has been waiting for a CPU.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from rewinddb.proxy.answers import PARTIAL, Answer, Cursor
from rewinddb.proxy.fibers import FiberPool

LONG_RESPONSES: Final = 4  # a read counts as long after this many responses (a few megabytes)
WORK_S: Final = 0.0006  # a throttled batch holds as many rows as the client processes in this time
MIN_BYTES: Final = 16 << 10
REST_S: Final = 0.001  # one tick of the event loop's timers
LOOK_S: Final = 0.05
STAYS_S: Final = 1.0
ASKED_PER_S: Final = 20.0  # minimum query rate of other clients
WAITED_SHARE: Final = 0.015  # minimum fraction of time spent waiting for a CPU; 0.5% without other busy processes


class Pacer:
    """Decides whether long reads are throttled. One per process.

    Args:
        asked: Returns the total of queries and CONTINUEs, including those of long reads.
        waited_s: Returns the seconds that this thread has waited for a CPU; constant if the OS does not report it.
    """

    def __init__(self, fibers: FiberPool, asked: Callable[[], int], waited_s: Callable[[], float]) -> None:
        self.fibers = fibers
        self.responses = 0  # responses of long reads, which do not throttle each other
        self._asked = asked
        self._waited_s = waited_s
        self._looked_s = 0.0
        self._before = (0, 0.0)
        self._gives_way_until_s = 0.0

    def begin(self) -> None:
        """Restarts the measurement for a new read, since earlier queries may have come from the same client."""
        now_s = self.fibers.seconds()
        if now_s - self._looked_s >= 2 * LOOK_S:  # otherwise another long read is already measuring
            self._note(now_s, self._asked() - self.responses, self._waited_s())

    def _note(self, now_s: float, others: int, waited_s: float) -> None:
        self._looked_s = now_s
        self._before = (others, waited_s)

    def gives_way(self) -> bool:
        """Whether long reads should be throttled now."""
        now_s = self.fibers.seconds()
        spent_s = now_s - self._looked_s
        if spent_s >= LOOK_S:
            others, waited_s = self._asked() - self.responses, self._waited_s()
            others_before, waited_before_s = self._before
            is_asked = others - others_before >= ASKED_PER_S * spent_s
            if is_asked and waited_s - waited_before_s >= WAITED_SHARE * spent_s:
                self._gives_way_until_s = now_s + STAYS_S
            self._note(now_s, others, waited_s)
        return now_s < self._gives_way_until_s


class PacedCursor:
    """Wraps the cursor of a local client, and splits its batches while long reads are throttled."""

    def __init__(self, cursor: Cursor, pacer: Pacer) -> None:
        self._cursor = cursor
        self._pacer = pacer
        self._responses = 0
        self._asked_s = 0.0  # when the previous initial batch was requested
        self._piece_bytes = MIN_BYTES
        self._batch: Answer | None = None  # the batch being split
        self._given = 0  # how many of its rows have been returned
        pacer.begin()

    def next_batch(self) -> Answer:
        """Returns the next batch, or a part of it."""
        pacer = self._pacer
        pacer.responses += 1
        gives_way = pacer.gives_way()
        if self._responses < LONG_RESPONSES:
            return self._begin()
        if gives_way:
            pacer.fibers.rest(REST_S)
        if self._batch is None:
            self._batch, self._given = self._cursor.next_batch(), 0
        return self._piece(self._batch, self._piece_bytes if gives_way else None)

    def close(self) -> None:
        self._batch = None
        self._cursor.close()

    def _begin(self) -> Answer:
        """Returns one of the initial batches. The time between their requests measures the client's speed."""
        now_s = self._pacer.fibers.seconds()
        spent_s, self._asked_s = now_s - self._asked_s, now_s
        self._responses += 1
        batch = self._cursor.next_batch()
        if batch.cursor is not None:
            batch.cursor = self
            if self._responses == LONG_RESPONSES:
                share = WORK_S / max(spent_s, WORK_S)
                self._piece_bytes = max(MIN_BYTES, int(sum(map(len, batch.items)) * share))
        return batch

    def _piece(self, batch: Answer, max_bytes: int | None) -> Answer:
        """Returns the next rows of a batch: about max_bytes of them, or all that remain."""
        rows, begin = batch.items, self._given
        end = len(rows)
        if max_bytes is not None:
            end, size = begin, 0
            while end < len(rows) and size < max_bytes:
                size += len(rows[end])
                end += 1
        if end < len(rows):
            self._given = end
            return Answer(PARTIAL, rows[begin:end], batch.notes, cursor=self)
        self._batch = None
        cursor = None if batch.cursor is None else self
        return Answer(batch.kind, rows[begin:] if begin else rows, batch.notes, batch.profile, cursor)
