"""Detects connection bursts, during which readers also accept connections directly from the listening socket.

A login costs more than most queries. Outside a burst only the server accepts, because it knows which process has the
fewest connections.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.proxy.clients import Clients
from rewinddb.server.readers.running import RunningReader

MANY: Final = 500  # new connections per second, which take a tenth of a core


class Crowd:
    """The connection burst detector. `listening` returns the file descriptors of the driver listening sockets."""

    def __init__(self, clients: Clients, listening: Callable[[], Iterable[int]]) -> None:
        self._clients = clients
        self._listening = listening
        self._counted = 0
        self.is_there = False

    def look(self) -> None:
        """Updates `is_there` from the number of new connections. Call every second."""
        total = self._clients.connections_total
        opened, self._counted = total - self._counted, total
        self.is_there = opened >= (MANY // 2 if self.is_there else MANY)

    def share(self, readers: Iterable[RunningReader], may_share: bool) -> None:
        """Starts or stops accepting in `readers`. `may_share` says whether readers may get new connections at all."""
        wanted = (
            may_share and self.is_there and self._clients.connection_count * 2 < self._clients.limits.max_connections
        )
        for reader in readers:
            if wanted and reader.is_able and not reader.is_scanner and not reader.is_accepting:
                reader.accept(self._listening())
            elif reader.is_accepting and not wanted:
                reader.accept_no_more()
