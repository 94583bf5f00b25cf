"""Detects connection bursts, during which readers also accept connections directly from the listening socket.

A login costs more than most queries. Outside a burst only the server accepts, because it knows which process has the
fewest connections.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.proxy.clients import Clients
from rewinddb.server.readers.reader_handle import ReaderHandle

BURST_CONNECTIONS_PER_S: Final = 500  # new connections per second, which take a tenth of a core


class ConnectionBurstDetector:
    """The connection burst detector. `listening` returns the file descriptors of the driver listening sockets."""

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
