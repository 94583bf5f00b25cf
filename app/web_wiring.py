"""Assembles a server's HTTP listener.

Import this only if the HTTP port is enabled: loading Twisted's web server takes a fifth of the startup time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from rewinddb.backup.service.metrics import BackupCollector
from rewinddb.backup.service.service import BackupService
from rewinddb.conf.settings import Http
from rewinddb.migration.replication.metrics import ReplicationCollector
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.http import HttpListener
from rewinddb.proxy.server_state import ServerState
from rewinddb.server.host.tls import load_certificate
from rewinddb.server.monitoring.health_metrics import HealthCollector
from rewinddb.server.monitoring.server_metrics import ServerMetrics


def wire_web(
    http: Http,
    stats: ServerMetrics,
    clients: Clients,
    backups: BackupService,
    following: ReplicationService,
    health: HealthCollector,
    reactor: Any,
    state: Callable[[], ServerState],
) -> HttpListener:
    """Creates the HTTP listener without starting it."""
    tls = load_certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
    pages = stats.pages(BackupCollector(backups), ReplicationCollector(following), health)
    pages = replace(pages, environment=http.environment, state=state)
    path = "".join(f"/{part}" for part in http.path.split("/") if part)
    return HttpListener(clients, pages, reactor, http.address, http.port, tls, http.hosts, path)
