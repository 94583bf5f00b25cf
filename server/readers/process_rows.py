"""Builds the rows of the `processes` system table for one server and its readers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rewinddb.proxy.clients import Clients
from rewinddb.proxy.query_guard import MemoryUsage
from rewinddb.server.readers.reader_handle import ReaderHandle
from rewinddb.server.system_tables import Row

SERVER: Final = "server"
READER: Final = "reader"
SCANNER: Final = "reader for scans"


def process_rows(
    pid: int, clients: Clients, memory: MemoryUsage, applied_index: int, readers: Iterable[ReaderHandle]
) -> list[Row]:
    """The rows for one server, without the server name."""
    server = {
        "pid": pid,
        "kind": SERVER,
        "is_ready": True,
        "connections": len(clients.connections),
        "queries_total": clients.queries_total,
        "log_position": applied_index,
        "memory_bytes": memory.used_bytes(),
    }
    return [
        server,
        *(
            {
                "pid": reader.pid,
                "kind": SCANNER if reader.is_scanner else READER,
                "is_ready": reader.is_ready,
                "connections": reader.connection_count,
                "queries_total": reader.status.queries_total,
                "log_position": reader.status.applied_index,
                "memory_bytes": reader.status.memory_bytes,
            }
            for reader in readers
        ),
    ]
