"""The core components of a server, which features such as backups, branches and alerts are built on."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from msgspec import Struct

if TYPE_CHECKING:  # worker processes import modules that name the context, and need none of these
    from twisted.internet.defer import Deferred

    from rewinddb.conf.settings import Settings
    from rewinddb.consensus.logstore import LogStore
    from rewinddb.consensus.node import Node
    from rewinddb.model.log.effect import Effect
    from rewinddb.proxy.clients import Clients
    from rewinddb.proxy.fibers import FiberPool
    from rewinddb.reql.feeds.hub import FeedHub
    from rewinddb.server.cluster.cluster import Cluster
    from rewinddb.server.cluster.shared_status import SharedStatus
    from rewinddb.server.data.replica import Replica
    from rewinddb.server.host.data_directory import DataDirectory
    from rewinddb.server.host.log_time import LogTime
    from rewinddb.server.host.loop_timers import LoopTimers
    from rewinddb.server.jobs.documents import SystemDocuments
    from rewinddb.server.jobs.launcher import WorkerLauncher
    from rewinddb.server.monitoring.issues import IssueRegistry
    from rewinddb.server.system_tables import SystemTables
    from rewinddb.storage.machine import Machine


class ServerContext(Struct, frozen=True, kw_only=True):
    """Built once by `app.assembly`, before any feature. Use its components only on the reactor thread.

    Attributes:
        log_time: The clock that timestamps log entries.
        machine: The applied state: catalog and rows.
        replica: The data as queries see them, including writes that are not applied yet.
        shared_status: Monitoring data that the members broadcast to each other.
        propose: Appends effects to the log without the catalog lock, and fires once they are applied.
    """

    settings: Settings
    directory: DataDirectory
    reactor: Any
    loop: asyncio.AbstractEventLoop
    timers: LoopTimers
    fibers: FiberPool
    log_time: LogTime
    machine: Machine
    log_store: LogStore
    node: Node
    replica: Replica
    feeds: FeedHub
    cluster: Cluster
    shared_status: SharedStatus
    system_tables: SystemTables
    issues: IssueRegistry
    clients: Clients
    documents: SystemDocuments
    launcher: WorkerLauncher
    propose: Callable[[list[Effect]], Deferred[None]]
