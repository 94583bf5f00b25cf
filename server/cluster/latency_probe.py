"""Samples the leader's latency, which decides how fast a lagging member may catch up.

A sample is how long a query would have waited: for the event loop, and then for the writes before it to be committed
and applied. It therefore rises when the CPU, the disk or the network is contended.
"""

from typing import Final

from rewinddb.consensus.catch_up_limiter import LatencyTotals
from rewinddb.consensus.node import Node
from rewinddb.consensus.ports import Reactor

INTERVAL_S: Final = 0.005
IDLE_S: Final = 2.0  # sampling stops this long after the last call of `totals`


class LatencyProbe:
    """Samples only while its totals are being read."""

    def __init__(self, node: Node, timers: Reactor) -> None:
        self._node = node
        self._timers = timers
        self._totals = LatencyTotals(0, 0.0)
        self._until_s: float | None = None

    def totals(self) -> LatencyTotals:
        """Returns all samples so far, and starts or continues sampling."""
        if self._until_s is None:
            self._schedule()
        self._until_s = self._timers.seconds() + IDLE_S
        return self._totals

    def _schedule(self) -> None:
        self._timers.callLater(INTERVAL_S, self._sample, self._timers.seconds() + INTERVAL_S)

    def _sample(self, due_s: float) -> None:
        node = self._node
        if node.is_leader and node.last_index > node.applied_index:
            node.when_applied(node.last_index, node.core.raft_term, lambda error: self._record(due_s))
        else:
            self._record(due_s)

    def _record(self, due_s: float) -> None:
        now_s = self._timers.seconds()
        self._totals = LatencyTotals(self._totals.samples + 1, self._totals.sum_s + max(0.0, now_s - due_s))
        if self._until_s is not None and now_s < self._until_s:
            self._schedule()
        else:
            self._until_s = None
