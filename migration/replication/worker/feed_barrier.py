"""Proof that a changefeed has told all that was written before somebody asked.

The feed's own connection is used for a question that each shard of the table has to answer: what was written before is
on its way to the feed then, and nothing on one connection overtakes the rest. Once a second such question was answered,
and the feed has told nothing in between, there is nothing on its way any more.

One rule: only the thread that reads a feed uses its connection.
"""

from __future__ import annotations

import os
import select
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from rewinddb.dump.driver_client import get_socket, r

ROUND_TRIPS: Final = 2


class BarrierRound(NamedTuple):
    """A round: its number, and a file that can be read from once there is another round."""

    number: int
    over: int


class BarrierRounds:
    """What all feeds of a process are asked. Files stay open, since somebody may still wait for them."""

    def __init__(self) -> None:
        over, self._ends = os.pipe()
        self.asked = BarrierRound(0, over)

    def ask(self, number: int) -> None:
        """Asks each feed to prove that it has told all. Numbers go up."""
        over, ends = os.pipe()
        self.asked = BarrierRound(number, over)
        os.close(self._ends)
        self._ends = ends


class FeedBarrier:
    """Of one feed. ask: a query that all shards of the table answer. proved: gets the numbers of rounds."""

    def __init__(self, rounds: BarrierRounds, ask: Callable[[Any], object], proved: Callable[[int], object]) -> None:
        self._rounds = rounds
        self._ask = ask
        self._proved = proved
        self._number = 0

    def rest(self, connection: Any, cursor: Any) -> None:
        """Returns when the feed has more to tell; to be called when all that it told was dealt with."""
        wire = get_socket(connection)
        while not cursor.items and cursor.error is None:
            cursor._maybe_fetch_batch()
            asked = self._rounds.asked
            if asked.number > self._number:
                for _ in range(ROUND_TRIPS):
                    self._ask(connection)
                if not cursor.items:
                    self._number = asked.number
                    self._proved(asked.number)
            elif _wait_readable(wire, asked.over):
                if len(cursor.conn._cursor_cache) <= 1:
                    return
                # It may be a late answer to a question, after which the driver would wait for a change, deaf to rounds.
                r.expr(1).run(connection)  # reads all that has come


def _wait_readable(wire: Any, over: int) -> bool:
    """Waits until the connection has something, or there is another round; whether it has."""
    if getattr(wire, "pending", int)():  # of TLS: what was received and not read yet
        return True
    poll = select.poll()
    poll.register(wire, select.POLLIN)
    poll.register(over, select.POLLIN)
    return any(file == wire.fileno() for file, _ in poll.poll())
