"""Decides when to start the readers under `server.readers: auto`: after sustained read load.

A server that is idle, mostly writes, or serves point reads to a single connection stays one process.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection
from rewinddb.server.host.cpu_wait import cpu_wait_s
from rewinddb.server.readers.placement import BUSY_UTILIZATION, driver_connections

SUSTAINED_S: Final = 5  # required excess of busy seconds over other seconds


class ReadLoadDetector:
    """Detects sustained read load.

    Args:
        cpu_time_s: Returns the CPU time of the server's thread.
        waited_s: Returns how long it has waited for a CPU. That does not count as load, so a small server on a busy
            machine starts no readers.
    """

    def __init__(
        self,
        clients: Clients,
        seconds: Callable[[], float] = time.monotonic,
        cpu_time_s: Callable[[], float] = time.thread_time,
        waited_s: Callable[[], float] = cpu_wait_s,
    ) -> None:
        self._clients = clients
        self._seconds = seconds
        self._cpu_time_s = cpu_time_s
        self._waited_s = waited_s
        self._last_sample = seconds() - waited_s(), cpu_time_s()
        self._last_counts: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()
        self._is_scan_offered = False
        self._busy_s = 0

    def scan_offered(self) -> None:
        """Records a query that a reader could have run without delaying others."""
        self._is_scan_offered = True

    def is_sustained(self, can_help: bool, is_burst: bool = False) -> bool:
        """Whether readers are needed now. Call every second.

        `can_help` says whether readers could answer any query, and `is_burst` whether there is a connection burst.
        """
        now_s, cpu_time_s = self._seconds() - self._waited_s(), self._cpu_time_s()
        sampled_s, cpu_before_s = self._last_sample
        self._last_sample = now_s, cpu_time_s
        is_busy = cpu_time_s - cpu_before_s >= BUSY_UTILIZATION * (now_s - sampled_s)
        is_shared = self._count_reading_connections() > 1 or self._is_scan_offered or is_burst
        self._is_scan_offered = False
        self._busy_s = max(0, self._busy_s + (1 if is_busy and is_shared and can_help else -1))
        return self._busy_s >= SUSTAINED_S

    def _count_reading_connections(self) -> int:
        """How many connections have mostly read since the last call."""
        count = 0
        for connection in driver_connections(self._clients.connections):
            now = connection.query_count, connection.write_count
            queries, writes = self._last_counts.get(connection, (0, 0))
            self._last_counts[connection] = now
            count += now[0] - queries > 2 * (now[1] - writes)
        return count
