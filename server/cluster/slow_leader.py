"""Makes a persistently slow leader step down, because every write waits for it.

It yields only to a member that is much faster. An occasional stall does not disqualify one: any busy machine has them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from rewinddb.server.cluster.cluster import Cluster

WINDOW_S: Final = 20
MAX_SLOW_S: Final = 14  # slow seconds within WINDOW_S that trigger a transfer
HISTORY_S: Final = 60
STALL_MS: Final = 250.0  # a second is slow if it has a longer event loop stall or fsync
DRAIN_S: Final = 10.0  # for running writes to finish, which on a slow leader takes even ordinary batches seconds
MIN_ADVANTAGE: Final = 3  # the leader has this many times the slow seconds of its successor
MAX_SUCCESSOR_STALL_MS: Final = 1000.0  # longer stalls skip ticks, so the slow seconds understate them


class SlowLeaderDetector:
    """Tracks this server's slowness. `take_longest_sync_s()` returns the longest WAL fsync since its last call."""

    def __init__(self, cluster: Cluster, take_longest_sync_s: Callable[[], float]) -> None:
        self._cluster = cluster
        self._take_longest_sync_s = take_longest_sync_s
        self._syncs_ms: deque[float] = deque([0.0], maxlen=HISTORY_S)
        self._slow: deque[bool] = deque(maxlen=HISTORY_S)
        self._slow_as_leader: deque[bool] = deque(maxlen=WINDOW_S)

    def longest_sync_ms(self) -> float:
        """Returns the longest WAL fsync in the last minute."""
        return max(self._syncs_ms)

    def slow_seconds(self) -> int:
        """Returns how many seconds of the last minute were slow."""
        return self._slow.count(True)

    def tick(self) -> None:
        """Called once per second, unless the server stalls."""
        sync_ms = self._take_longest_sync_s() * 1000
        self._syncs_ms.append(sync_ms)
        self._slow.append(max(sync_ms, self._cluster.stalls.newest_ms()) > STALL_MS)
        if self._cluster.leader_id != self._cluster.member_id:
            self._slow_as_leader.clear()
            return
        self._slow_as_leader.append(self._slow[-1])
        if self._slow_as_leader.count(True) < MAX_SLOW_S:
            return
        if faster := [member for member in self._cluster.active()[1:] if self._is_much_faster(member)]:
            self._slow_as_leader.clear()
            self._cluster.step_down("it is slow most of the time", candidates=faster, drain_s=DRAIN_S)

    def _is_much_faster(self, member: int) -> bool:
        status = self._cluster.status_of(member)
        if status is None:
            return False
        longest_ms = max(status.stall_ms, status.sync_ms)
        if status.slow_seconds is None:
            return longest_ms <= STALL_MS
        return longest_ms < MAX_SUCCESSOR_STALL_MS and status.slow_seconds * MIN_ADVANTAGE <= self.slow_seconds()
