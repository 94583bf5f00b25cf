"""Balances client connections between the server and its readers, according to their workload.

    reader ─► server    connections that mostly write, and those with point reads while the reader runs long scans
    server ─► reader    connections that mostly read, if the server is busy and the reader has fewer and no long scans

A connection moves between two queries, invisibly to the driver. Placement affects only performance.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection, Send
from rewinddb.proxy.fibers import Timers
from rewinddb.server.host.cpu_wait import waited_s
from rewinddb.server.readers.running import RunningReader

WINDOW: Final = 16  # queries sampled to classify a connection
FIRST: Final = 4  # enough if they are a connection's first queries and all were forwarded
LOOK_S: Final = 0.02  # interval between checks for connections delayed by a long scan
LOOK_SHARE: Final = 50  # those checks take at most 1/N of the time
CALM_S: Final = 3.0  # delay after a long scan before a reader gets new connections
BUSY_SHARE: Final = 0.5  # below this server utilization, moving connections gains nothing
SHORT_S: Final = 1.0  # how long a point read counts as recent


T = TypeVar("T", bound=RunningReader)


def drivers(connections: Mapping[int, Any]) -> list[Connection]:
    """The driver connections, excluding HTTP ones."""
    return [connection for connection in connections.values() if isinstance(connection, Connection)]


def spread(surplus: Sequence[Connection], readers: dict[T, int]) -> None:
    """Moves `surplus` connections to readers while they have fewer than the server would keep.

    `readers` maps each reader to its connection count. A connection with a running query moves once that is answered,
    since on a busy server every connection has one.
    """
    own = len(surplus)
    for connection in surplus:
        least = min(readers, key=lambda reader: readers[reader], default=None)
        if least is None or readers[least] + 1 >= own:
            return
        if not connection.move(least.give):
            connection.moves_to = least.give
        readers[least] += 1
        own -= 1


class FromReader:
    """Decides which connections a reader moves to the server. `gives_scans`: another reader runs the long scans."""

    def __init__(
        self,
        clients: Clients,
        send: Send,
        timers: Timers,
        gives_scans: bool,
        seconds: Callable[[], float] = time.monotonic,
    ) -> None:
        self._clients = clients
        self._gives_scans = gives_scans
        self._send = send
        self._timers = timers
        self._seconds = seconds
        self._scans = 0  # long scans in progress
        self._is_looking = False
        self._last_scan_s = seconds() - CALM_S
        self._handed: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()

    @property
    def is_calm(self) -> bool:
        """Whether no long scan has run for a while."""
        return not self._scans and self._seconds() - self._last_scan_s >= CALM_S

    def handed_over(self, connection_id: int) -> None:
        """Counts a query of the connection that was forwarded to the server."""
        connection = self._clients.connections.get(connection_id)
        if not isinstance(connection, Connection):
            return
        count, before = self._handed.get(connection, (0, connection.query_count - 1))
        self._handed[connection] = count + 1, before
        if count + 1 == FIRST == connection.query_count:
            connection.moves_to = self._send
        elif count + 1 == WINDOW:
            del self._handed[connection]
            if connection.query_count - before <= 2 * WINDOW:
                connection.moves_to = self._send

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """A context that marks a long scan, which delays other queries."""
        self._scans += 1
        self._look_soon()
        try:
            yield
        finally:
            self._scans -= 1
            self._last_scan_s = self._seconds()

    def on_long_step(self, item: Any) -> None:
        """Handles a query that blocks the event loop, by separating it from the other connections."""
        if self._gives_scans:
            connection = self._clients.connection_of(item)
            if isinstance(connection, Connection):
                connection.moves_to = self._send
        else:
            self._last_scan_s = self._seconds()
            self._look_soon()

    def _look_soon(self) -> None:
        if not self._is_looking:
            self._is_looking = True
            self._timers.callLater(0, self._look)

    def _look(self) -> None:
        """Moves idle connections to the server if they mostly do point reads or have sent no query yet."""
        begun_s = self._seconds()
        for connection in drivers(self._clients.connections):
            queries = connection.query_count
            is_new = not queries and connection.came_with is None
            if is_new or connection.inline_count > queries // 2:
                connection.move(self._send)
        ended_s = self._seconds()
        self._is_looking = not self.is_calm
        if self._is_looking:
            self._timers.callLater(max(LOOK_S, (ended_s - begun_s) * LOOK_SHARE), self._look)


class FromServer:
    """Decides which connections the server moves to a reader.

    Args:
        scanner: Returns the reader that runs long scans, if any.
        worked_s: Returns the time that the server's thread has spent running or waiting for a CPU.
    """

    def __init__(
        self,
        clients: Clients,
        scanner: Callable[[], RunningReader | None],
        seconds: Callable[[], float] = time.monotonic,
        worked_s: Callable[[], float] = lambda: time.thread_time() + waited_s(),
    ) -> None:
        self._clients = clients
        self._scanner = scanner
        self._seconds = seconds
        self._worked_s = worked_s
        self._looked = (seconds(), worked_s())
        self._counted = 0  # the number of point reads as of `_short_s`
        self._short_s = seconds() - SHORT_S
        self._before: WeakKeyDictionary[Connection, tuple[int, int]] = WeakKeyDictionary()

    def has_short_queries(self) -> bool:
        """Whether this process has recently served point reads, which a long scan would delay."""
        now_s, count = self._seconds(), self._clients.latencies.inline
        if count != self._counted:
            self._counted = count
            self._short_s = now_s
        return now_s - self._short_s < SHORT_S

    def on_long_step(self, item: Any) -> None:
        """Moves the connection of a query that blocks the event loop to the scan reader, unless it mostly writes."""
        self._give_scanner(self._clients.connection_of(item))

    def on_long_scan(self, connection_id: int) -> None:
        """Moves a connection that ran a long scan to the reader, unless it mostly does point reads.

        Call only if there is a single reader. With several, only the server can use all of them for a scan.
        """
        connection = self._clients.connections.get(connection_id)
        if isinstance(connection, Connection) and connection.inline_count * 2 <= connection.query_count:
            self._give_scanner(connection)

    def _give_scanner(self, connection: Any) -> None:
        scanner = self._scanner()
        if scanner is None or not isinstance(connection, Connection):
            return
        if connection.write_count * 2 <= connection.query_count:
            connection.moves_to = scanner.give

    def surplus(self) -> list[Connection]:
        """If this process is busy, the connections that mostly read, busiest first. Call every second."""
        self.has_short_queries()
        now_s, worked_s = self._seconds(), self._worked_s()
        looked_s, before_s = self._looked
        self._looked = now_s, worked_s
        if worked_s - before_s < BUSY_SHARE * (now_s - looked_s):
            self._before.clear()
            return []
        found: list[tuple[int, int, Connection]] = []
        for connection in drivers(self._clients.connections):
            counts = connection.query_count, connection.write_count
            queries, writes = self._before.setdefault(connection, counts)
            if counts[0] - queries < WINDOW:  # among many connections, each may send few queries per second
                continue
            self._before[connection] = counts
            if (counts[1] - writes) * 4 <= counts[0] - queries:
                found.append((counts[0] - queries, len(found), connection))
        return [connection for _, _, connection in sorted(found, reverse=True)]
