"""A reader's changefeeds, and the acknowledgements that let the server release delayed write responses.

Invariant: a driver sees its feed as open only after the server knows of it. From then on, each change reaches the
driver before the response to its write, as on the server itself.
"""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.reql.feeds.shared_change import RowChange
from rewinddb.server.readers.channel import MessageKind, ReaderChannel

POLL_INTERVAL_S: Final = 0.0005


@dataclass(eq=False, repr=False)
class ReaderFeeds:
    """Connects a reader's `FeedHub` to the server.

    Args:
        watched: The state machine's set of tables whose changes are reported.
        soon: Schedules a call in the next loop iteration.
        follow: `ReaderData.follow`.
        is_shared, progress: See `FeedHub`.
    """

    watched: set[int]
    channel: ReaderChannel
    fibers: FiberPool
    _: KW_ONLY
    soon: Callable[[Callable[[], object]], object]
    later: Callable[[float, Callable[[], None]], object]
    seconds: MonotonicClock
    follow: Callable[[int], bool]
    is_shared: Callable[[int], bool] = lambda log_index: False
    progress: Callable[[], tuple[int, int]] = lambda: (0, 0)

    def __post_init__(self) -> None:
        self.hub = FeedHub(
            self._watch, self._unwatch, self.soon, self.later, self.seconds, self.is_shared, self.progress
        )
        self._watches_sent = 0  # WATCH messages sent
        self._watches_acked = 0  # WATCHED acknowledgements received
        self._opening: list[tuple[int, DoneCallback]] = []
        self._requested_index = 0  # the highest entry whose delivery the server is waiting for
        self._applied_index = 0  # the highest such entry that is applied
        self._awaited: list[int] = []  # entries that write responses are waiting for, in order
        self._undelivered: dict[int, None] = {}  # entries not yet delivered to the feeds, in order
        self._is_following = False

    def on_changes(self, log_index: int, time_ms: int, changes: Sequence[RowChange]) -> None:
        """The state machine's change listener."""
        self.hub.on_changes(log_index, time_ms, changes)
        pending_delivery = self.hub.when_delivered(log_index)
        if (
            pending_delivery is not None
        ):  # track it now: a feed may still be evaluating when the server's request arrives
            self._undelivered[log_index] = None
            pending_delivery.append(partial(self._delivered, log_index))

    def wait_for_watch_ack(self) -> None:
        """Waits, in a fiber, until the server knows of all feeds opened so far."""
        if self._watches_acked < self._watches_sent:
            self.fibers.wait_for(lambda done: self._opening.append((self._watches_sent, done)))

    def on_watch_ack(self) -> None:
        """Handles the acknowledgement of the oldest outstanding WATCH."""
        self._watches_acked += 1
        opening, self._opening = self._opening, []
        for number, done in opening:
            if number <= self._watches_acked:
                done(None)
            else:
                self._opening.append((number, done))

    def deliver_up_to(self, log_index: int) -> None:
        """Handles the server's request to deliver the log up to `log_index` to the feeds."""
        self._requested_index = max(self._requested_index, log_index)
        self._awaited.append(log_index)
        if not self._is_following:
            self._follow()

    def _follow(self) -> None:
        requested_index = self._requested_index
        self._is_following = not self.follow(requested_index)
        if self._is_following:
            self.later(POLL_INTERVAL_S, self._follow)
            return
        self._applied_index = requested_index
        self._acknowledge()

    def _delivered(self, log_index: int) -> None:
        del self._undelivered[log_index]
        self._acknowledge()

    def _acknowledge(self) -> None:
        """Acknowledges the entries delivered to all feeds.

        Deferred by two loop iterations: writes to drivers are flushed at the end of an iteration, and must go out
        before the server gets the acknowledgement.
        """
        up_to = min(self._applied_index, next(iter(self._undelivered), self._applied_index + 1) - 1)
        reached = [log_index for log_index in self._awaited if log_index <= up_to]
        if reached:
            self._awaited = self._awaited[len(reached) :]
            self.soon(lambda: self.soon(lambda: self.channel.send(MessageKind.DELIVERED, reached[-1])))

    def _watch(self, table_id: int) -> None:
        self.watched.add(table_id)
        self._send_watched_tables()

    def _unwatch(self, table_id: int) -> None:
        self.watched.discard(table_id)
        self._send_watched_tables()

    def _send_watched_tables(self) -> None:
        self._watches_sent += 1
        self.channel.send(MessageKind.WATCH, sorted(self.watched))
