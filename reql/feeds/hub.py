"""The changefeed hub: dispatches applied changes to feeds and schedules the wakeups of their readers.

Invariant: feeds receive changes in log order, and only after they are readable. A change is appended only to the
channels that it concerns (`routing`). Transformations and serialization happen on demand, once for all readers.

A range feed subscribes and pins a view at the same instant. It reads its initial rows from that view and continues with
the changes, so no change is missed or duplicated.

Readers are woken in rounds. The first change after an idle period is sent immediately. While changes keep arriving,
rounds are separated by a pause that grows with the number of readers, so that each response carries several changes. A
reader that sends CONTINUE during the pause also waits; otherwise fast readers would get one response per change.

As in RethinkDB, a write is acknowledged only after the round that delivers it, because applications close a feed after
a write and expect to have seen its change. The log delays its responses for this (`when_delivered`), also for readers
that yielded before sending. A pause ends early once as many writes are waiting as the last round acknowledged, since
their clients have nothing else in flight.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol, cast

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock, MonotonicSeconds
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.stretches import StretchList
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import IsBusy
from rewinddb.reql.feeds.change_stream.registry import StreamRegistry
from rewinddb.reql.feeds.channel import ChangeLink, FeedChannel, FeedGroup, Subscription
from rewinddb.reql.feeds.routing import KeySpace, Route, Router, distribute
from rewinddb.reql.feeds.shared_change import RowChange, SharedChange

UNAVAILABLE: Final = "Changefeed aborted (unavailable)."

ROUND_S: Final = 0.002  # time slice for waking readers
BATCH_READERS: Final = 32  # woken before their responses are written and the time slice is checked
CONDENSE_S: Final = 0.004  # time slice for condensing the queues of readers that lag
PAUSE_PER_READER_S: Final = 40e-6
MAX_PAUSE_S: Final = 0.004
MAX_EVALUATION_SLICES: Final = 50  # for which a round waits until one feed has evaluated changes for its group
APPLY_POLL_S: Final = 0.002
NO_ROW: Final = b""  # a selector that only makes the state machine watch the table
NO_TABLE: Final = -1  # a change stream subscribes to it: it gets no changes, but ends whenever all table feeds do

Selector = bytes | Route | None
"""The rows whose changes a feed receives: the row with this key, the rows of a route, or all rows."""


class LiveRegistry(Protocol):
    """The server's live queries (`server/data/live`), which receive the same events as its feeds."""

    def open(self, env: Env, read: Any, options: Any, /) -> Any: ...
    def on_changes(self, changes: Iterable[RowChange]) -> None: ...
    def fail_all(self) -> None: ...


class _TableChannels:
    """The channels of one table: of all rows, of single rows, and of routes."""

    __slots__ = ("all_rows", "routed", "routers", "rows")

    def __init__(self) -> None:
        self.all_rows: FeedChannel | None = None
        self.rows: dict[bytes, FeedChannel] = {}
        self.routed: dict[Route, FeedChannel] = {}
        self.routers: dict[KeySpace, Router] = {}

    @property
    def is_empty(self) -> bool:
        return self.all_rows is None and not self.rows and not self.routers

    def channels(self) -> list[FeedChannel]:
        return [*([] if self.all_rows is None else [self.all_rows]), *self.rows.values(), *self.routed.values()]

    def channel(self, selector: Selector) -> FeedChannel:
        """Returns the channel of a selector, creating it if necessary."""
        if isinstance(selector, tuple):
            channel = self.routed.get(selector)
            if channel is None:
                channel = self.routed[selector] = FeedChannel()
                for space, ranges in selector:
                    router = self.routers[space] = self.routers.get(space) or Router(space)
                    router.add(channel, ranges)
        elif selector is None:
            channel = self.all_rows = self.all_rows or FeedChannel()
        else:
            channel = self.rows[selector] = self.rows.get(selector) or FeedChannel()
        return channel

    def remove(self, selector: Hashable) -> None:
        if isinstance(selector, tuple):
            channel = self.routed.pop(selector)
            for space, ranges in selector:
                router = self.routers[space]
                router.remove(channel, ranges)
                if not router.channels:
                    del self.routers[space]
        elif isinstance(selector, bytes):
            del self.rows[selector]
        else:
            self.all_rows = None


class _Evaluation(NamedTuple):
    """A group whose first feed has yielded while it evaluates the changes after `start`."""

    group: FeedGroup
    channel: FeedChannel
    start: ChangeLink
    is_busy: IsBusy


@dataclass(eq=False, repr=False)
class FeedHub:
    """The registry of all open feeds.

    Args:
        watch: Makes the state machine report the old rows of a table.
        unwatch: Reverses `watch`.
        soon: Runs a function after the current entries are applied.
        later: Runs a function after a delay in seconds. Without it, there are no pauses between rounds.
        seconds: A monotonic clock. Without it, rounds are not time-sliced.
        is_shared: Returns whether each change of a log entry is a separate write.
        progress: Returns the last log entry that the state machine has applied, and the last that it has begun.
    """

    watch: Callable[[int], None]
    unwatch: Callable[[int], None]
    soon: Callable[[Callable[[], None]], Any]
    later: Callable[[float, Callable[[], None]], Any] | None = None
    seconds: MonotonicClock = lambda: MonotonicSeconds(0.0)
    is_shared: Callable[[int], bool] = lambda log_index: False
    progress: Callable[[], tuple[int, int]] = lambda: (0, 0)

    def __post_init__(self) -> None:
        self._tables: dict[int, _TableChannels] = {}
        self.live: LiveRegistry | None = None  # a reader process has none
        self.stretches = StretchList(Catalog(), "")  # replaced once the server has opened its catalog
        progress = self.progress
        self.streams = StreamRegistry(lambda: progress()[0], self.later, self.seconds)
        self.write_batch: AbstractContextManager[None] = nullcontext()  # may hold back responses until it ends
        self._polled = FeedChannel()
        self.open_count = 0  # of subscriptions
        self._woken: deque[Subscription | FeedGroup] = deque()
        self._evaluations: list[_Evaluation] = []
        self._evaluation_slices = 0  # for which this round has had nothing to do but wait for them
        self._scheduled: list[FeedChannel] = []
        self._condensing: dict[Subscription, None] = {}  # they take turns
        self._is_round_due = False
        self._has_begun = False  # the round has started and its set of readers is fixed
        self._round_count = 0  # readers that this round has woken
        self._next_round_s = 0.0
        self._pause: object | None = None  # identifies the pause before the scheduled round
        self._is_check_scheduled = False  # whether `_end_pause_if_writers_wait` is going to be called
        self._acknowledged = 0  # writes acknowledged after the last round
        self._newest_index = 0  # the last log entry that feeds have
        self._round_up_to = 0  # the last one when the round began
        self._undelivered: dict[int, list[Callable[[], None]]] = {}  # see `when_delivered`
        self._busy_readers: list[IsBusy] = []  # readers of this round that have not sent their changes yet

    # -- for queries

    @property
    def applied_index(self) -> int:
        """The log entry up to which reads see all writes, and feeds have all changes."""
        return self.progress()[0]

    @property
    def is_applying(self) -> bool:
        """Whether later entries than `applied_index` are partly applied."""
        applied, begun = self.progress()
        return applied < begun

    def subscribe_from_applied(
        self, table_id: int, limit: int, selector: Selector, pause: Callable[[float], None]
    ) -> Subscription:
        """Subscribes to exactly the changes that a read does not see when this returns. Raises ReqlOpFailedError.

        Entries that are partly applied have not recorded the changes of an unwatched table, so it waits for them.
        """
        applied, begun = self.progress()
        if applied >= begun:
            return self.subscribe(table_id, limit, selector)
        with closing(self.subscribe(table_id, limit, NO_ROW)) as watch:
            while self.applied_index < begun and watch.failure is None:
                pause(APPLY_POLL_S)
            if watch.failure is not None:
                raise watch.failure
            return self.subscribe(table_id, limit, selector)

    def subscribe(self, table_id: int, limit: int, selector: Selector = None) -> Subscription:
        """Subscribes to the changes of a table's selected rows, in the entries that are not begun yet."""
        table = self._tables.get(table_id)
        if table is None:
            self._tables[table_id] = table = _TableChannels()
            self.watch(table_id)
        channel = table.channel(selector)
        feed = Subscription(self, channel, limit, table_id, selector)
        channel.enter(feed)
        self.open_count += 1
        COLLECTOR.note_client()
        return feed

    def narrow(self, feed: Subscription, route: Route) -> None:
        """Moves a new feed to the channel of a narrower route, unless changes have arrived on its present one."""
        if feed.has_changes or feed.closed:
            return
        channel = self._tables[feed.table_id].channel(route)
        self._leave_channel(feed)
        feed.channel, feed.selector, feed.at = channel, route, channel.tail
        channel.enter(feed)

    def subscribe_polled(self, limit: int, source: Any) -> Subscription:
        """Subscribes to a system table, which is reread after `poll` or `written`."""
        feed = Subscription(self, self._polled, limit)
        feed.source = source
        self._polled.enter(feed)
        self.open_count += 1
        return feed

    def leave(self, feed: Subscription) -> None:
        """Unregisters a closed feed."""
        self.open_count -= 1
        self._leave_channel(feed)

    def _leave_channel(self, feed: Subscription) -> None:
        channel = feed.channel
        channel.feeds.pop(feed, None)
        channel.half_full_watchers.pop(feed, None)
        table = self._tables.get(feed.table_id)
        if channel.feeds or table is None or channel is self._polled:
            return
        table.remove(feed.selector)
        if table.is_empty:
            del self._tables[feed.table_id]
            self.unwatch(feed.table_id)

    @property
    def is_pausing(self) -> bool:
        """Whether readers with changes must wait for the next round."""
        return self.later is not None and (self._is_round_due or self.seconds() < self._next_round_s)

    def wake_waiting(self, channel: FeedChannel) -> None:
        """Schedules a channel's waiting readers for the next round."""
        if channel.waiting and not channel.is_scheduled:
            channel.is_scheduled = True
            self._scheduled.append(channel)
            self._schedule_round()

    def schedule_heartbeat(self, feed: Subscription, delay_s: float) -> None:
        """Makes the feed's next heartbeat due after a delay."""

        def make_due() -> None:
            feed.is_heartbeat_due, feed.heartbeat = True, None
            self.wake_one(feed)

        assert self.later is not None
        if feed.heartbeat is not None:
            feed.heartbeat.cancel()
        feed.is_heartbeat_due = False
        feed.heartbeat = None if feed.closed else self.later(delay_s, make_due)

    def condense(self, feed: Subscription) -> None:
        """Passes a feed's queue through its backlog, in time slices between the application of entries."""
        if not self._condensing:
            self.soon(self._condense)
        self._condensing[feed] = None

    def _condense(self) -> None:
        feeds, until_s = self._condensing, self.seconds() + CONDENSE_S
        while feeds and self.seconds() < until_s:
            feed = next(iter(feeds))
            del feeds[feed]
            if feed.condense_step():
                feeds[feed] = None
        if feeds:
            self.soon(self._condense)

    @property
    def table_ids(self) -> Iterable[int]:
        """The stored tables that have feeds."""
        return self._tables.keys()

    def queues(self) -> list[FeedChannel]:
        """Returns the channels of stored tables, as `ClientQueue`s."""
        return [channel for table in self._tables.values() for channel in table.channels()]

    # -- for the server

    @property
    def when_delivered(self) -> Callable[[int], list[Callable[[], None]] | None]:
        """Maps the index of an undelivered log entry to the list of callbacks to run after its delivery."""
        return self._undelivered.get

    def on_changes(self, log_index: int, time_ms: int, changes: Sequence[RowChange]) -> None:
        """Receives from the state machine the changes of one log entry to watched tables."""
        if self.live is not None:
            self.live.on_changes(changes)
            if not self._tables:
                return
        by_table: dict[int, list[SharedChange]] = {}
        is_shared = len(changes) > 1 and self.is_shared(log_index)
        ordinals: dict[int, int] = {}
        for change in changes:
            table_id = change.table_id
            ordinals[table_id] = ordinal = ordinals.get(table_id, -1) + 1
            if change.old != change.new:
                by_table.setdefault(table_id, []).append(SharedChange(log_index, change, ordinal, is_shared))
        self._newest_index = log_index
        is_awaited = bool(self._woken or self._evaluations)  # readers not yet served in this round get it too
        for table_id, table_changes in by_table.items():
            table = self._tables.get(table_id)
            if table is None:
                continue
            if table.all_rows is not None:
                is_awaited |= self._publish(table.all_rows, table_changes)
            if table.rows:
                for shared in table_changes:
                    channel = table.rows.get(shared.key)
                    if channel is not None:
                        is_awaited |= self._publish(channel, [shared])
            if table.routers:
                for channel, routed in distribute(table.routers.values(), table_changes).items():
                    is_awaited |= self._publish(channel, routed)
        if self._pause is not None and not self._is_check_scheduled:
            self._is_check_scheduled = True
            self.soon(self._end_pause_if_writers_wait)
        if is_awaited:
            self._undelivered[log_index] = []

    def on_table_dropped(self, table_id: int) -> None:
        """A table was dropped: its feeds end with an error once they are read."""
        self._fail(self._feeds_of(table_id))

    def fail_all(self) -> None:
        """Fails all table feeds, because this server may miss changes."""
        if self.live is not None:
            self.live.fail_all()
        for table_id in list(self._tables):
            self._fail(self._feeds_of(table_id))

    def recheck(self) -> None:
        """Checks the permissions of all table feeds again."""
        for table_id in list(self._tables):
            for feed in self._feeds_of(table_id):
                feed.recheck()

    def poll(self) -> None:
        """Marks system tables as possibly changed. Their feeds reread them on the next read."""
        self._polled.polls += 1
        self.wake_waiting(self._polled)

    def written(self, table: str | None = None) -> None:
        """Makes feeds record a write to a system table (given by UUID) or, with None, a catalog change.

        Must be called in the writing query's fiber.
        """
        for feed in list(self._polled.feeds):
            is_affected = feed.source.uuid == table if table is not None else feed.source.reflects_catalog
            if is_affected and feed.poll_source is not None and feed.poll_source():
                self.wake_one(feed)

    # -- internals

    def _feeds_of(self, table_id: int) -> list[Subscription]:
        table = self._tables.get(table_id)
        return [] if table is None else [feed for channel in table.channels() for feed in channel.feeds]

    def _fail(self, feeds: list[Subscription]) -> None:
        for feed in feeds:
            feed.fail(ReqlOpFailedError(UNAVAILABLE))

    def _publish(self, channel: FeedChannel, changes: list[SharedChange]) -> bool:
        """Appends changes to a channel. Returns whether readers are waiting on it."""
        channel.append(changes)
        if channel.half_full_watchers:
            for feed in list(channel.half_full_watchers):
                if feed.queued_count * 2 > feed.limit and feed.on_half_full is not None:
                    self.soon(feed.on_half_full)
                    feed.watch_half_full(None)
        self.wake_waiting(channel)
        return bool(channel.waiting)

    def wake_one(self, feed: Subscription) -> None:
        """Schedules a single feed's reader to be woken."""
        if feed.wake is not None:
            feed.leave_waiting()
            self._woken.append(feed)
            self._schedule_round()

    def _schedule_round(self) -> None:
        if self._is_round_due:
            return
        self._is_round_due = True
        pause_s = self._next_round_s - self.seconds()
        if pause_s > 0 and self.later is not None:
            pause = self._pause = object()
            self.later(pause_s, lambda: self._end_pause(pause))
        else:
            self.soon(self._round)

    def _end_pause(self, pause: object | None) -> None:
        if pause is not None and self._pause is pause:
            self._pause = None
            self._round()

    def _end_pause_if_writers_wait(self) -> None:
        """Ends the pause once as many writes are waiting as the last round acknowledged."""
        self._is_check_scheduled = False
        waiting = sum(map(len, self._undelivered.values()))
        if waiting and waiting >= self._acknowledged:
            self._end_pause(self._pause)

    def _round(self) -> None:
        """Wakes the readers that have changes, for one time slice."""
        woken = self._woken
        if not self._has_begun:
            self._has_begun = True
            for channel in self._scheduled:
                channel.is_scheduled = False
                woken += channel.waiting
                channel.waiting.clear()
            self._scheduled.clear()
            self._round_up_to = self._newest_index
        until_s = self.seconds() + ROUND_S
        try:
            if self._evaluations:
                self._end_evaluations()
            while woken:
                self._wake_batch()
                if self.seconds() >= until_s:
                    break
        finally:
            self._end_round()

    def _wake_batch(self) -> None:
        woken = self._woken
        with self.write_batch:
            for _ in range(BATCH_READERS):
                self._round_count += 1
                reader = woken.popleft()
                is_busy = reader.wake_reader() if isinstance(reader, Subscription) else self._wake_group(reader)
                if is_busy is not None:
                    self._busy_readers.append(is_busy)
                if not woken:
                    break

    def _wake_group(self, group: FeedGroup) -> IsBusy | None:
        """Wakes one feed of a group. Its evaluation decides which of the others follow."""
        first = next(iter(group.waiting), None)
        if first is None:
            return None
        del group.waiting[first]
        channel, start = first.channel, first.at
        is_busy = first.wake_reader()
        if is_busy is not None and is_busy():
            self._evaluations.append(_Evaluation(group, channel, start, is_busy))
        else:
            self._woken += group.take_concerned(channel, start)
        return is_busy

    def _end_evaluations(self) -> None:
        evaluations, self._evaluations = self._evaluations, []
        self._evaluation_slices += not self._woken
        for one in evaluations:
            if self._evaluation_slices < MAX_EVALUATION_SLICES and one.is_busy():
                self._evaluations.append(one)
            else:
                self._woken += one.group.take_concerned(one.channel, one.start)

    def _end_round(self) -> None:
        if self._woken or self._evaluations:
            self.soon(self._round)
            return
        pause_s = min(MAX_PAUSE_S, self._round_count * PAUSE_PER_READER_S)
        self._round_count = self._evaluation_slices = 0
        self._next_round_s = self.seconds() + pause_s
        self._is_round_due = self._has_begun = False
        if self._scheduled:
            self._schedule_round()
        busy_readers, self._busy_readers = self._busy_readers, []
        if self._undelivered:
            acknowledgements = self._take_delivered()
            self._acknowledged = len(acknowledgements)
            self._acknowledge_writes(acknowledgements, busy_readers)

    def _take_delivered(self) -> list[Callable[[], None]]:
        """Removes and returns the callbacks of delivered writes.

        These are the writes from before the round began, and also later ones if no further round is due.
        """
        when_delivered = self._undelivered
        up_to = self._round_up_to if self._scheduled else self._newest_index
        indexes = [log_index for log_index in when_delivered if log_index <= up_to]
        return [acknowledge for log_index in indexes for acknowledge in when_delivered.pop(log_index)]

    def _acknowledge_writes(self, acknowledgements: list[Callable[[], None]], busy_readers: list[IsBusy]) -> None:
        """Acknowledges the writes once all busy readers have sent their changes."""
        busy_readers = [is_busy for is_busy in busy_readers if is_busy()]
        if busy_readers:
            self.soon(lambda: self._acknowledge_writes(acknowledgements, busy_readers))
            return
        for acknowledge in acknowledgements:
            acknowledge()


def hub_of(env: Env) -> FeedHub:
    """Returns the hub of a query that opens a changefeed, which only a server runs."""
    return cast(FeedHub, env.world.feeds)
