"""Detects the loads that need readers: sustained reads, for `server.readers: auto`, and connection bursts.

Automatic readers stop again when the load has ended. A server that is idle, often writes, or serves point reads
to a single connection stays one process.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection
from rewinddb.server.host.cpu import cpu_wait_s
from rewinddb.server.readers.placement import BUSY_UTILIZATION, RARELY, driver_connections
from rewinddb.server.readers.reader_handle import ReaderHandle

SUSTAINED_S: Final = 5  # required excess of busy seconds over other seconds
# Scans that delay nobody else must last longer. Readers stay, and apply every later write again, which the few scans
# of one report do not repay.
SUSTAINED_ALONE_S: Final = 20

IDLE_S: Final = 60  # without read load, after which automatic readers stop
LOAD_QUERIES: Final = 200  # per second in all readers; the server answers fewer in a few percent of its time
ROWS_PER_QUERY: Final = 20  # rows that cost about as much to read as a query does by itself

BURST_CONNECTIONS_PER_S: Final = 500  # new connections per second, which take a tenth of a core


@dataclass(eq=False, repr=False)
class ReadLoadDetector:
    """Detects sustained read load.

    Args:
        cpu_time_s: Returns the CPU time of the server's thread.
        waited_s: Returns how long it has waited for a CPU. That does not count as load, so a small server on a busy
            machine starts no readers.
    """

    clients: Clients
    seconds: MonotonicClock = monotonic_seconds
    cpu_time_s: Callable[[], float] = time.thread_time
    waited_s: Callable[[], float] = cpu_wait_s

    def __post_init__(self) -> None:
        self._last_sample = self.seconds() - self.waited_s(), self.cpu_time_s()
        self._last_counts: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()
        self._is_scan_offered = False
        self._busy_s = 0.0

    def scan_offered(self) -> None:
        """Records a query that a reader could have run without delaying others."""
        self._is_scan_offered = True

    def is_sustained(self, can_help: bool, is_burst: bool = False) -> bool:
        """Whether readers are needed now. Call every second.

        `can_help` says whether readers could answer any query, and `is_burst` whether there is a connection burst.
        """
        now_s, cpu_time_s = self.seconds() - self.waited_s(), self.cpu_time_s()
        sampled_s, cpu_before_s = self._last_sample
        self._last_sample = now_s, cpu_time_s
        is_busy = cpu_time_s - cpu_before_s >= BUSY_UTILIZATION * (now_s - sampled_s)
        self._busy_s = max(0, self._busy_s + (self._weight(is_burst) if is_busy and can_help else -1))
        self._is_scan_offered = False
        return self._busy_s >= SUSTAINED_S

    def _weight(self, is_burst: bool) -> float:
        """What a busy second adds to the load, judged by the connections' queries since the last call."""
        active = reading = 0
        for connection in driver_connections(self.clients.connections):
            now = connection.query_count, connection.all_writes
            queries, writes = self._last_counts.get(connection, (0, 0))
            self._last_counts[connection] = now
            active += now[0] > queries or bool(connection.session and connection.session.queries)
            reading += now[0] - queries > RARELY * (now[1] - writes)
        if is_burst or reading > 1 or (self._is_scan_offered and active > 1):
            return 1
        return SUSTAINED_S / SUSTAINED_ALONE_S if self._is_scan_offered else -1


class IdleDetector:
    """Detects that the readers have had no load for `IDLE_S`."""

    def __init__(self, queries_total: int) -> None:
        self.rows_read = 0  # by the readers, since the last call of `is_idle`
        self._queries_total = queries_total
        self._idle_s = 0

    def is_idle(self, queries_total: int, *, is_busy: bool) -> bool:
        """Call every second with the readers' count of queries. `is_busy` stands for a long query or a burst."""
        load = queries_total - self._queries_total + self.rows_read // ROWS_PER_QUERY
        self._queries_total, self.rows_read = queries_total, 0
        self._idle_s = 0 if is_busy or load >= LOAD_QUERIES else self._idle_s + 1
        return self._idle_s >= IDLE_S


class ConnectionBurstDetector:
    """Detects connection bursts, during which readers also accept connections directly from the listening socket.

    A login costs more than most queries. Outside a burst only the server accepts, because it knows which process has
    the fewest connections. `listening` returns the file descriptors of the listening sockets.
    """

    def __init__(self, clients: Clients, listening: Callable[[], Iterable[int]]) -> None:
        self._clients = clients
        self._listening = listening
        self._last_total = 0
        self.is_active = False

    def update(self) -> None:
        """Updates `is_active` from the number of new connections. Call every second."""
        total = self._clients.connections_total
        opened, self._last_total = total - self._last_total, total
        self.is_active = opened >= (BURST_CONNECTIONS_PER_S // 2 if self.is_active else BURST_CONNECTIONS_PER_S)

    def share_listening_sockets(self, readers: Iterable[ReaderHandle], may_share: bool) -> None:
        """Starts or stops accepting in `readers`. `may_share` says whether readers may get new connections at all."""
        should_accept = (
            may_share and self.is_active and self._clients.connection_count * 2 < self._clients.limits.max_connections
        )
        for reader in readers:
            if should_accept and reader.is_available and not reader.is_scanner and not reader.is_accepting:
                reader.accept(self._listening())
            elif reader.is_accepting and not should_accept:
                reader.stop_accepting()
