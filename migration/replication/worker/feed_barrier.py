"""A barrier that proves that a changefeed has delivered every write acknowledged before it was requested. No I/O.

    shards ──► the server's ordering queue for each shard ──► the feed's queue ──► the connection

1. A *marker* flushes the ordering queues. It is a second feed, on `order_by(index).limit(0)`. Each shard starts that
   with a message that queues behind its earlier changes, and the marker is ready when all have come through. Any other
   query is answered outside those queues, and so overtakes the changes of a large write.
2. The feed's queue is then emptied: by a later batch that is not full, or by nothing if the feed stays silent while the
   server answers pings. If all batches are full, the earlier changes are through after as many as the queue holds.

`migration/DESIGN.md` names the functions of RethinkDB on which this relies.
"""

from typing import Final, Protocol

from rewinddb.model.errors import RewindError

BATCH_BYTES: Final = 1 << 20
SHORT_BATCH_BYTES: Final = BATCH_BYTES // 4  # of JSON; RethinkDB counts its own encoding, up to 3.25 times as large
QUEUE_CHANGES: Final = 100_000  # a feed that would hold more ends with an error
PINGS: Final = 3
PING_PAUSE_S: Final = 0.01  # after the first, since a RewindDB wakes its feeds in rounds
MARKER_RETRY_S: Final = 0.25  # it fails, for example, until a table's new name is known
MARKER_TIMEOUT_S: Final = 30.0


class BarrierPort(Protocol):
    """The feed's connection, on which the next batch has always been requested."""

    def start_marker(self) -> None: ...

    def ping(self) -> None:
        """Sends a trivial query. The response to an earlier one is ignored from now on."""

    def report_passed(self, number: int) -> None: ...


class FeedBarrier:
    """The barriers of one feed, one at a time.

    Attributes:
        timeout_s: How long the connection may wait before it calls `on_waited`; None for no limit.
    """

    def __init__(self, port: BarrierPort) -> None:
        self.timeout_s: float | None = None
        self._port = port
        self._number = self._passed = 0
        self._is_marked = False
        self._marker_error = ""
        self._marker_wait_s = 0.0
        self._batches = self._changes = self._pings = 0  # since the marker

    def request(self, number: int) -> None:
        """Starts this barrier, unless it has passed or another is running. Numbers must increase."""
        if self._number == self._passed < number:
            self._number, self._marker_wait_s = number, 0.0
            self._start_marker()

    def on_marker_ready(self) -> None:
        self._is_marked, self._batches, self._changes = True, 0, 0
        self._start_pings()

    def on_marker_failed(self, reason: str) -> None:
        self._marker_error, self.timeout_s = reason, MARKER_RETRY_S

    def on_batch(self, changes: int, size: int) -> None:
        """Call when a batch of the feed has been passed on."""
        if not self._is_marked:
            return
        self._batches += 1
        if self._batches > 1:  # the first was requested before the marker was ready
            self._changes += changes
            if size < SHORT_BATCH_BYTES or self._changes > QUEUE_CHANGES:
                self._pass()
                return
        self._start_pings()

    def on_pong(self) -> None:
        if not self._is_marked:
            return
        self._pings += 1
        if self._pings == 1:
            self.timeout_s = PING_PAUSE_S
        elif self._pings < PINGS:
            self._port.ping()
        else:
            self._pass()

    def on_waited(self, seconds: float) -> None:
        """Counts time without any data, so a slow network causes no timeout. Raises RewindError if the marker hangs."""
        if self.timeout_s is None:
            return
        self.timeout_s -= seconds
        self._marker_wait_s += seconds
        if self.timeout_s > 0:
            return
        if self._is_marked:
            self.timeout_s = None
            self._port.ping()
        elif self._marker_error and self._marker_wait_s < MARKER_TIMEOUT_S:
            self._start_marker()
        else:
            raise RewindError(self._marker_error or f"A shard has not answered for {MARKER_TIMEOUT_S:.0f} seconds.")

    def _start_marker(self) -> None:
        self._marker_error, self.timeout_s = "", MARKER_TIMEOUT_S
        self._port.start_marker()

    def _start_pings(self) -> None:
        self._pings, self.timeout_s = 0, None
        self._port.ping()

    def _pass(self) -> None:
        self._passed, self._is_marked, self.timeout_s = self._number, False, None
        self._port.report_passed(self._number)
