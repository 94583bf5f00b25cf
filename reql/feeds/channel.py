"""Changefeed buffers: a linked list of changes for each selection of rows (a channel), with each feed's position.

Invariant: a change is stored once, however many feeds have yet to read it, and only while one of them may still read
it. Its serialized form is computed for the first reader and cached for the others, within `cache_budget`.

    channel ─► link ─► link ─► link       each feed refers to the last link that it has read,
                ▲               ▲         so a link lives as long as a feed is behind it
               feed            feed

A feed that filters or squashes, and falls behind by its queue size, moves its changes to a `Backlog` of its own.
"""

from collections.abc import Callable, Hashable
from operator import attrgetter
from typing import Any, Final, Protocol

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.responses import IsBusy, WakeCallback
from rewinddb.reql.feeds.backlog import Backlog
from rewinddb.reql.feeds.cache_budget import FEED_OUTPUT
from rewinddb.reql.feeds.shared_change import SharedChange

MAX_QUEUED_BYTES: Final = 256 << 20  # row bytes buffered for one feed; exceeding it counts as an overflow
CHECKS_PER_QUEUE: Final = 32  # how often the sizes of a channel's queues are checked per MAX_QUEUED_BYTES
CONDENSES_PER_QUEUE: Final = 4  # how often a queue is passed through its backlog per MAX_QUEUED_BYTES
MAX_UNEXAMINED: Final = 400_000  # changes beyond its queue size that may wait for a feed's backlog
CHANGE_BYTES: Final = 400  # the memory of a queued change besides its rows
UNLIMITED: Final = 1 << 62


class ChangeLink:
    """The changes of one log entry, as a node of the channel's list.

    Attributes:
        count: The cumulative number of changes on the channel, including this link.
        size: The cumulative size of their rows in bytes.
        output: Cached output of this link, by whatever the feeds that share it have in common.
    """

    __slots__ = ("__weakref__", "changes", "count", "next", "output", "size")

    def __init__(self, changes: list[SharedChange], count: int, size: int) -> None:
        self.changes = changes
        self.count = count
        self.size = size
        self.next: ChangeLink | None = None
        self.output: dict[Hashable, list[bytes]] | None = None

    def cached(self, key: Hashable) -> list[bytes] | None:
        return None if self.output is None else self.output.get(key)

    def cache(self, key: Hashable, output: list[bytes]) -> None:
        FEED_OUTPUT.charge(self, sum(map(len, output)))
        if self.output is None:
            self.output = {}
        self.output[key] = output

    def clear_cache(self) -> None:
        self.output = None


class FeedGroup:
    """The feeds of one channel that have the same query. Their output is cached under this object.

    They wait together. One of them evaluates a change, and the others are woken only if that gives any output.

    Attributes:
        waiting: The feeds that had nothing to read when they began to wait.
        ranking: The `limit.SharedRanking` of an `order_by.limit` query.
    """

    __slots__ = ("key", "ranking", "size", "waiting")

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.size = 0
        self.waiting: dict[Subscription, None] = {}
        self.ranking: Any = None

    def take_concerned(self, channel: FeedChannel, start: ChangeLink) -> list[Subscription]:
        """Removes and returns the waiting feeds that may have output. The others move to the end of the channel."""
        end, tail, waiting = start, channel.tail, self.waiting
        while end.next is not None and end.next.cached(self) == []:
            end = end.next
        skipped = start if end is tail else tail
        concerned = []
        for feed in waiting:
            if feed.at is skipped:
                feed.at = tail
            elif feed.at is not tail:
                concerned.append(feed)
        for feed in concerned:
            del waiting[feed]
        if waiting:
            channel.waiting[self] = None
        return concerned


class FeedChannel:
    """The changes of a table, a row or a route, and the feeds that subscribe to them.

    Attributes:
        bodies: Cached responses from some link to the tail, for other readers at the same position.
        polls: How often the rows of system tables may have changed.
    """

    __slots__ = (
        "_next_check_count",
        "_next_check_size",
        "bodies",
        "feeds",
        "groups",
        "half_full_watchers",
        "is_scheduled",
        "polls",
        "tail",
        "waiting",
    )

    def __init__(self) -> None:
        self.tail = ChangeLink([], 0, 0)
        self.feeds: dict[Subscription, None] = {}
        self.groups: dict[Hashable, FeedGroup] = {}
        self.waiting: dict[Subscription | FeedGroup, None] = {}  # feeds whose readers are waiting
        self.half_full_watchers: dict[Subscription, None] = {}  # feeds to notify when their queue is half full
        self.bodies: dict[Any, bytes] = {}
        self.is_scheduled = False  # the channel is scheduled for the hub's next round
        self.polls = 0
        self._next_check_count = UNLIMITED
        self._next_check_size = MAX_QUEUED_BYTES // CHECKS_PER_QUEUE

    def enter(self, feed: Subscription) -> None:
        self.feeds[feed] = None
        self._next_check_count = min(self._next_check_count, self.tail.count + feed.limit + 1)

    def append(self, changes: list[SharedChange]) -> None:
        size = 0
        for change in changes:
            size += len(change.old_text or b"") + len(change.new_text or b"")
        last = self.tail
        self.tail = last.next = link = ChangeLink(changes, last.count + len(changes), last.size + size)
        if self.bodies:
            self.bodies.clear()
        if link.count >= self._next_check_count or link.size >= self._next_check_size:
            self._limit_queues()

    def queued_bytes(self) -> int:
        """See `ClientQueue`. The list lives from the feed that is furthest behind."""
        backlogs = sum(feed.backlog.kept_bytes for feed in self.feeds if feed.backlog is not None)
        return backlogs + max((feed.linked_bytes for feed in self.feeds), default=0)

    def overflow(self) -> None:
        """Drops the longer half of the queues, by size. Those that are nearly up to date are not at fault."""
        sizes = {feed: feed.linked_bytes + (feed.backlog.kept_bytes if feed.backlog else 0) for feed in self.feeds}
        half = max(sizes.values(), default=0) // 2
        for feed, size in sizes.items():
            if size > half:
                feed.drop_queue()

    def _limit_queues(self) -> None:
        """Drops or condenses the queues that have grown too long, and schedules the next check."""
        smallest = UNLIMITED
        overflowed = []
        for feed in self.feeds:
            if feed.backlog is not None:
                feed.limit_backlog()
            elif feed.is_overflowed:
                overflowed.append(feed)
            smallest = min(smallest, feed.limit)
        reached = None  # so that the list is traversed once, however many readers have stalled
        for feed in sorted(overflowed, key=attrgetter("overflow_end")):
            reached = feed.drop_overflow(reached)
        self._next_check_count = self.tail.count + max(1, smallest // 2)
        self._next_check_size = self.tail.size + MAX_QUEUED_BYTES // CHECKS_PER_QUEUE


class Timer(Protocol):
    def cancel(self) -> None: ...


class Hub(Protocol):
    """The part of `hub.FeedHub` that a feed uses."""

    @property
    def is_pausing(self) -> bool: ...
    def wake_waiting(self, channel: FeedChannel) -> None: ...
    def wake_one(self, feed: Subscription) -> None: ...
    def condense(self, feed: Subscription) -> None: ...
    def leave(self, feed: Subscription) -> None: ...


class Subscription:
    """One reader's position on a channel.

    `limit` is the queue size. As in RethinkDB, the change that exceeds it is dropped with all queued ones, and the
    queue fills again. The reader receives their count first. With a `backlog`, only the changes that it keeps count.
    """

    __slots__ = (
        "_hub",
        "_last",
        "at",
        "backlog",
        "channel",
        "closed",
        "dropped_count",
        "dropped_of_next",
        "failure",
        "group",
        "guard",
        "heartbeat",
        "is_heartbeat_due",
        "limit",
        "on_half_full",
        "poll_source",
        "selector",
        "source",
        "table_id",
        "wake",
    )

    def __init__(
        self, hub: Hub, channel: FeedChannel, limit: int, table_id: int = 0, selector: Hashable = None
    ) -> None:
        self._hub = hub
        self.channel = channel
        self.table_id = table_id
        self.selector = selector  # see `hub.Selector`
        self.group: FeedGroup | None = None
        self.limit = limit
        self.at = channel.tail  # the last link that was read
        self.backlog: Backlog | None = None  # the changes before `at` that are still to be read
        self._last: ChangeLink | None = None  # where the feed ends, once it has failed
        self.dropped_count = 0  # dropped changes not yet reported to the reader
        self.dropped_of_next = 0  # how many changes of the link after `at` were dropped
        self.failure: ReqlError | None = None
        self.guard: Callable[[], None] | None = None  # raises if the reader has lost read permission
        self.source: Any = None  # the system table, for a polled feed
        self.poll_source: Callable[[], bool] | None = None  # polls that table; returns whether it changed
        self.wake: WakeCallback | None = None
        self.on_half_full: Callable[[], None] | None = None  # called once when the queue is half full
        self.heartbeat: Timer | None = None
        self.is_heartbeat_due = False
        self.closed = False

    def join(self, key: Hashable) -> FeedGroup:
        """Joins the feeds of its channel that have the same query."""
        group = self.group = self.channel.groups.setdefault(key, FeedGroup(key))
        group.size += 1
        return group

    def _leave_group(self, group: FeedGroup) -> None:
        self.group = None
        group.size -= 1
        if not group.size:
            group.ranking = None
            del self.channel.groups[group.key]
            self.channel.bodies.clear()
            if self.channel.tail.output:
                self.channel.tail.output.pop(group, None)

    def _part_from_group(self) -> None:
        """A feed whose queue is dropped or condensed no longer has the same output to wait for as its group."""
        if self.group is not None and self in self.group.waiting:
            self._hub.wake_one(self)

    # -- the queue

    @property
    def tail(self) -> ChangeLink:
        """The last link for this feed."""
        return self._last or self.channel.tail

    @property
    def has_changes(self) -> bool:
        tail = self._last or self.channel.tail
        return self.at is not tail or self.failure is not None or self.dropped_count > 0 or bool(self.backlog)

    @property
    def queued_count(self) -> int:
        return self.tail.count - self.at.count - self.dropped_of_next + len(self.backlog or ())

    @property
    def linked_bytes(self) -> int:
        """The memory of the links that it keeps alive. After a failure, they include some that it will never read."""
        tail = self.channel.tail
        return 0 if self.at.next is None else tail.size - self.at.size + CHANGE_BYTES * (tail.count - self.at.count)

    @property
    def is_overflowed(self) -> bool:
        """Whether the queue exceeds its count or size limit."""
        size = self.tail.size - self.at.size + (0 if self.backlog is None else self.backlog.kept_bytes)
        return self.queued_count > self.limit or size > MAX_QUEUED_BYTES

    @property
    def has_skipped(self) -> bool:
        """Whether the reader has to get the number of dropped changes, unless condensing shortens the queue."""
        return self.dropped_count > 0 or self.is_overflowed

    @property
    def overflow_end(self) -> int:
        """The channel's count at the last change that overflows a queue without a backlog."""
        return self.tail.count - self.queued_count % (self.limit + 1)

    def drop_overflow(self, start: ChangeLink | None = None) -> ChangeLink:
        """Drops the changes up to `overflow_end`, or all if the rest are too large.

        Returns the last link that ends by then. `start` is such a result for an earlier `overflow_end`.
        """
        end = self.overflow_end
        link = start if start is not None and start.count > self.at.count else self.at
        while link.next is not None and link.next.count <= end:
            link = link.next
        self._part_from_group()
        self.dropped_count += end - self.at.count - self.dropped_of_next
        self.at, self.dropped_of_next = link, end - link.count
        if self.is_overflowed:
            self.drop_queue()
        return link

    def limit_backlog(self) -> None:
        """Keeps a queue with a backlog within its limits while the reader is not reading."""
        count, size = self.tail.count - self.at.count, self.tail.size - self.at.size
        if count > self.limit + MAX_UNEXAMINED or size > MAX_QUEUED_BYTES:  # writes are faster than condensing
            self.drop_queue()
        elif self.is_overflowed or size >= MAX_QUEUED_BYTES // CONDENSES_PER_QUEUE:
            self._hub.condense(self)

    def condense_step(self) -> bool:
        """Passes a few queued changes through the backlog. Returns False if none was left."""
        backlog = self.backlog
        if backlog is None or self.closed:
            return False
        self._part_from_group()
        if not backlog.unexamined:
            if self.at is self.tail:
                return False
            assert self.at.next is not None
            self.at = self.at.next
            backlog.unexamined += reversed(self.at.changes[self.dropped_of_next :])
            self.dropped_of_next = 0
        backlog.examine(self.limit)
        if backlog.kept_count > self.limit or backlog.kept_bytes > MAX_QUEUED_BYTES:
            self.dropped_count += backlog.discard_kept()
        return True

    def drop_queue(self) -> None:
        self._part_from_group()
        self.dropped_count += self.queued_count
        if self._last is not None:
            self._last = ChangeLink([], 0, 0)  # which does not lead to the channel's later changes
        self.at, self.dropped_of_next = self.tail, 0
        if self.backlog is not None:
            self.backlog.discard_kept()
            self.backlog.unexamined.clear()

    def take_skipped(self, maybe_yield: Callable[[], object] = lambda: None) -> int:
        """Returns and resets the count of dropped changes. They precede those that are still queued."""
        while self.is_overflowed and self.condense_step():
            maybe_yield()
        if self.backlog is None and self.is_overflowed:
            self.drop_overflow()
        skipped, self.dropped_count = self.dropped_count, 0
        return skipped

    def take_links(self, max_bytes: int = UNLIMITED) -> list[ChangeLink]:
        """Dequeues links up to about `max_bytes` of rows; at least one if any is queued.

        Raises the feed's failure once the queue is empty.
        """
        link, tail = self.at, self.tail
        links = []
        if self.backlog:
            links.append(ChangeLink(self.backlog.take(max_bytes), 0, 0))
            if self.backlog:
                return links
        elif link is tail and self.failure is not None:
            raise self.failure
        until = link.size + max_bytes
        while link is not tail and link.size < until:
            assert link.next is not None
            link = link.next
            links.append(link)
        if self.dropped_of_next:  # a private link, which shares no cached output
            links[0] = ChangeLink(links[0].changes[self.dropped_of_next :], 0, 0)
            self.dropped_of_next = 0
        self.at = link
        return links

    def take_changes(self) -> list[SharedChange]:
        """Like `take_links`, but returns all queued changes as one list."""
        return [change for link in self.take_links() for change in link.changes]

    # -- the reader

    def listen(self, wake: WakeCallback) -> None:
        """Registers `wake` to be called once when changes arrive. The queue must be empty."""
        self.wake = wake
        group = self.group
        if group is None or group.size == 1:
            if not self.closed:
                self.channel.waiting[self] = None
        else:
            group.waiting[self] = self.channel.waiting[group] = None

    def waits_for_round(self, wake: WakeCallback) -> bool:
        """If the hub is between rounds, registers `wake` for the next round and returns True."""
        if not self._hub.is_pausing:
            return False
        self.wake = wake
        self.channel.waiting[self] = None
        self._hub.wake_waiting(self.channel)
        return True

    def unlisten(self) -> None:
        """Cancels the `wake` callback."""
        self.wake = None
        self.leave_waiting()

    def leave_waiting(self) -> None:
        """Keeps new changes from waking the reader."""
        self.channel.waiting.pop(self, None)
        if (group := self.group) is not None:
            group.waiting.pop(self, None)
            if not group.waiting:
                self.channel.waiting.pop(group, None)

    def wake_reader(self) -> IsBusy | None:
        """Called by the hub: wakes the reader if it is still waiting."""
        wake, self.wake = self.wake, None
        return None if wake is None else wake()

    def watch_half_full(self, on_half_full: Callable[[], None] | None) -> None:
        """Registers `on_half_full` to be called once when the queue is half full. None cancels it."""
        self.on_half_full = on_half_full
        if on_half_full is None:
            self.channel.half_full_watchers.pop(self, None)
        else:
            self.channel.half_full_watchers[self] = None

    # -- failure and closing

    def fail(self, error: ReqlError) -> None:
        """Changes until now can still be read, then the error is raised."""
        if self.failure is None:
            self.failure = error
            self._last = self.channel.tail
            self._hub.wake_one(self)

    def recheck(self) -> None:
        """Checks permissions again. If the reader has lost them, drops its queue and fails the feed."""
        if self.guard is not None:
            try:
                self.guard()
            except ReqlError as error:
                self.fail(error)
                self.drop_queue()
                self.dropped_count = 0

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.at = self._last = ChangeLink([], 0, 0)  # the other parts of a union may go on
            self.dropped_of_next = 0
            self.backlog = self.poll_source = self.on_half_full = None  # they refer back to the feed
            if self.heartbeat is not None:
                self.heartbeat.cancel()
                self.heartbeat = None
            self.unlisten()
            if self.group is not None:
                self._leave_group(self.group)
            self._hub.leave(self)
