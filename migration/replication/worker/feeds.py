"""The feed of all changes of one table, for as long as it is followed.

One rule: the server hears of each end of a feed before another one is opened, so that it knows that changes may be
missing. A feed ends with its table's primary replica, with a lost link, and when the source had to drop changes.
"""

from __future__ import annotations

import logging
import threading
import time
from functools import partial
from itertools import count
from typing import Any, Final

from rethinkdb.errors import ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import ConnectionParams, abort_connection, enable_keepalive, r, read_rows
from rewinddb.migration.replication.worker.feed_barrier import BarrierRounds, FeedBarrier
from rewinddb.migration.replication.worker.feed_event import decode_event
from rewinddb.migration.replication.worker.outbox import CHANGES, DocumentTooLarge, EventOutbox, RowChange, stored_row
from rewinddb.model.errors import ReqlError as StoredError
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")

REOPEN_DELAY_S: Final = 1.0
PERSISTENT_ERROR_DELAY_S: Final = (
    30.0  # until a table is tried again that cannot be read, or holds what cannot be copied
)
MAX_CONCURRENT_OPENS: Final = 8  # by a cluster with many tables; more would keep the source, and each other, waiting
OPEN_SLOT_TIMEOUT_S: Final = 10.0  # others do not wait for a table that hangs
_feed_numbers = count(1)
_open_slots = threading.Semaphore(MAX_CONCURRENT_OPENS)


class FeedEnded(RewindError):
    """The source ended a feed, or dropped some of its changes."""


class _OpenSlot:
    """The right to open a feed, from when it is made to `end`."""

    def __init__(self) -> None:
        _open_slots.acquire()
        self._ended = threading.Lock()
        self._timer = threading.Timer(OPEN_SLOT_TIMEOUT_S, self.end)
        self._timer.daemon = True
        self._timer.start()

    def end(self) -> None:
        if self._ended.acquire(blocking=False):  # once
            self._timer.cancel()
            _open_slots.release()


class SourceFeed:
    """Follows a table in a thread of its own. table: its row in the catalog, replaced when the table is renamed."""

    def __init__(
        self, target: ConnectionParams, table: dict[str, Any], outbox: EventOutbox, rounds: BarrierRounds
    ) -> None:
        self.table = table
        self.number = 0  # of the feed that is open
        self._target = target
        self._outbox = outbox
        self._connection: Any = None
        self._pause_s = REOPEN_DELAY_S
        self._rounds = rounds
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="feed", daemon=True).start()

    def stop(self) -> None:
        """The table is not followed any more."""
        self._stopped.set()
        self.restart()

    def restart(self, pause_s: float = REOPEN_DELAY_S) -> None:
        """Ends the feed that is open; another one is opened after a pause."""
        self._pause_s = pause_s
        connection = self._connection
        if connection is not None:
            abort_connection(connection)

    def query(self) -> Any:
        """The table, for reads."""
        return r.db(self.table["db"]).table(self.table["name"])

    def _run(self) -> None:
        while not self._stopped.is_set():
            number = next(_feed_numbers)
            try:
                self._follow(number)
                why = "The source ended the feed."
            except DocumentTooLarge as error:
                why, self._pause_s = str(error), PERSISTENT_ERROR_DELAY_S
            except ReqlPermissionError as error:
                why, self._pause_s = error.message, PERSISTENT_ERROR_DELAY_S
            except ReqlError as error:
                why = f"The source ended the feed: {error.message}"
            except (RewindError, StoredError) as error:
                why = error.message
            except Exception as error:  # a thread that ends unheard would leave the table out of step for good
                log.exception("the feed of a table failed")
                why = f"{type(error).__name__}: {error}"
            self.number = 0
            self._outbox.tell("closed", table=self.table["id"], feed=number, why=why)
            pause_s, self._pause_s = self._pause_s, REOPEN_DELAY_S
            self._stopped.wait(pause_s)

    def _follow(self, number: int) -> None:
        turn = _OpenSlot()
        try:
            self._connection = connection = self._target.connect()
            try:
                enable_keepalive(connection)
                if self._stopped.is_set():  # while it waited for its turn
                    return
                arrival = FeedBarrier(self._rounds, self._ask_shards, partial(self._arrived, number))
                for batch in read_rows(connection, self.query().changes(include_states=True), {}, arrival.wait):
                    changes = [event for text in batch if (event := self._event(text, number)) is not None]
                    if self.number == number:
                        turn.end()
                    self._outbox.send(CHANGES, changes, table=self.table["id"], feed=number, at_s=time.monotonic())
            finally:
                self._connection = None
                connection.close(noreply_wait=False)
        finally:
            turn.end()

    def _ask_shards(self, connection: Any) -> None:
        """A feed begins with a look at every shard of its table."""
        other = self.query().changes(include_states=True).run(connection)
        other.next()
        other.close()

    def _arrived(self, number: int, proof: int) -> None:
        self._outbox.tell("arrived", table=self.table["id"], feed=number, round=proof)

    def _event(self, text: bytes, number: int) -> RowChange | None:
        event = decode_event(text)
        if event.error:
            raise FeedEnded(f"The source dropped changes: {event.error}")
        if event.state:
            if event.state == "ready":
                self._opened(number)
            return None
        primary_key = self.table["primary_key"]
        old_key, old = (b"", None) if event.old is None else stored_row(event.old, primary_key)
        new_key, new = (old_key, None) if event.new is None else stored_row(event.new, primary_key)
        return new_key, old, new

    def _opened(self, number: int) -> None:
        """The feed tells of every change from now on."""
        check = self._target.connect()
        try:
            info = self.query().info().run(check)
        finally:
            check.close(noreply_wait=False)
        if info["id"] != self.table["id"]:
            raise FeedEnded("Another table has this name by now.")
        self.number = number
        self._outbox.tell("opened", table=self.table["id"], feed=number, rows=sum(info["doc_count_estimates"]))
