"""Builds components and plain values from the settings, without starting anything."""

from __future__ import annotations

import os
import socket
import sys
import time
from typing import TYPE_CHECKING, Any

from rewinddb.conf.settings import Settings
from rewinddb.server import VERSION
from rewinddb.server.cluster.join import server_name
from rewinddb.server.cluster.join_protocol import TOKEN_PREFIX
from rewinddb.server.cluster.members import split_address
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.ports import reachable_addresses
from rewinddb.server.readers.driver_service import RETHINKDB_VERSION
from rewinddb.server.system_tables import ServerInfo

if TYPE_CHECKING:
    from rewinddb.server.external.http_client import HttpClient


def build_server_info(settings: Settings, folder: DataDirectory, cache_bytes: int) -> ServerInfo:
    hostname, cluster = socket.gethostname(), settings.cluster
    is_explicit = bool(cluster.advertise) and not cluster.peers  # with peers, the server finds its address itself
    return ServerInfo(
        server_id=folder.identity.server_id,
        name=folder.identity.name or server_name(settings),
        hostname=hostname,
        version=f"rethinkdb {RETHINKDB_VERSION} (RewindDB {VERSION})",
        pid=os.getpid(),
        argv=tuple("..." if argument.startswith(TOKEN_PREFIX) else argument for argument in sys.argv),
        started=time.time_ns() // 1_000_000 / 1000,
        cache_mb=cache_bytes / (1 << 20),
        addresses=() if is_explicit else reachable_addresses(settings.driver.address),
        advertised=tuple(
            split_address(name) or (name.strip("[]"), 0) for name in (cluster.advertise, *cluster.aliases) if name
        ),
    )


def build_http_client(settings: Settings, reactor: Any) -> HttpClient | None:
    """Creates the HTTP client for r.http, or returns None if that is disabled."""
    reql = settings.reql
    if not reql.http_enabled:
        return None
    from rewinddb.server.external.http_client import HttpClient  # slow to import

    agent = f"RewindDB/{VERSION}"
    return HttpClient(reactor.callFromThread, reql.http_private_addresses, reql.http_max_bytes, agent)
