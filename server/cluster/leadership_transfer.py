"""Transfers leadership without interrupting the queries that are writing."""

import logging
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.consensus.node import Node
from rewinddb.server.data.admission import WriteHold
from rewinddb.server.data.replica import Replica

log = logging.getLogger("rewinddb.server")

WRITE_DRAIN_TIMEOUT_S: Final = 1.0  # no new write starts during this time
SLOW_DRAIN_TIMEOUT_S: Final = 10.0  # on a slow leader, even ordinary batches take seconds


class LeadershipTransfer:
    """Delays a leadership transfer until running writes have finished. Other writes wait for the next leader.

    A query that writes for longer than `drain_s` fails with an error that says that it was partly applied.
    """

    def __init__(self, node: Node, replica: Replica, reactor: Any) -> None:
        self._node = node
        self._replica = replica
        self._reactor = reactor
        self._successor = 0
        self._until_s = 0.0
        self._is_waiting = False

    def transfer_to(self, member_id: int, drain_s: float = WRITE_DRAIN_TIMEOUT_S) -> None:
        """Transfers leadership as soon as that interrupts no query. A later call replaces an earlier one."""
        self._successor = member_id
        until_s = self._reactor.seconds() + drain_s
        self._until_s = min(self._until_s, until_s) if self._is_waiting else until_s
        if not self._is_waiting:
            self._is_waiting = True
            Deferred.fromCoroutine(self._transfer()).addErrback(lambda failure: log.error("%s", failure.getTraceback()))

    async def _transfer(self) -> None:
        def has_writers() -> bool:
            # Raft abandons a transfer unless the successor has the whole log within an election timeout. Over a slow
            # link, it has that only after the writes have paused for a round trip.
            node = self._node
            is_behind = node.matches().get(self._successor, node.last_index) < node.last_index
            is_busy = self._replica.has_active_writers or is_behind
            return node.is_leader and is_busy and self._reactor.seconds() < self._until_s

        async with self._replica.admission.draining(WriteHold(), self._reactor, self._until_s, has_writers):
            self._is_waiting = False
            self._node.transfer_leadership(self._successor)  # the node rejects proposals from now on
