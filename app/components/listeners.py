"""The ports for drivers and for HTTP. `lifecycle` opens them."""

import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.threads import deferToThread

from rewinddb.app.components.features import Features
from rewinddb.app.inherited import Inherited
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.proxy.listener import DriverListener
from rewinddb.proxy.server_state import ServerState
from rewinddb.server.context import ServerContext
from rewinddb.server.data.live.registry import LiveQueries
from rewinddb.server.host.tls import load_certificate
from rewinddb.server.monitoring.user_permissions import permissions_of

if TYPE_CHECKING:
    from rewinddb.proxy.web.http import HttpListener
    from rewinddb.proxy.web.metrics_page import MetricsPage


def driver_listener(
    context: ServerContext, features: Features, hand_off: Callable[[socket.socket], bool] | None, inherited: Inherited
) -> DriverListener:
    """`hand_off` may pass a new connection to a reader."""
    driver = context.settings.driver
    tls = load_certificate(driver.tls.certificate_file, driver.tls.key_file, driver.tls.ca_file)
    return DriverListener(
        features.migration.new_connection,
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
    from rewinddb.branches.http_relay import connect_to_branch
    from rewinddb.proxy.web.http import HttpListener
    from rewinddb.proxy.web.pages import HttpContent

    tls = load_certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
    catalog, system_tables = context.machine.catalog, context.system_tables
    pages = HttpContent(
        name=system_tables.server_info.name,
        metrics=LateImport("metrics", partial(_import_metrics, context, features, live), deferToThread),
        environment=http.environment,
        state=state,
        connect_to_branch=partial(connect_to_branch, features.branches, context.reactor),
        permissions=lambda user: permissions_of(catalog, system_tables.definitions(), user),
    )
    path = "".join(f"/{part}" for part in http.path.split("/") if part)
    return HttpListener(
        context.clients, pages, context.reactor, http.addresses, http.port, tls=tls, hosts=http.hosts, path=path
    )


def _import_metrics(context: ServerContext, features: Features, live: LiveQueries) -> MetricsPage:
    from rewinddb.backup.service.metrics import BackupCollector
    from rewinddb.migration.replication.metrics import ReplicationCollector
    from rewinddb.server.monitoring.server_metrics import LiveCollector, metrics_page

    collectors = (
        BackupCollector(features.backups),
        ReplicationCollector(features.migration.statuses),
        LiveCollector(live),
    )
    return metrics_page(context, *collectors)
