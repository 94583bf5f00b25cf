"""A barrier that proves that a changefeed has delivered every write made before the barrier was requested.

A query that every shard must answer is sent on the feed's own connection. Once it is answered, earlier writes are on
their way to the feed, and messages on one connection stay in order. If a second such query is answered and the feed has
delivered nothing in between, no change is in flight.

Only the thread that reads a feed may use its connection.
"""

from __future__ import annotations

import os
import select
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from rewinddb.dump.driver_client import get_socket, r

ROUND_TRIPS: Final = 2


class BarrierRound(NamedTuple):
    """A requested barrier. `superseded_fd` becomes readable when the next one is requested."""

    number: int
    superseded_fd: int


class BarrierRounds:
    """Requests barriers from all feeds of the process. Old descriptors stay open, since a feed may be polling them."""

    def __init__(self) -> None:
        superseded_fd, self._write_fd = os.pipe()
        self.current = BarrierRound(0, superseded_fd)

    def request(self, number: int) -> None:
        """Requests a barrier. Numbers must increase."""
        superseded_fd, write_fd = os.pipe()
        self.current = BarrierRound(number, superseded_fd)
        os.close(self._write_fd)
        self._write_fd = write_fd


class FeedBarrier:
    """The barrier of one feed.

    Args:
        rounds: The requests.
        query_shards: Runs a query that every shard of the table must answer.
        on_passed: Called with the number of a barrier that the feed has passed.
    """

    def __init__(
        self, rounds: BarrierRounds, query_shards: Callable[[Any], object], on_passed: Callable[[int], object]
    ) -> None:
        self._rounds = rounds
        self._query_shards = query_shards
        self._on_passed = on_passed
        self._number = 0

    def wait(self, connection: Any, cursor: Any) -> None:
        """Blocks until the feed has more changes, serving barriers meanwhile. Call it after processing each batch."""
        wire = get_socket(connection)
        while not cursor.items and cursor.error is None:
            cursor._maybe_fetch_batch()
            current = self._rounds.current
            if current.number > self._number:
                for _ in range(ROUND_TRIPS):
                    self._query_shards(connection)
                if not cursor.items:
                    self._number = current.number
                    self._on_passed(current.number)
            elif _wait_readable(wire, current.superseded_fd):
                if len(cursor.conn._cursor_cache) <= 1:
                    return
                # The data may be a late barrier response; the driver would then block and miss further barriers.
                r.expr(1).run(connection)  # consumes everything received so far


def _wait_readable(wire: Any, superseded_fd: int) -> bool:
    """Blocks until the connection is readable (True) or another barrier is requested (False)."""
    if getattr(wire, "pending", int)():  # TLS data that was received but not read yet
        return True
    poll = select.poll()
    poll.register(wire, select.POLLIN)
    poll.register(superseded_fd, select.POLLIN)
    return any(fd == wire.fileno() for fd, _ in poll.poll())
