"""Assembles a server's HTTP listener.

Import this only if the HTTP port is enabled: loading Twisted's web server takes a fifth of the startup time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from rewinddb.conf.settings import Http
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.http import HttpListener
from rewinddb.proxy.server_state import State
from rewinddb.server.backups.metrics import BackupCollector
from rewinddb.server.backups.service import BackupService
from rewinddb.server.following.figures import FollowingCollector
from rewinddb.server.following.service import FollowingService
from rewinddb.server.host.tls import certificate
from rewinddb.server.monitoring.metrics import HealthCollector
from rewinddb.server.monitoring.web import ServerStats


def wire_web(
    http: Http,
    stats: ServerStats,
    clients: Clients,
    backups: BackupService,
    following: FollowingService,
    health: HealthCollector,
    reactor: Any,
    state: Callable[[], State],
) -> HttpListener:
    """Creates the HTTP listener without starting it."""
    tls = certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
    pages = stats.pages(BackupCollector(backups), FollowingCollector(following), health)
    pages = replace(pages, environment=http.environment, state=state)
    path = "".join(f"/{part}" for part in http.path.split("/") if part)
    return HttpListener(clients, pages, reactor, http.address, http.port, tls, http.hosts, path)
