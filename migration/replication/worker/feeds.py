"""Keeps a changefeed open on one table of the source.

A feed ends when its primary replica changes, its connection breaks or the source drops changes. The server learns of
that before the next feed is opened, so it knows that changes may be missing.
"""

import logging
import threading
from collections.abc import Iterator
from itertools import count
from typing import Any, Final

from rethinkdb.errors import ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import ConnectionParams, abort_connection, r
from rewinddb.dump.invalid_text import InvalidText
from rewinddb.migration.replication.worker.event_repair import EventRepair
from rewinddb.migration.replication.worker.feed_channel import FeedChannel, FeedWaker
from rewinddb.migration.replication.worker.messages import (
    BarrierPassed,
    Delays,
    FeedClosed,
    FeedOpened,
    Receiving,
    TableSchema,
)
from rewinddb.migration.replication.worker.outbox import (
    DocumentTooLarge,
    EventOutbox,
    RowChange,
    decode_event,
    stored_row,
)
from rewinddb.model.errors import ReqlError as LocalReqlError
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")

REOPEN_DELAY_S: Final = 1.0
MAX_CONCURRENT_OPENS: Final = 8  # with many tables, more would overload the source
OPEN_SLOT_TIMEOUT_S: Final = 10.0  # a table that hangs must not block the others
_feed_numbers = count(1)
_open_slots = threading.Semaphore(MAX_CONCURRENT_OPENS)


class _OpenSlot:
    """A permit to open a feed, held from construction until `release` or the timeout."""

    def __init__(self) -> None:
        _open_slots.acquire()
        self._released = threading.Lock()
        self._timer = threading.Timer(OPEN_SLOT_TIMEOUT_S, self.release)
        self._timer.daemon = True
        self._timer.start()

    def release(self) -> None:
        if self._released.acquire(blocking=False):
            self._timer.cancel()
            _open_slots.release()


class SourceFeed:
    """Runs in a thread of its own.

    Attributes:
        table: Replaced when the table is renamed.
        number: Identifies the open feed; 0 if none is open.
        barrier: The newest barrier that was requested. Wake the feeds after setting it.
    """

    def __init__(
        self, target: ConnectionParams, table: TableSchema, outbox: EventOutbox, waker: FeedWaker, delays: Delays
    ) -> None:
        self.table = table
        self.number = self.barrier = 0
        self._target = target
        self._outbox = outbox
        self._waker = waker
        self._delays = delays
        self._connection: Any = None
        self._is_error_persistent = False
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="feed", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()
        self.restart(is_error_persistent=False)

    def restart(self, is_error_persistent: bool) -> None:
        """Ends the open feed. The next one is opened after a delay, which is long for a persistent error."""
        self._is_error_persistent = is_error_persistent
        connection = self._connection
        if connection is not None:
            abort_connection(connection)

    def query(self) -> Any:
        return r.db(self.table.db).table(self.table.name)

    def on_barrier_passed(self, number: int) -> None:
        self._outbox.send(BarrierPassed(self.table.id, self.number, number))

    def on_receiving(self) -> None:
        self._outbox.send(Receiving(self.table.id, self.number, is_scan=False))

    def _run(self) -> None:
        while not self._stopped.is_set():
            number, reason = next(_feed_numbers), "The source ended the feed."
            try:
                self._read_feed(number)
            except Exception as error:  # if this thread died, the table would stay out of sync unnoticed
                self._is_error_persistent |= isinstance(error, DocumentTooLarge | InvalidText | ReqlPermissionError)
                is_ended = isinstance(error, ReqlError) and not isinstance(error, ReqlPermissionError)
                reason = ("The source ended the feed: " if is_ended else "") + describe_error(error)
            self.number = self.barrier = 0
            self._outbox.send(FeedClosed(self.table.id, number, reason))
            is_persistent, self._is_error_persistent = self._is_error_persistent, False
            self._stopped.wait(self._delays.persistent_error_s if is_persistent else REOPEN_DELAY_S)

    def _read_feed(self, number: int) -> None:
        slot = _OpenSlot()
        try:
            self._connection = connection = self._target.connect()
            try:
                if self._stopped.is_set():  # while it waited for the slot or the connection
                    return
                repair = EventRepair(self.table, self._outbox.send)
                for batch in FeedChannel(connection, self, self._waker).batches():
                    changes = list(filter(None, self._decode_batch(batch, number, repair)))
                    if self.number == number:
                        slot.release()
                    self._outbox.send_changes(self.table.id, number, changes)
            finally:
                self._connection = None
                connection.close(noreply_wait=False)
        finally:
            slot.release()

    def _decode_batch(self, batch: list[bytes], number: int, repair: EventRepair) -> Iterator[RowChange | None]:
        for at, text in enumerate(batch):
            try:
                yield self._decode(text, number)
            except ValueError:  # it is raised again unless lone surrogates were the cause
                yield from (self._decode(repaired, number) for repaired in repair(batch[at:]))
                return

    def _decode(self, text: bytes, number: int) -> RowChange | None:
        event = decode_event(text)
        if event.state:
            if event.state == "ready":
                self._on_ready(number)
            return None
        primary_key = self.table.primary_key
        old_key, old = (b"", None) if event.old is None else stored_row(event.old, primary_key)
        new_key, new = (old_key, None) if event.new is None else stored_row(event.new, primary_key)
        return new_key, old, new

    def _on_ready(self, number: int) -> None:
        """The feed delivers every change from now on. It was opened by name, so the table's ID must be checked."""
        connection = self._target.connect()
        try:
            info = self.query().info().run(connection)
        finally:
            connection.close(noreply_wait=False)
        if info["id"] != self.table.id:
            raise RewindError("The name now belongs to another table.")
        self.number = number
        self._outbox.send(FeedOpened(self.table.id, number, sum(info["doc_count_estimates"])))


def describe_error(error: Exception) -> str:
    """Returns the message for the table's status, and logs unexpected errors."""
    if isinstance(error, DocumentTooLarge | InvalidText):
        return str(error)
    if isinstance(error, UnicodeDecodeError):
        return "A primary key has text that is not UTF-8. `rewinddb export` of the source's table names it."
    if isinstance(error, ReqlError | RewindError | LocalReqlError):
        return str(error.message)
    log.error("reading a table of the source failed", exc_info=error)
    return f"{type(error).__name__}: {error}"
