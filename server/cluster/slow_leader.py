"""Makes a persistently slow leader step down, because every write waits for it.

It steps down only if another member is not slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from rewinddb.server.cluster.cluster import Cluster

WINDOW_S: Final = 20
MAX_SLOW_S: Final = 14  # slow seconds within WINDOW_S that trigger a transfer
SYNC_HISTORY_S: Final = 60
STALL_MS: Final = 250.0  # a second is slow if it has a longer event loop stall or fsync
HEALTHY_MS: Final = 100.0  # a healthy member has no stall or fsync this long in a minute


class SlowLeaderDetector:
    """Tracks this server's slowness. `take_longest_sync_s()` returns the longest WAL fsync since its last call."""

    def __init__(self, cluster: Cluster, take_longest_sync_s: Callable[[], float]) -> None:
        self._cluster = cluster
        self._take_longest_sync_s = take_longest_sync_s
        self._syncs_ms: deque[float] = deque([0.0], maxlen=SYNC_HISTORY_S)
        self._slow: deque[bool] = deque(maxlen=WINDOW_S)

    def longest_sync_ms(self) -> float:
        """Returns the longest WAL fsync in the last minute."""
        return max(self._syncs_ms)

    def tick(self) -> None:
        """Called once per second, unless the server stalls."""
        sync_ms = self._take_longest_sync_s() * 1000
        self._syncs_ms.append(sync_ms)
        if self._cluster.leader_id != self._cluster.member_id:
            self._slow.clear()
            return
        self._slow.append(max(sync_ms, self._cluster.stalls.newest_ms()) > STALL_MS)
        if self._slow.count(True) >= MAX_SLOW_S and self._has_healthy_follower():
            self._slow.clear()
            self._cluster.step_down("it is slow most of the time")

    def _has_healthy_follower(self) -> bool:
        status = [self._cluster.status_of(member) for member in self._cluster.active()[1:]]
        return any(known is not None and max(known.stall_ms, known.sync_ms) < HEALTHY_MS for known in status)
