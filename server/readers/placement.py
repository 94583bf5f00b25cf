"""Balances client connections between the server and its readers, according to their workload.

    reader ─► server    connections that often write, and those with point reads while the reader runs long scans
    server ─► reader    connections that rarely write, if the server is busy and the reader has fewer and no long scans

A connection moves between two queries, invisibly to the driver. Placement affects only performance.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection, SendConnection
from rewinddb.proxy.fibers import Timers
from rewinddb.server.host.cpu import cpu_wait_s
from rewinddb.server.readers.reader_handle import ReaderHandle

SAMPLE_QUERIES: Final = 16  # queries sampled to classify a connection
INITIAL_QUERIES: Final = 4  # this many forwarded ones among a connection's first sample are enough
RARELY: Final = 10  # queries per write, at least; forwarding a write costs the server as much as several gets
OFTEN: Final = 6  # queries per forwarded one, at most
CHECK_INTERVAL_S: Final = 0.02  # interval between checks for connections delayed by a long scan
CHECK_TIME_DIVISOR: Final = 50  # those checks take at most 1/N of the time
SCAN_COOLDOWN_S: Final = 3.0  # delay after a long scan before a reader gets new connections
BUSY_UTILIZATION: Final = 0.5  # below this server utilization, moving connections gains nothing
RECENT_POINT_READ_S: Final = 1.0  # how long a point read counts as recent


def driver_connections(connections: Mapping[int, Any]) -> list[Connection]:
    """The driver connections, excluding HTTP ones."""
    return [connection for connection in connections.values() if isinstance(connection, Connection)]


def rebalance[T: ReaderHandle](surplus: Sequence[Connection], readers: dict[T, int]) -> None:
    """Moves `surplus` connections to readers while they have fewer than the server would keep.

    `readers` maps each reader to its connection count. A connection with a running query moves once that is answered,
    since on a busy server every connection has one.
    """
    own = len(surplus)
    for connection in surplus:
        target = min(readers, key=lambda reader: readers[reader], default=None)
        if target is None or readers[target] + 1 >= own:
            return
        if not connection.move(target.send_connection):
            connection.handoff_target = target.send_connection
        readers[target] += 1
        own -= 1


@dataclass(eq=False, repr=False)
class ReaderPlacement:
    """Decides which connections a reader moves to the server. `forwards_scans`: another reader runs the long scans."""

    clients: Clients
    send: SendConnection
    timers: Timers
    forwards_scans: bool
    seconds: MonotonicClock = monotonic_seconds

    def __post_init__(self) -> None:
        self._scans = 0  # long scans in progress
        self._is_check_scheduled = False
        self._last_scan_s = self.seconds() - SCAN_COOLDOWN_S
        self._forwarded_counts: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()

    @property
    def is_scan_free(self) -> bool:
        """Whether no long scan has run for a while."""
        return not self._scans and self.seconds() - self._last_scan_s >= SCAN_COOLDOWN_S

    def on_forwarded(self, connection_id: int) -> None:
        """Counts a query of the connection that was forwarded to the server."""
        connection = self.clients.connections.get(connection_id)
        if not isinstance(connection, Connection):
            return
        count, before = self._forwarded_counts.get(connection, (0, connection.query_count - 1))
        self._forwarded_counts[connection] = count + 1, before
        if count + 1 == INITIAL_QUERIES and connection.query_count <= SAMPLE_QUERIES:
            connection.handoff_target = self.send
        elif count + 1 == SAMPLE_QUERIES:
            del self._forwarded_counts[connection]
            if connection.query_count - before <= OFTEN * SAMPLE_QUERIES:
                connection.handoff_target = self.send

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """A context that marks a long scan, which delays other queries."""
        self._scans += 1
        self._schedule_check()
        try:
            yield
        finally:
            self._scans -= 1
            self._last_scan_s = self.seconds()

    def on_long_step(self, item: Any) -> None:
        """Handles a query that blocks the event loop, by separating it from the other connections."""
        if self.forwards_scans:
            connection = self.clients.connection_of(item)
            if isinstance(connection, Connection):
                connection.handoff_target = self.send
        else:
            self._last_scan_s = self.seconds()
            self._schedule_check()

    def move_all(self, has_tls: bool) -> None:
        """Moves the connections to the server, each once it is idle.

        Those whose TLS session is in this process stay, since it would have to go on relaying them.
        """
        for connection in driver_connections(self.clients.connections):
            if (not has_tls or connection.handoff_state is not None) and not connection.move(self.send):
                connection.handoff_target = self.send

    def _schedule_check(self) -> None:
        if not self._is_check_scheduled:
            self._is_check_scheduled = True
            self.timers.callLater(0, self._move_point_readers)

    def _move_point_readers(self) -> None:
        """Moves idle connections to the server if they mostly do point reads or have sent no query yet."""
        start_s = self.seconds()
        for connection in driver_connections(self.clients.connections):
            queries = connection.query_count
            is_new = not queries and connection.handoff_state is None
            if is_new or connection.inline_count > queries // 2:
                connection.move(self.send)
        ended_s = self.seconds()
        self._is_check_scheduled = not self.is_scan_free
        if self._is_check_scheduled:
            self.timers.callLater(
                max(CHECK_INTERVAL_S, (ended_s - start_s) * CHECK_TIME_DIVISOR), self._move_point_readers
            )


@dataclass(eq=False, repr=False)
class ServerPlacement:
    """Decides which connections the server moves to a reader.

    Args:
        scanner: Returns the reader that runs long scans, if any.
        cpu_time_s: Returns the time that the server's thread has spent running or waiting for a CPU.
    """

    clients: Clients
    scanner: Callable[[], ReaderHandle | None]
    seconds: MonotonicClock = monotonic_seconds
    cpu_time_s: Callable[[], float] = lambda: time.thread_time() + cpu_wait_s()

    def __post_init__(self) -> None:
        self._last_sample = (self.seconds(), self.cpu_time_s())
        self._point_reads = 0  # the number of point reads as of `_last_point_read_s`
        self._last_point_read_s = self.seconds() - RECENT_POINT_READ_S
        self._last_counts: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()

    def has_recent_point_reads(self) -> bool:
        """Whether this process has recently served point reads, which a long scan would delay."""
        now_s, count = self.seconds(), self.clients.latencies.inline
        if count != self._point_reads:
            self._point_reads = count
            self._last_point_read_s = now_s
        return now_s - self._last_point_read_s < RECENT_POINT_READ_S

    def on_long_step(self, item: Any) -> None:
        """Moves the connection of a query that blocks the event loop to the scan reader, unless it mostly writes."""
        self._move_to_scanner(self.clients.connection_of(item))

    def on_long_scan(self, connection_id: int) -> None:
        """Moves a connection that ran a long scan to the reader, unless it mostly does point reads.

        Call only if there is a single reader. With several, only the server can use all of them for a scan.
        """
        connection = self.clients.connections.get(connection_id)
        if isinstance(connection, Connection) and connection.inline_count * 2 <= connection.query_count:
            self._move_to_scanner(connection)

    def _move_to_scanner(self, connection: Any) -> None:
        is_reading = isinstance(connection, Connection) and connection.all_writes * 2 <= connection.query_count
        if is_reading and (scanner := self.scanner()) is not None:  # that call counts as a need for readers
            connection.handoff_target = scanner.send_connection

    def surplus(self) -> list[Connection]:
        """If this process is busy, the connections that rarely write, busiest first. Call every second."""
        self.has_recent_point_reads()
        now_s, cpu_time_s = self.seconds(), self.cpu_time_s()
        sampled_s, cpu_before_s = self._last_sample
        self._last_sample = now_s, cpu_time_s
        if cpu_time_s - cpu_before_s < BUSY_UTILIZATION * (now_s - sampled_s):
            self._last_counts.clear()
            return []
        found: list[tuple[int, int, Connection]] = []
        for connection in driver_connections(self.clients.connections):
            counts = connection.query_count, connection.all_writes
            queries, writes = self._last_counts.setdefault(connection, counts)
            if counts[0] - queries < SAMPLE_QUERIES:  # among many connections, each may send few queries per second
                continue
            self._last_counts[connection] = counts
            if (counts[1] - writes) * RARELY <= counts[0] - queries:
                found.append((counts[0] - queries, len(found), connection))
        return [connection for _, _, connection in sorted(found, reverse=True)]
