"""Decides who answers the clients of a proxy port: the upstream cluster or this server.

The side changes only while all clients are held, so that no client is answered by both. A connection that fails while
it is held or released is closed, and does not affect the others.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from rewinddb.migration.upstream.servers import UpstreamServers

log = logging.getLogger("rewinddb.proxy")


class Switchable(Protocol):
    """A client connection, implemented by `RelayedConnection`."""

    @property
    def has_writes(self) -> bool:
        """Whether a query that started before `hold` may still write."""

    @property
    def is_stalled(self) -> bool:
        """Whether it cannot change sides because the upstream server has not finished sending a response."""

    def hold(self) -> None:
        """Queues all queries that have not started."""

    def release(self) -> None:
        """Runs the queued queries on the side that the switch selects."""

    def abort(self) -> None: ...


@dataclass(eq=False, repr=False)
class UpstreamSwitch:
    """One per server.

    Args:
        servers: The upstream servers.
        is_local_query: Whether a query is served locally even while the upstream cluster serves the others.
        connections: Returns the open client connections.
        owns_data: Whether the log makes this cluster the owner. `is_local` follows it at the next `release`.
        rewrite: Returns the query to forward in place of the given one, or None to forward it unchanged.
    """

    servers: UpstreamServers
    _: KW_ONLY
    is_local_query: Callable[[bytes], bool]
    connections: Callable[[], Iterable[Switchable]]
    owns_data: Callable[[], bool]
    rewrite: Callable[[bytes], bytes | None] = lambda body: None

    def __post_init__(self) -> None:
        self.is_local = False
        self.is_held = False
        self._writing: list[Switchable] = []  # those that had writes at the last check

    def hold(self) -> None:
        """Queues all queries that have not started."""
        self.is_held = True
        self._writing = list(self.connections())
        for connection in self._writing:
            _isolated(connection, lambda one: one.hold())

    @property
    def has_writes(self) -> bool:
        """Whether a query that started before `hold` may still write."""
        self._writing = [
            connection for connection in self._writing if _isolated(connection, lambda one: one.has_writes)
        ]
        return bool(self._writing)

    def release(self, is_local: bool) -> None:
        """Runs all queued queries, here or on the cluster."""
        self.is_local, self.is_held, self._writing = is_local, False, []
        for connection in list(self.connections()):
            _isolated(connection, lambda one: one.release())

    def stalled(self) -> list[Switchable]:
        """The connections whose queries still wait after `release`."""
        return [connection for connection in self.connections() if connection.is_stalled]


def _isolated(connection: Switchable, step: Callable[[Switchable], bool | None]) -> bool:
    """The result of a step on one connection; false if it failed, which closes the connection."""
    try:
        return bool(step(connection))
    except Exception:
        log.exception("closing a client connection that failed during a cutover")
    try:
        connection.abort()
    except Exception:
        log.exception("a client connection could not be closed")
    return False
