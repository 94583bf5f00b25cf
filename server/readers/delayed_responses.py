"""Delays write responses until the changefeeds in reader processes have received the change.

Invariant: when a client gets the response to its write, its changefeed already has the change, whichever process serves
the feed. An unresponsive reader delays responses only briefly.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from rewinddb.reql.feeds.shared_change import RowChange

Callbacks = list[Callable[[], None]]
SERVER_FEEDS: Final = "own"  # represents the server's own feeds in a set of readers


class WatchedTables:
    """The reference-counted set of tables that have changefeeds in the server, a reader or another member."""

    def __init__(self) -> None:
        self.tables: set[int] = set()
        self._counts: Counter[int] = Counter()

    def add(self, table_id: int) -> None:
        self._counts[table_id] += 1
        self.tables.add(table_id)

    def discard(self, table_id: int) -> None:
        """Removes one reference to a table."""
        self._counts[table_id] -= 1
        if self._counts[table_id] <= 0:
            del self._counts[table_id]
            self.tables.discard(table_id)


class DelayedResponses:
    """Sits between the state machine and the server's own feeds. Readers are identified by any hashable value.

    Args:
        server_pending_delivery: `pending_delivery` for the server's own feeds (`FeedHub.when_delivered`).
        request_delivery: Requests that a reader deliver the log to its feeds, up to an entry.
        before: Called with a log index before any reader can have applied it.
    """

    def __init__(
        self,
        tables: WatchedTables,
        on_changes: Callable[[int, int, Sequence[RowChange]], None],
        server_pending_delivery: Callable[[int], Callbacks | None],
        request_delivery: Callable[[Any, int], object],
        before: Callable[[int], object],
    ) -> None:
        self._tables = tables
        self._on_changes = on_changes
        self._server_pending_delivery = server_pending_delivery
        self._request_delivery = request_delivery
        self._before_delivery = before
        self._watching: dict[Any, frozenset[int]] = {}
        self._pending: dict[int, tuple[set[Any], Callbacks]] = {}

    @property
    def table_ids(self) -> Iterable[int]:
        """The tables on which readers have feeds."""
        return (table_id for tables in self._watching.values() for table_id in tables)

    def watch(self, reader: Any, tables: Iterable[int]) -> None:
        """Sets the tables on which a reader has feeds."""
        before, after = self._watching.get(reader, frozenset()), frozenset(tables)
        for table_id in after - before:
            self._tables.add(table_id)
        for table_id in before - after:
            self._tables.discard(table_id)
        self._watching[reader] = after

    def on_changes(self, log_index: int, time_ms: int, changes: Sequence[RowChange]) -> None:
        """The state machine's change listener."""
        changed = {change.table_id for change in changes}
        waiting = {reader for reader, tables in self._watching.items() if not tables.isdisjoint(changed)}
        if waiting:
            self._before_delivery(log_index)
            self._pending[log_index] = waiting, []
            for reader in waiting:
                self._request_delivery(reader, log_index)
        self._on_changes(log_index, time_ms, changes)
        if (
            waiting and (own := self._server_pending_delivery(log_index)) is not None
        ):  # check now: the hub may not track it later
            waiting.add(SERVER_FEEDS)
            own.append(lambda: self._acknowledge(SERVER_FEEDS, log_index))

    def pending_delivery(self, log_index: int) -> Callbacks | None:
        """See `consensus.waiters.DelayHook`."""
        entry = self._pending.get(log_index)
        return self._server_pending_delivery(log_index) if entry is None else entry[1]

    def on_delivered(self, reader: Any, up_to: int) -> None:
        """Records that a reader's feeds have received the log up to entry `up_to`."""
        for log_index in [log_index for log_index in self._pending if log_index <= up_to]:
            self._acknowledge(reader, log_index)

    def remove_reader(self, reader: Any) -> None:
        """Releases the responses that wait for a reader that has exited."""
        self.watch(reader, ())
        self._watching.pop(reader, None)
        self.on_delivered(reader, max(self._pending, default=0))

    def _acknowledge(self, reader: Any, log_index: int) -> None:
        waiting, calls = self._pending[log_index]
        waiting.discard(reader)
        if not waiting:
            del self._pending[log_index]
            for call in calls:
                call()
