"""Owns the order of each connection's writes. It does no I/O; `forward` runs and sends the queries.

A client orders other queries by awaiting their responses, but a `noreply` write has none. So it takes a place in its
connection's queue when it arrives, and keeps that place through all retries until it has run or has failed for good.

Invariant: a write begins only after every earlier `noreply` write of its connection has proposed all its changes, or
can no longer run.

Awaiting each write would cost a round trip, so writes are sent in a *chain*: each may follow its predecessor to the
same server at once. That server runs them one by one, and after it has refused one, refuses the rest of the chain.
Otherwise a refusal that passes, as during an abandoned leadership transfer, would reorder them:

    sent          without a chain                  in a chain
    1  delete     refused                          refused
    2  insert     runs                             refused, because 1 was
    retries       1 runs, and deletes the row      1 runs, then 2
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from rewinddb.proxy.query_analysis import Ordering, ordering_of
from rewinddb.reql.context.noreply_order import Connection, connection_of
from rewinddb.reql.context.responses import DoneCallback, QueryContext


@dataclass(slots=True)
class Chain:
    """Writes of one connection that were sent to `member`. `first` is the query number of the first one."""

    member: int
    raft_term: int
    first: int
    is_broken: bool = False  # one of them was refused or lost, so no other may be sent


class RefusedChains:
    """The receiver's record of the chains of one sender that may not continue.

    It keeps only the newest, and so also refuses the older chains of other connections, which costs them one retry.
    """

    def __init__(self) -> None:
        self._newest = 0

    def on_arrival(self, number: int) -> None:
        if number <= self._newest:  # the sender has restarted, and reuses its numbers
            self._newest = 0

    def add(self, first: int) -> None:
        self._newest = max(self._newest, first)

    def admits(self, first: int, number: int) -> bool:
        return number == first or first > self._newest


@dataclass(slots=True)
class _Queue:
    """The places of one connection, as a linked list. Its clock advances only while the first one waits to retry."""

    awaited: QueryContext | None
    on_empty: Callable[[], object]
    schedule: Callable[[Callable[[], Any]], None]
    last: Place | None = None
    clock_s: float = 0.0
    progress_s: float = 0.0  # when a write last succeeded


class Place:
    """A query's place in its connection's queue. Its owner must `leave` it.

    Attributes:
        is_blocking: Whether later writes wait for its outcome. Otherwise they only start after it.
        chain: The chain in which it is being sent.
    """

    __slots__ = ("_entered_s", "_fibers", "_is_queued", "_next", "_previous", "_queue", "_wake", "chain", "is_blocking")

    def __init__(self, queue: _Queue, context: QueryContext) -> None:
        self.is_blocking = context.noreply
        self.chain: Chain | None = None
        self._queue = queue
        self._fibers = context.fibers
        self._entered_s = queue.clock_s
        self._is_queued = True
        self._wake: DoneCallback | None = None
        self._next: Place | None = None
        self._previous, queue.last = queue.last, self
        if self._previous is not None:
            self._previous._next = self

    def classify(self, body: bytes) -> bool:
        """Returns whether the query must keep its order. It takes its place first, because parsing may yield."""
        ordering = ordering_of(body, self._fibers.maybe_yield)
        self.is_blocking &= ordering is Ordering.FULL
        return ordering is not Ordering.NONE

    def wait(self) -> Chain | None:
        """Waits for this write's turn. Returns the chain that it must join, or None if it may run anywhere."""
        while (previous := self._previous) is not None:
            is_stalled = self._queue.clock_s > self._queue.progress_s  # then one write retries, and not all of them
            # The predecessor is on its way to a server, so the link's order suffices. In all other cases it may still
            # be retried, and go anywhere.
            if previous.chain is not None and not previous.chain.is_broken and not is_stalled:
                return previous.chain
            self._fibers.wait_for(partial(setattr, self, "_wake"))
        if not self.is_blocking:
            self.leave()
        return None

    def join(self, chain: Chain) -> None:
        """Records that the write is about to be sent. Its fiber must not yield before that."""
        self.chain = chain
        if self._next is not None:
            self._next._notify()

    def on_refused(self) -> None:
        """Records that an attempt had no effect. The write keeps its place."""
        if self.chain is not None:
            self.chain.is_broken = True
            self.chain = None

    @property
    def stalled_s(self) -> float:
        """How long this write and its predecessors have been retrying since it arrived, without any success."""
        return self._queue.clock_s - max(self._entered_s, self._queue.progress_s)

    def on_stalled(self, seconds: float) -> None:
        if self._is_queued:
            self._queue.clock_s += seconds

    def on_success(self) -> None:
        self._queue.progress_s = self._queue.clock_s

    def leave(self) -> None:
        """Gives up the place, if it still has it, and lets the next write proceed."""
        following = self._unlink() if self._is_queued else None
        # In the queue [noreply A, awaited B, noreply C], B keeps its place only so that C stays behind A. When A
        # leaves, C must not wait for B's response, since B may be a long update.
        while following is not None and not following.is_blocking and following.chain and not following._previous:
            following = following._unlink()  # it has started, and nothing is left that it must follow
        if following is not None:
            following._notify()

    def _unlink(self) -> Place | None:
        previous, following, queue = self._previous, self._next, self._queue
        self._is_queued = False
        self._previous = self._next = None
        if previous is not None:
            previous._next = following
        if following is not None:
            following._previous = previous
        else:
            queue.last = previous
            if previous is None:
                queue.on_empty()
        return following

    def _notify(self) -> None:
        wake, self._wake = self._wake, None
        if wake is not None:
            self._queue.schedule(wake)


class ConnectionOrder:
    """The queues of the connections that have unfinished `noreply` writes.

    `schedule` wakes a write from outside all fibers, so that several of a queue can run in one loop iteration.
    """

    def __init__(self, schedule: Callable[[Callable[[], Any]], None]) -> None:
        self._schedule = schedule
        self.queues: dict[Connection, _Queue] = {}

    def enter(self, context: QueryContext) -> Place | None:
        """Appends a query to its connection's queue. Returns None for an awaited one that has nothing to follow."""
        connection = connection_of(context)
        queue = self.queues.get(connection)
        if queue is None:
            if not context.noreply:
                return None
            queue = self.queues[connection] = _Queue(context.awaited, partial(self._remove, connection), self._schedule)
            if queue.awaited is not None:
                queue.awaited.needs_fiber = True  # an inline write would bypass the queue
        return Place(queue, context)

    def _remove(self, connection: Connection) -> None:
        if (awaited := self.queues.pop(connection).awaited) is not None:
            awaited.needs_fiber = False
