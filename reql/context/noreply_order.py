"""Orders the writes of a connection after its earlier `noreply` writes.

A client orders other queries by awaiting their responses, so those run concurrently. A `noreply` write has no response.

Invariant: a write begins after every earlier `noreply` write of its connection has proposed all its changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from rewinddb.reql.context.responses import DoneCallback, Fibers, QueryContext

Connection = tuple[tuple[str, int], int]


def connection_of(context: QueryContext) -> Connection:
    """Identifies a client's connection. Forwarded queries share one connection ID, but keep the client's address."""
    return context.address, context.connection_id


class Turn:
    """A query's place in its connection's queue. `wake` is set while it waits."""

    __slots__ = ("connection", "wake")

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.wake: DoneCallback | None = None


class NoreplyOrder:
    """The unfinished `noreply` writes of all connections.

    Attributes:
        queues: The running writes and those that wait for them, oldest first. No queue is empty.
        unapplied: The number of writes that have ended but are not applied yet, so that scans would miss them.
    """

    def __init__(self) -> None:
        self.queues: dict[Connection, dict[Turn, None]] = {}
        self.unapplied: Counter[Connection] = Counter()

    def enter(self, connection: Connection) -> Turn:
        """Appends a query to its connection's queue. The caller must `leave` it."""
        turn = Turn(connection)
        self.queues.setdefault(connection, {})[turn] = None
        return turn

    def wait(self, turn: Turn, fibers: Fibers) -> None:
        """Waits until all earlier queries have left the queue."""
        if next(iter(self.queues[turn.connection])) is not turn:
            fibers.wait_for(partial(setattr, turn, "wake"))

    def leave(self, turn: Turn) -> None:
        """Removes a query from its queue, if it is still there."""
        queue = self.queues.get(turn.connection, {})
        if queue.pop(turn, turn) is turn:
            return
        if not queue:
            del self.queues[turn.connection]
            return
        first = next(iter(queue))
        wake, first.wake = first.wake, None
        if wake is not None:
            wake(None)

    def wait_for_earlier(self, connection: Connection, fibers: Fibers) -> None:
        """Waits for a connection's running writes, without delaying its later ones."""
        turn = self.enter(connection)
        try:
            self.wait(turn, fibers)
        finally:
            self.leave(turn)

    def await_commit(self, connection: Connection, begin: Callable[[DoneCallback], object], done: DoneCallback) -> None:
        """Calls `begin(done)` for the last commit of a write, which counts as unapplied until then."""

        def applied(*outcome: object) -> None:
            self.unapplied[connection] -= 1
            if not self.unapplied[connection]:
                del self.unapplied[connection]
            done(*outcome)

        self.unapplied[connection] += 1
        begin(applied)
