"""Assembles a server from its components. This is the only module that knows all of them.

    drivers ─► listener ─► session ─► fibers ─► evaluator ─► replica ─► node ─► log
                                                   ▲             │        │
                                                   └── system ───┴─ store ◄─ machine ─► engine

Components receive plain values and interfaces rather than the settings tree.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from rewinddb.app.applied_changes import AppliedChanges
from rewinddb.app.from_settings import build_driver_listener, build_http_client, build_server_info
from rewinddb.app.inherited import NOTHING_INHERITED, Inherited
from rewinddb.app.storage_files import open_storage, rocks_settings
from rewinddb.backup.service.checkpoints.checkpoint_wiring import wire_checkpoints
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.images.image_wiring import wire_images
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.tables import backup_tables
from rewinddb.backup.service.time_travel.cache import recovery_targets_table
from rewinddb.backup.service.time_travel.time_travel_wiring import wire_time_travel
from rewinddb.backup.service.wiring import create_backup_service
from rewinddb.branches.branch_wiring import wire_branches
from rewinddb.branches.issues import branch_issues
from rewinddb.branches.service import BranchService
from rewinddb.conf.settings import Http, Settings
from rewinddb.consensus.flush_policy import FlushPolicy
from rewinddb.consensus.listeners import NodeListeners
from rewinddb.consensus.node import Node
from rewinddb.consensus.ports import StateMachine, Transport
from rewinddb.migration.cutover.wiring import CutoverComponents
from rewinddb.migration.replication.issues import share_replication_issues
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.replication.wiring import wire_replication
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, encode
from rewinddb.model.issue import Issue
from rewinddb.proxy.clients import NO_PEER_PROCESSES
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.listener import DriverListener
from rewinddb.proxy.query_guard import MemoryUsage as QueryMemory
from rewinddb.proxy.server_state import ServerState
from rewinddb.reql.evaluator import ReqlEvaluator
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server import VERSION
from rewinddb.server.alerts.alert_wiring import wire_alerts
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.cluster.servers import cluster_servers
from rewinddb.server.cluster.service import ClusterService, open_log, raft_config
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.data.disk_space import DiskSpaceMonitor
from rewinddb.server.data.index_building import IndexBuildScheduler
from rewinddb.server.data.log_retention import CatchUpRetention, LogRetention
from rewinddb.server.data.replica_wiring import make_replica
from rewinddb.server.data.views import Views, views_table
from rewinddb.server.data.world import ServerWorld
from rewinddb.server.external.javascript import JavascriptEngines
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.host.periodic_tasks import PeriodicTasks
from rewinddb.server.host.tls import certificate_issues
from rewinddb.server.host.work_threads import WorkThreads
from rewinddb.server.monitoring.audit_log import AuditLog
from rewinddb.server.monitoring.connections import ConnectionSource
from rewinddb.server.monitoring.issues import IssueRegistry
from rewinddb.server.monitoring.jobs_table import JobsTable, QuerySource
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import RecentLog
from rewinddb.server.monitoring.service import disk_issues, wire_monitoring
from rewinddb.server.readers.delayed_responses import WatchedTables
from rewinddb.server.readers.driver_service import DriverService, defaults_of
from rewinddb.server.readers.memory_plan import MemoryPlan
from rewinddb.server.readers.process_rows import process_rows
from rewinddb.server.readers.publishing import StatePublisher
from rewinddb.server.readers.reader_queries import ReaderQueries
from rewinddb.server.readers.setup_factory import ReaderSetupFactory
from rewinddb.server.readers.shared_scans import SharedScans, forwarder_factory
from rewinddb.server.readers.supervisor import ReaderSupervisor
from rewinddb.server.system_tables import Row, ServerInfo, SystemTables
from rewinddb.server.system_tables.server_info import ClusterServer
from rewinddb.server.system_tables.users import derive_in_thread
from rewinddb.storage.machine import MachineListeners
from rewinddb.storage.rocks import RocksEngine

if TYPE_CHECKING:
    from rewinddb.proxy.http import HttpListener

log = logging.getLogger("rewinddb.server")

CACHE_SHRINK_INTERVAL_S: Final = 0.05  # interval between the steps of shrinking a cache


class Assembly(AppliedChanges):
    """A complete server with its stored state opened. `lifecycle` starts and stops it."""

    def __init__(
        self,
        settings: Settings,
        folder: DataDirectory,
        reactor: Any,
        loop: asyncio.AbstractEventLoop,
        on_fatal: Callable[[Exception], None],
        inherited: Inherited = NOTHING_INHERITED,
    ) -> None:
        self.settings = settings
        self._inherited = inherited
        self.folder = folder
        self.reactor = reactor
        self.is_started = self.is_stopping = False
        self.memory_plan = MemoryPlan(settings)
        self.timers = LoopTimers(loop)
        self._open_data(loop)
        self._join_log(loop, on_fatal)
        self._make_services(loop)
        self._answer_queries()
        self._answer_drivers(loop)

    def _open_data(self, loop: asyncio.AbstractEventLoop) -> None:
        """Opens the storage engine and the WAL, and creates their change listeners."""
        settings, folder, memory = self.settings, self.folder, self.memory_plan
        watched = WatchedTables()
        self.feeds = FeedHub(
            watched.add,
            watched.discard,
            loop.call_soon,
            loop.call_later,
            time.monotonic,
            lambda log_index: self.replica.is_shared(log_index),
        )
        self.publisher = StatePublisher(self, watched, self.feeds) if memory.readers else None
        self.memory: QueryMemory = memory.process if self.publisher is None else memory.shared(self.publisher.page)
        self.audit = self._begin_audit(loop)
        self.rocks = rocks_settings(folder, memory.own_cache_bytes, settings.storage.compression)
        self.machine = open_storage(folder, self.rocks, self._listeners(), watched.tables)
        kept = CheckpointDirectory(folder)
        self.store = open_log(folder, self.machine, settings.log.segment_bytes, loop, kept)
        self.time = LogTime(folder.path / "clock.json", self.store)
        self.checkpoints = wire_checkpoints(settings.checkpoints, folder, kept, self.machine, self.store, self.time)
        self.recovered_from = self.machine.applied_index
        self.recovered_to = self.store.last_index()

    def _join_log(self, loop: asyncio.AbstractEventLoop, on_fatal: Callable[[Exception], None]) -> None:
        """Creates the Raft node and the replica that queries use."""
        parts = self.folder, self.machine, self.store, self.reactor, self.timers, self._state_replaced, self.time.now_ms
        self.wiring = ClusterService(self.settings, self.rocks, *parts, on_fatal)
        self.node = self._make_node(loop, on_fatal)
        self.fibers = FiberPool(self.timers)
        self.replica = make_replica(
            self.node,
            self.machine,
            self.store,
            self.fibers,
            self.time.now_ms,
            self.feeds,
            None if self.publisher is None else self.publisher.soft_written,
        )
        self.building = IndexBuildScheduler(self.machine, self.reactor, on_fatal)

    def _make_services(self, loop: asyncio.AbstractEventLoop) -> None:
        """Creates the system tables and the other services that queries use."""
        settings, folder, reactor = self.settings, self.folder, self.reactor
        self.views = Views(self.machine.store.view, time.monotonic, self.time.now_s)
        self.system = SystemTables(
            build_server_info(settings, folder, self.memory_plan.cache_bytes), derive_in_thread, self._see_servers
        )
        self.system.add(views_table(self.views))
        self.backups = self._make_backups(loop)
        self.system.add(*backup_tables(self.backups, settings.backup.enabled))
        self.branches = self._make_branches(loop)
        self.replication = self._make_following()
        self.moments = wire_time_travel(self.backups.restores, self.fibers, folder, self.time.now_ms)
        self.system.add(recovery_targets_table(self.moments))
        self.traffic = TrafficTotals(time.monotonic)
        self.scripts = JavascriptEngines(reactor.callFromThread) if settings.reql.js_enabled else None
        self.fetcher = build_http_client(settings, reactor)
        self.threads = WorkThreads(reactor.callFromThread)

    def _answer_queries(self) -> None:
        """Creates the evaluator and the services that communicate across the cluster."""
        self._scans = self._share_scans()
        self.evaluator = self.wiring.connect(
            self.node,
            ReqlEvaluator(self._make_world()) if self._scans is None else self._scans.evaluator,
            self.replica,
            self.fibers,
            lambda: self.system.site,
            self.propose,
            lambda: self.clients.queries_total,
        )
        self.images = wire_images(self.backups, self.wiring.cluster, self.reactor)
        self.shared_status = SharedStatus(self.wiring.cluster, time.monotonic)
        self._connect_time()
        self.backups.connect(self.wiring.cluster, self.shared_status)
        self.system.add(*self.wiring.tables())

    def _answer_drivers(self, loop: asyncio.AbstractEventLoop) -> None:
        """Creates the client listeners and monitoring."""
        self.drivers = self._make_driver_service()
        self.clients = self.drivers.clients
        self.recent_log = RecentLog(started_s=self.system.site.started)
        self.recent_log.attach()
        self.readers = self._make_readers(loop)
        self.jobs, self.issues = self._wire_monitoring()
        self.cutover = self._make_cut_over()
        self.periodic_tasks = self._make_periodic_tasks()
        self.listener = self._make_listener()
        self.web = self._make_web(self.settings.http) if self.settings.http.enabled else None

    # -- listeners for applied changes

    def _begin_audit(self, loop: asyncio.AbstractEventLoop) -> AuditLog | None:
        path, cluster_id = self.settings.logging.audit_file, self.folder.identity.cluster_id
        if not path:
            return None
        return AuditLog(path, lambda: self.machine.catalog, cluster_id, lambda: self.system.site.name, loop.call_soon)

    def _listeners(self) -> MachineListeners:
        """Routes applied changes to changefeeds, including those in reader processes, and to the audit log."""
        before = None if self.audit is None else self.audit.before_change
        publisher = self.publisher
        if publisher is None:
            return MachineListeners(self.feeds.on_changes, self._catalog_changed, before)
        return MachineListeners(publisher.held.on_changes, self._catalog_changed, before, publisher.index_ready)

    def _connect_time(self) -> None:
        tell = (lambda offset: None) if self.publisher is None else self.publisher.publish_time
        moved = self.backups.schedules.moved
        commit = self.backups.records.commit
        self.time.connect(self.node, self.machine.catalog.documents, commit, self.shared_status, tell, moved)

    # -- readers

    def _share_scans(self) -> SharedScans | None:
        if self.publisher is None:
            return None
        return SharedScans(self._make_world(), self.fibers, self.publisher.page, self._own_readers)

    def _own_readers(self) -> ReaderSupervisor:
        assert self.readers is not None
        return self.readers

    def _make_readers(self, loop: asyncio.AbstractEventLoop) -> ReaderSupervisor | None:
        if self.publisher is None or self._scans is None:
            return None
        make_forwarder, site = forwarder_factory(self.evaluator, self.fibers), lambda: self.system.site
        readers = ReaderSupervisor(
            self.memory_plan,
            self.folder.path / "snapshots",
            self.machine,
            self.kept,
            self.publisher,
            ReaderSetupFactory(self.settings, self.memory_plan, self.folder, site, make_forwarder, self._scans.peer),
            self.clients,
            lambda: self.listener,
            self.recent_log.logged,
            self.traffic.traffic,
            self._make_room,
            loop,
        )
        self.kept.needs.append(readers.keep_from)
        return readers

    def on_long_step(self, item: Any) -> None:
        """See `QueryGuard`."""
        if self.readers is not None:
            self.readers.placement.on_long_step(item)

    def _make_room(self) -> None:
        """Gradually shrinks the cache by the readers' shares while queries continue."""
        engine = self.machine.engine
        assert isinstance(engine, RocksEngine)
        steps = engine.shrink_caches(replace(self.rocks, cache_bytes=self.memory_plan.cache_share_bytes))

        def free_more() -> None:
            if next(steps, 0):
                self.timers.callLater(CACHE_SHRINK_INTERVAL_S, free_more)

        free_more()

    def _make_following(self) -> ReplicationService:
        scan = self.machine.store.scan_chunk
        parts = (self.settings.sources, self.replica, scan, self.fibers, self.backups, self.system, self._server_ids)
        return wire_replication(*parts, lambda: self.cutover.service.replaced())

    def _make_cut_over(self) -> CutoverComponents:
        now_ms, cluster, system = self.time.now_ms, self.wiring.cluster, self.system
        parts = (self.clients, self.replica, self.fibers, cluster, self.backups, self.replication, system)
        upstream, applied_index = self.settings.driver.upstream, lambda: self.node.applied_index
        made = CutoverComponents(upstream, *parts, self.timers, now_ms, applied_index)
        self.kept.needs.append(made.service.write_back.keep_from)
        sources = lambda: [*self.replication.rows(), *made.service.replaced()]  # noqa: E731
        self.issues.add(share_replication_issues(sources, cluster, self.shared_status))
        return made

    def _make_branches(self, loop: asyncio.AbstractEventLoop) -> BranchService:
        parts = self.node, self.backups, self.checkpoints, self.time
        return wire_branches(self.settings, self.folder, self.system, *parts, loop, self.reactor)

    def _server_ids(self) -> list[str]:
        return [server.server_id for server in self.system.all_servers(self.machine.catalog)]

    def _make_node(self, loop: asyncio.AbstractEventLoop, on_fatal: Callable[[Exception], None]) -> Node:
        settings = self.settings
        disk = self._inherited.disk, self._inherited.disk_name
        self.space = space = DiskSpaceMonitor(self.folder, self.store, self.machine, self.checkpoints, on_fatal, *disk)
        self.kept = kept = LogRetention(self.store, settings.log.retain_bytes, space.log_limit)
        lagging = CatchUpRetention(kept, settings.log.catch_up_bytes, lambda: self.node.slowest_match)
        kept.needs += [self.wiring.snapshots.keep_from, lagging.first_index]
        config, tick_s = raft_config(settings, self.folder.identity.member_id)
        machine: StateMachine = space.machine
        links: Transport = self.wiring.links
        held = self.feeds.when_delivered
        if self.publisher is not None:
            machine, links = self.publisher.wrap_machine(machine), self.publisher.wrap_transport(links)
            held = self.publisher.held.pending_delivery
        return Node(
            config,
            self.store,
            machine,
            links,
            reactor=self.timers,
            snapshots=self.wiring.snapshots,
            soon=loop.call_soon,
            tick_s=tick_s,
            queue_bytes=settings.log.uncommitted_bytes,
            flush_policy=FlushPolicy(
                every_s=settings.storage.flush_interval_ms / 1000, keep_entries=0, keep_from=kept.first_index
            ),
            held=held,
            listeners=NodeListeners(self._applied, self._leadership_changed, self.wiring.conf_changed, on_fatal),
        )

    def _make_backups(self, loop: asyncio.AbstractEventLoop) -> BackupService:
        service = create_backup_service(
            self.settings.backup,
            self.folder,
            self.node,
            self.store,
            self.machine,
            self.propose,
            self.feeds.poll,
            loop,
            self.reactor,
            VERSION,
            self.replica,
            self.fibers,
            self.time,
            self.checkpoints,
            self.space.log_limit,
        )
        self.kept.needs.append(service.keep_from)
        return service

    def _make_world(self) -> ServerWorld:
        return ServerWorld(
            self.replica,
            self.system,
            self.feeds,
            lambda run, view: self.views.data(view),
            self.moments.data,
            self.traffic.traffic,
            defaults_of(self.settings),
            self.folder.identity.cluster_id,
            self.time.now_s,
            self.threads,
            self.fetcher,
            self.scripts,
        )

    def _make_driver_service(self) -> DriverService:
        catalog = self.machine.catalog
        return DriverService(
            self.settings,
            lambda: self.system.site,
            self.folder.identity.login_secret,
            self.evaluator,
            self.feeds,
            self.fibers,
            self.timers,
            catalog,
            lambda: catalog,
            NO_PEER_PROCESSES if self.publisher is None else self.publisher.running,
            self.memory_plan.process,
        )

    def _make_listener(self) -> DriverListener:
        hand_off = None if self.readers is None else self.readers.hand_off
        make, sockets = self.cutover.connection, self._inherited.sockets
        return build_driver_listener(self.settings.driver, make, self.reactor, hand_off, sockets)

    def _make_web(self, http: Http) -> HttpListener:
        from rewinddb.app.web_wiring import wire_web  # slow to import
        from rewinddb.server.monitoring.health_metrics import HealthCollector
        from rewinddb.server.monitoring.server_metrics import ServerMetrics

        stats = ServerMetrics(lambda: self.system.site, self.node, self.store, self.machine, self.clients)
        issues = lambda: self.issues.current(self.machine.catalog)  # noqa: E731
        health = HealthCollector(self.wiring.cluster, issues, self.folder.path)
        return wire_web(http, stats, self.clients, self.backups, self.replication, health, self.reactor, self._state)

    def _state(self) -> ServerState:
        if self.is_stopping:
            return ServerState.STOPPING
        if not self.is_started:
            return ServerState.STARTING
        return ServerState.WAITING if self.node.leader_id is None or self.node.is_installing else ServerState.READY

    def propose(self, effects: list[Effect]) -> Deferred[None]:
        """Appends effects to the log without the catalog lock. After bootstrap, use `SystemDocuments.change` instead."""
        done: Deferred[None] = Deferred()
        position = self.node.propose(encode(effects, self.time.now_ms()))
        self.node.when_applied(*position, lambda error: done.errback(error) if error else done.callback(None))
        return done

    def _see_servers(self, site: ServerInfo, catalog: Catalog) -> list[ClusterServer]:
        return cluster_servers(self.wiring.cluster, site, catalog)

    def _own_issues(self) -> Iterator[Issue]:
        yield from self.time.issues()
        yield from [*self.space.issues()] or disk_issues(self.wiring.cluster)
        yield from certificate_issues()
        yield from branch_issues(self.branches)
        yield from self.wiring.issues()

    def _wire_monitoring(self) -> tuple[JobsTable, IssueRegistry]:
        queries: list[QuerySource] = [self.evaluator]
        connected: list[ConnectionSource] = [self.clients.users]
        if self.readers is not None:
            in_readers = ReaderQueries(self.readers, self.fibers)
            queries.append(in_readers)
            connected.append(in_readers)
        return wire_monitoring(
            self.system,
            self.wiring.cluster,
            self.shared_status,
            self.replica,
            (self.clients, *queries),
            self.traffic,
            self.recent_log,
            self.machine,
            self.backups.issues,
            lambda: [*self._own_issues()],
            self._processes,
            connected,
        )

    def _processes(self) -> list[Row]:
        readers = () if self.publisher is None else self.publisher.running
        return process_rows(os.getpid(), self.clients, self.memory, self.node.applied_index, readers)

    def _wire_alerts(self) -> Callable[[], None]:
        """Sets up alerting and returns its periodic task."""
        catalog, records, cluster = self.machine.catalog, self.backups.records, self.wiring.cluster
        delays = AlertDelays(self.settings.alerts.begin_after_ms / 1000, self.settings.alerts.end_after_ms / 1000)
        parts = self.shared_status, self.reactor.callFromThread, self.folder, delays
        return wire_alerts(self.system, self.issues, catalog, records, cluster, *parts)

    def _make_periodic_tasks(self) -> LoopingCall:
        return PeriodicTasks(
            self.time.tick,
            self.checkpoints.tick,
            self.space.tick,
            *self.drivers.tasks,
            lambda: self.traffic.tick(self.clients.query_count, self.machine.catalog.tables),
            self.wiring.every_second,
            self.backups.tick,
            self.shared_status.tick,
            self.images.tick,
            self.replication.tick,
            self._wire_alerts(),
            self.cutover.service.tick,
            self.moments.tick,
            self.branches.tick,
            self.feeds.poll,
            self.views.drop_idle,
            *([] if self.readers is None else [self.readers.tick]),
        ).calls(self.reactor)
