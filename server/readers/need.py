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
from rewinddb.server.host.cpu_wait import waited_s
from rewinddb.server.readers.placement import BUSY_SHARE, drivers

LASTING_S: Final = 5  # required excess of busy seconds over other seconds


class Need:
    """Detects sustained read load.

    Args:
        worked_s: Returns the CPU time of the server's thread.
        waited_s: Returns how long it has waited for a CPU. That does not count as load, so a small server on a busy
            machine starts no readers.
    """

    def __init__(
        self,
        clients: Clients,
        seconds: Callable[[], float] = time.monotonic,
        worked_s: Callable[[], float] = time.thread_time,
        waited_s: Callable[[], float] = waited_s,
    ) -> None:
        self._clients = clients
        self._seconds = seconds
        self._worked_s = worked_s
        self._waited_s = waited_s
        self._looked = seconds() - waited_s(), worked_s()
        self._asked: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()
        self._is_scan_offered = False
        self._busy_s = 0

    def scan_offered(self) -> None:
        """Records a query that a reader could have run without delaying others."""
        self._is_scan_offered = True

    def lasts(self, can_help: bool, is_crowd: bool = False) -> bool:
        """Whether readers are needed now. Call every second.

        `can_help` says whether readers could answer any query, and `is_crowd` whether there is a connection burst.
        """
        now_s, worked_s = self._seconds() - self._waited_s(), self._worked_s()
        looked_s, before_s = self._looked
        self._looked = now_s, worked_s
        is_busy = worked_s - before_s >= BUSY_SHARE * (now_s - looked_s)
        is_shared = self._reading() > 1 or self._is_scan_offered or is_crowd
        self._is_scan_offered = False
        self._busy_s = max(0, self._busy_s + (1 if is_busy and is_shared and can_help else -1))
        return self._busy_s >= LASTING_S

    def _reading(self) -> int:
        """How many connections have mostly read since the last call."""
        count = 0
        for connection in drivers(self._clients.connections):
            now = connection.query_count, connection.write_count
            queries, writes = self._asked.get(connection, (0, 0))
            self._asked[connection] = now
            count += now[0] - queries > 2 * (now[1] - writes)
        return count
