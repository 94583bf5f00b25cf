"""Notifies a server's components of applied entries, catalog changes, installed snapshots and leader changes.

The order matters: the state that queries read is updated before any waiter is woken.
"""

from __future__ import annotations

from typing import Any

from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.consensus.core import SoftState
from rewinddb.consensus.node import Node
from rewinddb.migration.cutover.wiring import CutoverComponents
from rewinddb.migration.replication.ownership import OWNERSHIP
from rewinddb.migration.replication.schema import REPLICATED_TABLES, SOURCES
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.model.effect import Effect, Kind
from rewinddb.proxy.clients import Clients
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.data.index_building import IndexBuildScheduler
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.views import Views
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.monitoring.jobs_table import JobsTable
from rewinddb.server.readers.driver_service import DriverService
from rewinddb.server.readers.publishing import StatePublisher
from rewinddb.server.readers.supervisor import ReaderSupervisor
from rewinddb.storage.machine import Machine


class AppliedChanges:
    """The callbacks of `assemble.Assembly`, which creates these components."""

    is_stopping: bool
    reactor: Any
    timers: LoopTimers
    feeds: FeedHub
    publisher: StatePublisher | None
    readers: ReaderSupervisor | None
    machine: Machine
    time: LogTime
    checkpoints: CheckpointManager
    wiring: ClusterService
    node: Node
    replica: Replica
    building: IndexBuildScheduler
    views: Views
    replication: ReplicationService
    clients: Clients
    drivers: DriverService
    jobs: JobsTable
    cutover: CutoverComponents

    def _applied(self, log_index: int) -> None:
        self.replica.settle(log_index)
        if self.publisher is not None:
            self.publisher.settled()

    def _leadership_changed(self, state: SoftState) -> None:
        self.time.leadership_changed()
        if self.publisher is not None:
            self.publisher.leadership_changed(self.is_stopping)
        if not self.node.is_leader:
            self.replica.drop()
            if self.is_stopping:
                self.clients.close_feeds()
            self.feeds.fail_all()
        self.wiring.cluster.leadership_changed()

    def _state_replaced(self) -> None:
        """Called after a snapshot has replaced the applied state."""
        if self.readers is not None:
            self.readers.restart()
        self.checkpoints.replaced()
        self.views.close_all()
        self.feeds.fail_all()
        self.building.wake()
        self.drivers.state_replaced()
        self.replication.protect()
        self.cutover.client_hold.sync()

    def _catalog_changed(self, effect: Effect) -> None:
        self.drivers.catalog_changed(effect)
        if effect[0] == Kind.CREATE_INDEX:
            self.jobs.index_build_started(effect[2])
            self.building.wake()
        elif effect[0] in (Kind.PUT_SYSTEM, Kind.DELETE_SYSTEM):
            self._document_changed(effect[1])
            self.wiring.cluster.catalog_changed(effect)
        self.feeds.poll()

    def _document_changed(self, collection: str) -> None:
        """Called after a system document in `collection` was written or deleted."""
        if collection == REPLICATED_TABLES:
            self.replication.protect()
        elif collection == SOURCES:
            self.reactor.callLater(0, self.replication.sources_changed)
        elif collection == OWNERSHIP:
            self.replication.protect()
            self.timers.callLater(0, self.cutover.client_hold.sync)
