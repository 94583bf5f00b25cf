"""The ports for drivers and for HTTP. `lifecycle` opens them."""

import socket
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from rewinddb.app.components.features import Features
from rewinddb.app.inherited import Inherited
from rewinddb.proxy.listener import DriverListener
from rewinddb.proxy.server_state import ServerState
from rewinddb.server.context import ServerContext
from rewinddb.server.data.live.registry import LiveQueries
from rewinddb.server.host.tls import load_certificate

if TYPE_CHECKING:
    from rewinddb.proxy.web.http import HttpListener


def driver_listener(
    context: ServerContext, features: Features, hand_off: Callable[[socket.socket], bool] | None, inherited: Inherited
) -> DriverListener:
    """`hand_off` may pass a new connection to a reader."""
    driver = context.settings.driver
    tls = load_certificate(driver.tls.certificate_file, driver.tls.key_file, driver.tls.ca_file)
    return DriverListener(
        features.cutover.new_connection,
        context.reactor,
        driver.addresses,
        driver.port,
        tls=tls,
        hand_off=hand_off,
        sockets=inherited.sockets,
    )


def http_listener(
    context: ServerContext, features: Features, live: LiveQueries, state: Callable[[], ServerState]
) -> HttpListener | None:
    http = context.settings.http
    if not http.enabled:
        return None
    # Imported only here, because loading Twisted's web server takes a fifth of the startup time.
    from rewinddb.backup.service.metrics import BackupCollector
    from rewinddb.branches.http_relay import connect_to_branch
    from rewinddb.migration.replication.metrics import ReplicationCollector
    from rewinddb.proxy.web.http import HttpListener
    from rewinddb.server.monitoring.server_metrics import LiveCollector, monitoring_pages

    tls = load_certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
    pages = monitoring_pages(
        context, BackupCollector(features.backups), ReplicationCollector(features.replication), LiveCollector(live)
    )
    connect = partial(connect_to_branch, features.branches, context.reactor)
    pages = replace(pages, environment=http.environment, state=state, connect_to_branch=connect)
    path = "".join(f"/{part}" for part in http.path.split("/") if part)
    return HttpListener(
        context.clients, pages, context.reactor, http.addresses, http.port, tls=tls, hosts=http.hosts, path=path
    )
