"""Lists and terminates the readers' connections and queries, for the `connections` and `jobs` system tables.

The readers are queried on each call; one that does not answer in time is omitted.
"""

from __future__ import annotations

from rewinddb.proxy.clients import RunningQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.user_connections import OpenConnection
from rewinddb.server.readers.messages import CLOSE, CONNECTIONS, KILL, RUNNING
from rewinddb.server.readers.supervisor import ReaderSupervisor


class ReaderQueries:
    def __init__(self, readers: ReaderSupervisor, fibers: FiberPool) -> None:
        self._readers = readers
        self._fibers = fibers

    def running(self) -> list[RunningQuery]:
        """The running queries and open streams of all readers."""
        responses = self._readers.request_all(self._fibers, RUNNING)
        return [
            RunningQuery(query_id, connection, user, (address[0], address[1]), elapsed_s, body)
            for queries in responses
            for query_id, connection, user, address, elapsed_s, body in queries
        ]

    def connections(self) -> list[OpenConnection]:
        return [
            OpenConnection(connection_id, user, (address[0], address[1]), *counters)
            for connections in self._readers.request_all(self._fibers, CONNECTIONS)
            for connection_id, user, address, *counters in connections
        ]

    def close(self, connection_id: str) -> bool:
        """Closes a reader's connection. Returns False if none has this ID."""
        return any(self._readers.request_all(self._fibers, CLOSE, connection_id))

    def kill(self, query_id: str) -> bool:
        """Kills a reader's query. Returns False if none has this ID."""
        return any(self._readers.request_all(self._fibers, KILL, query_id))
