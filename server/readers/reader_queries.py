"""The readers' rows in the `processes`, `connections` and `jobs` system tables."""

from collections.abc import Iterable
from contextlib import ExitStack, suppress
from typing import Any, Final

import msgspec

from rewinddb.proxy.clients import Clients, RunningQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.query_guard import MemoryUsage
from rewinddb.proxy.user_connections import OpenConnection
from rewinddb.reql.context.responses import DoneCallback, WaitTimeout
from rewinddb.server.monitoring.service import ProcessStatus
from rewinddb.server.readers.messages import CLOSE, CONNECTIONS, KILL, RUNNING, SEND_STATUS, QueryResources
from rewinddb.server.readers.reader_handle import ReaderHandle

REQUEST_TIMEOUT_S: Final = 2.0

SERVER: Final = "server"
READER: Final = "reader"
SCANNER: Final = "reader for scans"


class ReaderQueries:
    """Lists and terminates the readers' queries and connections. A reader that does not respond in time is omitted."""

    def __init__(self, readers: Iterable[ReaderHandle], fibers: FiberPool) -> None:
        self._readers = readers
        self._fibers = fibers

    def running(self, query_id: str = "") -> list[RunningQuery]:
        """The running queries and open streams of all readers, or only the one with this ID."""
        responses = self._request_all(RUNNING, query_id)
        return [msgspec.convert(query, RunningQuery) for queries in responses for query in queries]

    def connections(self, connection_id: str = "") -> list[OpenConnection]:
        responses = self._request_all(CONNECTIONS, connection_id)
        return [msgspec.convert(row, OpenConnection) for rows in responses for row in rows]

    def collect_stats(self) -> None:
        """Makes the readers report their latest queries now. Those of a late one count at its next report."""
        self._request_all(SEND_STATUS)

    def close(self, connection_id: str) -> bool:
        """Closes a reader's connection. Returns False if none has this ID."""
        return any(self._request_all(CLOSE, connection_id))

    def kill(self, query_id: str) -> bool:
        """Kills a reader's query. Returns False if none has this ID."""
        return any(self._request_all(KILL, query_id))

    def _request_all(self, subject: str, argument: str = "") -> list[Any]:
        """Sends a request to all ready readers and returns the timely responses. Must run in a fiber."""
        readers = [reader for reader in self._readers if reader.is_ready]
        responses: list[Any] = []

        def send(done: DoneCallback) -> None:
            def on_response(response: Any) -> None:
                responses.append(response)
                if len(responses) == len(readers):
                    done(None)

            for reader in readers:
                requests.enter_context(reader.request(subject, argument, on_response))

        with ExitStack() as requests, suppress(WaitTimeout):
            if readers:
                self._fibers.wait_for(send, REQUEST_TIMEOUT_S)
        return responses


def process_rows(
    pid: int,
    clients: Clients,
    memory: MemoryUsage,
    applied_index: int,
    resources: QueryResources,
    readers: Iterable[ReaderHandle],
) -> list[ProcessStatus]:
    """The rows for one server, without the server name."""
    server: ProcessStatus = {
        "pid": pid,
        "kind": SERVER,
        "is_ready": True,
        "connections": len(clients.connections),
        "queries_total": clients.queries_total,
        "log_position": applied_index,
        "memory_bytes": memory.used_bytes(),
        "resources": msgspec.structs.asdict(resources),
    }
    return [server, *map(_reader_status, readers)]


def _reader_status(reader: ReaderHandle) -> ProcessStatus:
    return {
        "pid": reader.pid,
        "kind": SCANNER if reader.is_scanner else READER,
        "is_ready": reader.is_ready,
        "connections": reader.connection_count,
        "queries_total": reader.status.queries_total,
        "log_position": reader.status.applied_index,
        "memory_bytes": reader.status.memory_bytes,
        "resources": msgspec.structs.asdict(reader.status.resources),
    }
