"""Transfers leadership with minimal disruption to clients.

Queries that have started writing may finish first; other writes wait for the next leader. A query that writes for
longer than PATIENCE_S fails with an error that says that it was partly applied.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.consensus.node import Node
from rewinddb.server.data.replica import Replica

WRITE_DRAIN_TIMEOUT_S: Final = 1.0  # no new write starts during this time
POLL_INTERVAL_S: Final = 0.01


class LeadershipTransfer:
    """Delays a leadership transfer until running writes have finished."""

    def __init__(self, node: Node, replica: Replica, reactor: Any) -> None:
        self._node = node
        self._replica = replica
        self._reactor = reactor
        self._successor = 0

    def transfer_to(self, member_id: int) -> None:
        """Transfers leadership as soon as that interrupts no query. A later call replaces an earlier one."""
        self._successor = member_id
        if not self._replica.is_leaving:
            self._replica.is_leaving = True
            self._check(self._reactor.seconds() + WRITE_DRAIN_TIMEOUT_S)

    def _check(self, until_s: float) -> None:
        if self._node.is_leader and self._replica.has_active_writers and self._reactor.seconds() < until_s:
            self._reactor.callLater(POLL_INTERVAL_S, self._check, until_s)
            return
        self._node.transfer_leadership(self._successor)  # the node rejects proposals from now on
        self._replica.is_leaving = False
