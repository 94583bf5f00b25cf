"""Assembles a server from its components. This is the only module that knows all of them.

    drivers ─► listener ─► session ─► fibers ─► evaluator ─► replica ─► node ─► log
                                                   ▲             │        │
                                                   └── system ───┴─ store ◄─ machine ─► engine

The core components are built first and collected in a `ServerContext`, from which the features are then created.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred

from rewinddb.app.feature_gate import FeatureGate
from rewinddb.app.inherited import NOTHING_INHERITED, Inherited
from rewinddb.app.storage_files import open_storage, rocks_settings
from rewinddb.app.storage_startup import check_files
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.lifecycle import create_checkpoint_manager
from rewinddb.backup.service.declared.service import DeclaredBackups
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.erasure.local_purge import PurgePorts
from rewinddb.backup.service.erasure.service import ErasureService
from rewinddb.backup.service.startup import create_backup_service
from rewinddb.backup.service.succession.service import SuccessionService
from rewinddb.backup.service.time_travel.cache import create_time_travel
from rewinddb.backup.service.time_travel.history_log import HistoryLog
from rewinddb.backup.service.time_travel.inherited_log import InheritedEntries
from rewinddb.backup.service.vault_progress import ArchiveAtStop
from rewinddb.branches.diff.service import branch_diffs_table
from rewinddb.branches.erasure import BranchErasures
from rewinddb.branches.process import BranchEntryPoint
from rewinddb.branches.service import branch_issues, create_branch_service
from rewinddb.branches.table import branches_table
from rewinddb.conf.settings import Http, Settings
from rewinddb.consensus.core import SoftState
from rewinddb.consensus.flush_policy import FlushPolicy
from rewinddb.consensus.node import Node, NodeListeners
from rewinddb.consensus.ports import StateMachine, Transport
from rewinddb.migration.cutover.service import CutoverService
from rewinddb.migration.replication.documents import REPLICATED_TABLES, SOURCES
from rewinddb.migration.replication.logins import SourceLogins
from rewinddb.migration.replication.ownership import OWNERSHIP
from rewinddb.migration.replication.service import create_replication
from rewinddb.migration.source_jobs.service import SourceJobs
from rewinddb.model.effect import Effect, encode
from rewinddb.model.effect_types import CreateIndex, SystemEffect
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.issue import Issue
from rewinddb.model.stretches import ID_BYTES, Stretch, beginning_effects
from rewinddb.model.succession import SUCCESSION
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.clients import NO_PEER_PROCESSES, Clients
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.listener import DriverListener
from rewinddb.proxy.query_guard import MemoryUsage as QueryMemory
from rewinddb.proxy.server_state import ServerState
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server import VERSION
from rewinddb.server.alerts.startup import start_alerting
from rewinddb.server.cluster.catalog_confirmation import LeaderConfirmation
from rewinddb.server.cluster.follower_feeds import FollowerFeeds
from rewinddb.server.cluster.join import server_name
from rewinddb.server.cluster.join_protocol import TOKEN_PREFIX
from rewinddb.server.cluster.members import split_address, stretch_list
from rewinddb.server.cluster.servers import cluster_servers
from rewinddb.server.cluster.service import ClusterService, open_log, raft_config
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.context import ServerContext
from rewinddb.server.data.attempt import AtomicLimits
from rewinddb.server.data.commit import refuse_row_effects
from rewinddb.server.data.constraint_audit import ConstraintAudit
from rewinddb.server.data.deleted_log import DeletedLogMonitor
from rewinddb.server.data.disk_reads import DiskReads, PrefetchingMachine
from rewinddb.server.data.disk_space import DiskSpaceMonitor
from rewinddb.server.data.dropped_space import DroppedSpaceCollector
from rewinddb.server.data.expiry import RowExpiry, paused_issues
from rewinddb.server.data.index_building import IndexBuildScheduler
from rewinddb.server.data.live.query import LiveLimits
from rewinddb.server.data.live.registry import LiveQueries
from rewinddb.server.data.log_retention import CatchUpRetention, LogRetention
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.views import Views, views_table
from rewinddb.server.data.world import ServerWorld
from rewinddb.server.external.javascript import JavascriptEngines
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import CLOCK_FILE, LogTime
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.host.periodic_tasks import PeriodicTasks
from rewinddb.server.host.ports import reachable_addresses
from rewinddb.server.host.tls import certificate_issues, load_certificate
from rewinddb.server.host.work_threads import WorkThreads, in_daemon_thread
from rewinddb.server.integrity.comparison import COMPARISONS
from rewinddb.server.integrity.service import IntegrityPorts, IntegrityService, suspect_log
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.monitoring.audit_log import AuditLog
from rewinddb.server.monitoring.issues import IssueRegistry
from rewinddb.server.monitoring.jobs_table import JobsTable
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import RecentLog
from rewinddb.server.monitoring.service import add_monitoring, disk_issues
from rewinddb.server.readers.delayed_responses import WatchedTables
from rewinddb.server.readers.driver_service import RETHINKDB_VERSION, DriverService, defaults_of
from rewinddb.server.readers.messages import QueryResources
from rewinddb.server.readers.publishing import StatePublisher
from rewinddb.server.readers.reader_queries import ReaderQueries, process_rows
from rewinddb.server.readers.shared_scans import SharedScans, forwarder_factory
from rewinddb.server.readers.sizing import MemoryPlan
from rewinddb.server.readers.supervisor import ReaderSetupFactory, ReaderSupervisor
from rewinddb.server.system_tables import ServerInfo, SystemTables
from rewinddb.server.system_tables.users import derive_in_thread
from rewinddb.storage.machine import AppliedChange, Machine, MachineListeners
from rewinddb.storage.pending_writes import PendingWrites
from rewinddb.storage.rocks import RocksEngine

if TYPE_CHECKING:
    from rewinddb.proxy.web.http import HttpListener

log = logging.getLogger("rewinddb.server")

STAGING_POLL_S: Final = 0.01
CACHE_SHRINK_INTERVAL_S: Final = 0.05  # interval between the steps of shrinking a cache


class Assembly:
    """A complete server with its stored state opened. `lifecycle` starts and stops it."""

    def __init__(
        self,
        settings: Settings,
        directory: DataDirectory,
        *,
        reactor: Any,
        loop: asyncio.AbstractEventLoop,
        on_fatal: Callable[[Exception], None],
        inherited: Inherited = NOTHING_INHERITED,
        unused_data: Issue | None = None,
    ) -> None:
        self.settings = settings
        self.directory = directory
        self.reactor = reactor
        self._loop = loop
        self._on_fatal = on_fatal
        self.inherited = inherited
        self._unused_data = unused_data
        self.is_started = self.is_stopping = False
        self.memory_plan = MemoryPlan(settings)
        self.timers = LoopTimers(loop)
        self.fibers = FiberPool(self.timers)
        self._open_storage()
        self._create_replica()
        self._create_query_engine()
        self.context = self._create_context()
        self._create_features(self.context)
        self._collection_listeners = self._create_collection_listeners()
        self.periodic_tasks = self._create_periodic_tasks()
        self.listener = self._create_driver_listener()
        self.web = self._create_http_listener(settings.http) if settings.http.enabled else None

    # -- core components

    def _open_storage(self) -> None:
        """Opens the storage engine and the WAL, and creates their change listeners."""
        settings, directory, memory, loop = self.settings, self.directory, self.memory_plan, self._loop
        self._watched = watched = WatchedTables()
        self.feeds = FeedHub(
            watch=watched.add,
            unwatch=watched.discard,
            soon=loop.call_soon,
            later=loop.call_later,
            seconds=monotonic_seconds,
            is_shared=lambda log_index: self.replica.is_shared(log_index),
            progress=lambda: self.machine.progress(),
        )
        self.publisher = StatePublisher(self, watched, self.feeds) if memory.readers else None
        self.memory: QueryMemory = memory.process if self.publisher is None else memory.shared(self.publisher.page)
        self.audit = self._open_audit_log()
        self.rocks = rocks_settings(directory, memory.own_cache_bytes, settings.storage.compression)
        kept = CheckpointDirectory(directory)
        opening = partial(
            open_log,
            directory,
            segment_bytes=settings.log.segment_bytes,
            loop=loop,
            older=kept,
            on_unreadable=suspect_log,
        )
        self.files = files = check_files(directory, kept, opening)
        self.store = files.store
        # A compaction that meets damage stops all writes, and a single server needs one before it can serve reads.
        is_single = not self.inherited.is_branch and self.store.initial_state()[1].voters == (
            directory.identity.member_id,
        )
        rocks = replace(self.rocks, compacts=not files.record.damage and not (is_single and self.store.last_index()))
        self.machine: Machine = open_storage(files.rows, rocks, self._machine_listeners(), watched.tables)
        limits = LiveLimits(settings.limits.live_rows, settings.limits.live_bytes, settings.limits.live_memory_bytes)
        self.feeds.live = self.live = LiveQueries(self.machine, watched, self.fibers, self.timers, limits)
        self.feeds.stretches = stretch_list(self.machine.catalog, directory.identity.cluster_id)
        self.disk = DiskReads(self.machine, loop.call_soon_threadsafe)
        self.dropped_space = DroppedSpaceCollector(
            self.machine, monotonic_seconds, partial(in_daemon_thread, self.reactor.callFromThread, "compaction")
        )
        self.log_time = LogTime(directory.path / CLOCK_FILE, self.store)
        self.checkpoints = create_checkpoint_manager(
            settings.checkpoints,
            data=directory,
            directory=kept,
            machine=self.machine,
            store=self.store,
            log_time=self.log_time,
            free_leftovers=lambda: self.cluster_service.snapshots.free_leftovers(),
            is_branch=self.inherited.is_branch,
        )
        self.recovered_from = self.machine.applied_index
        self.recovered_to = self.store.last_index()

    def _open_audit_log(self) -> AuditLog | None:
        if not self.settings.logging.audit_file:
            return None
        return AuditLog(
            self.settings.logging.audit_file,
            catalog=lambda: self.machine.staged_catalog,
            cluster_id=self.directory.identity.cluster_id,
            server=lambda: self.system_tables.server_info.name,
            soon=lambda call: self._loop.call_soon(self._after_staging, call),
        )

    def _after_staging(self, call: Callable[[], object]) -> None:
        """Postpones a call while a large change of the catalog is being prepared."""
        if self.machine.staged_catalog is self.machine.catalog:
            call()
        else:
            self._loop.call_later(STAGING_POLL_S, self._after_staging, call)

    def _machine_listeners(self) -> MachineListeners:
        """Routes applied changes to changefeeds, including those in reader processes, and to the audit log."""
        before = None if self.audit is None else self.audit.before_change
        publisher = self.publisher
        to_feeds = self.feeds.on_changes if publisher is None else publisher.held.on_changes

        def on_changes(log_index: int, time_ms: int, changes: list[AppliedChange]) -> None:
            to_feeds(log_index, time_ms, changes)
            self._follower_feeds.on_changes(log_index, changes)

        on_index_ready = None if publisher is None else publisher.index_ready
        return MachineListeners(on_changes, self._catalog_changed, before, on_index_ready)

    def _create_replica(self) -> None:
        """Creates the Raft node and the replica that queries use."""
        settings, machine = self.settings, self.machine
        self.cluster_service: ClusterService = ClusterService(
            settings=settings,
            rocks=self.rocks,
            directory=self.directory,
            machine=machine,
            store=self.store,
            reactor=self.reactor,
            timers=self.timers,
            snapshot_checks=lambda: self.integrity,
            on_snapshot_rejected=lambda reason: self.integrity.snapshot_rejected(reason),
            storage_status=lambda: None if self.inherited.is_branch else self.integrity.status(),
            on_switch=self._state_replaced,
            now_ms=self.log_time.now_ms,
            on_fatal=self._on_fatal,
        )
        self.space = DiskSpaceMonitor(
            self.directory,
            self.store,
            machine,
            history=self.checkpoints,
            on_fatal=self._on_fatal,
            disk=self.inherited.disk,
            disk_name=self.inherited.disk_name,
            required_bytes=self.cluster_service.snapshots.required_bytes,
        )
        self.log_retention = LogRetention(
            self.store, settings.log.retain_bytes, self.space.log_limit, lambda: self.integrity.required_from()
        )
        lagging = CatchUpRetention(self.log_retention, settings.log.catch_up_bytes, lambda: self.node.slowest_match)
        streams = CatchUpRetention(
            self.log_retention,
            settings.log.catch_up_bytes,
            lambda: self.feeds.streams.slowest(self.log_retention.discard_before),
        )
        self.log_retention.needs += [self.cluster_service.snapshots.keep_from, lagging.first_index, streams.first_index]
        self.node: Node = self._create_node()
        identity, limits = self.directory.identity, settings.limits
        self._feature_gate = FeatureGate(settings.features, machine.catalog, identity.cluster_id, identity.member_id)
        self.replica: Replica = Replica(
            self.node,
            machine.store,
            PendingWrites(machine.store),
            self.fibers,
            self.log_time.now_ms,
            on_proposed=machine.note_proposed,
            past=self.store,
            on_catalog_changed=self.feeds.written,
            on_soft_write=None if self.publisher is None else self.publisher.soft_written,
            followed=machine.watched,
            require_feature=self._feature_gate.require,
            atomic_limits=AtomicLimits(limits.atomic_rows, limits.atomic_bytes, limits.atomic_time_ms),
        )
        self.deleted_log = DeletedLogMonitor(self.directory, self.store, self.replica, self._on_fatal)
        self.index_builds = IndexBuildScheduler(machine, self.reactor, self._on_fatal, self.disk.plan_index_build)

    def _create_node(self) -> Node:
        settings, cluster = self.settings, self.cluster_service
        config, tick_s = raft_config(settings, self.directory.identity.member_id)
        machine: StateMachine = PrefetchingMachine(
            self.space.machine, self.disk, self.store, lambda: self.node.can_serve
        )
        links: Transport = cluster.links
        held = self.feeds.when_delivered
        if self.publisher is not None:
            machine, links = self.publisher.wrap_machine(machine), self.publisher.wrap_transport(links)
            held = self.publisher.held.pending_delivery
        node = Node(
            replace(config, first_payload=self._begin_stretch),
            self.store,
            machine,
            links,
            reactor=self.timers,
            snapshots=cluster.snapshots,
            soon=self._loop.call_soon,
            tick_s=tick_s,
            queue_bytes=settings.log.uncommitted_bytes,
            flush_policy=FlushPolicy(
                every_s=settings.storage.flush_interval_ms / 1000,
                keep_entries=0,
                keep_from=self.log_retention.first_index,
            ),
            held=held,
            listeners=NodeListeners(
                self._applied,
                self._leadership_changed,
                cluster.conf_changed,
                self._on_fatal,
                on_damage=None if self.inherited.is_branch else lambda error: self.integrity.applying_failed(error),
            ),
        )
        self._follower_feeds: FollowerFeeds = FollowerFeeds(
            node,
            cluster.links,
            self.fibers,
            watched=self._watched,
            own_tables=lambda: [*self.feeds.table_ids, *(self.publisher.held.table_ids if self.publisher else ())],
            pending_delivery=held,
            end_feeds=self._end_feeds,
            election_timeout_s=settings.cluster.election_timeout_ms / 1000,
        )
        return node

    def _begin_stretch(self, log_index: int) -> bytes:
        """Returns this server's first entry as the leader."""
        self.log_time.leadership_changed()  # the entry must not be older than the previous leader's
        stretch = Stretch(cluster_id=self.directory.identity.cluster_id, first_index=log_index)
        first_index = min(self.store.first_index(), self.checkpoints.first_index())
        effects = beginning_effects(self.machine.catalog, secrets.token_hex(ID_BYTES), stretch, first_index)
        return encode(effects, self.log_time.now_ms())

    def _create_query_engine(self) -> None:
        """Creates the evaluator and what it depends on, the service for driver connections, and the readers."""
        settings, reactor, catalog = self.settings, self.reactor, self.machine.catalog
        self.system_tables = SystemTables(
            build_server_info(settings, self.directory, self.memory_plan.cache_bytes),
            derive_in_thread,
            lambda info, catalog: cluster_servers(self.cluster_service.cluster, info, catalog),
        )
        self.views = Views(self.machine.store.view, monotonic_seconds, self.log_time.now_s)
        self.traffic = TrafficTotals(monotonic_seconds)
        self.javascript = JavascriptEngines(reactor.callFromThread) if settings.reql.js_enabled else None
        self.http_client = build_http_client(settings, reactor)
        self.threads = WorkThreads(reactor.callFromThread)
        self.query_stats = QueryStats(self.settings.reql.query_stats_bytes, lambda: self.machine.catalog)
        world = self._create_world()
        scans = None
        if self.publisher is not None:
            scans = SharedScans(world, self.fibers, self.publisher.page, self._require_readers)
        self.evaluator = self.cluster_service.connect(
            node=self.node,
            evaluator=ReqlEvaluator(world) if scans is None else scans.evaluator,
            world=world,
            views=self.views,
            feeds=self._follower_feeds,
            replica=self.replica,
            fibers=self.fibers,
            server_info=lambda: self.system_tables.server_info,
            propose=self.propose,
            query_count=lambda: self.clients.queries_total,
        )
        self.system_tables.cluster = self.cluster_service.remote_tables
        self.system_tables.add(views_table(self.views), *self.cluster_service.tables())
        readers = () if self.publisher is None else self.publisher.running
        self.drivers = DriverService(
            settings,
            server_info=lambda: self.system_tables.server_info,
            login_secret=self.directory.identity.login_secret,
            evaluator=self.evaluator,
            feeds=self.feeds,
            fibers=self.fibers,
            timers=self.timers,
            catalog=catalog,
            confirmation=LeaderConfirmation(self.node, self.timers, self.cluster_service.cluster.has_known_leader),
            others=NO_PEER_PROCESSES if self.publisher is None else self.publisher.running,
            memory=self.memory_plan.process,
            auth_servers=SourceLogins(lambda: self.machine.catalog),
            prepare_pause=self.cluster_service.cluster.prepare_pause,
            forwarders=lambda: [self.evaluator, *(reader.forwarder for reader in readers)],
        )
        self.clients: Clients = self.drivers.clients
        self.recent_log = RecentLog(started_s=self.system_tables.server_info.started)
        self.recent_log.attach()
        self.readers = None if scans is None else self._create_readers(scans)

    def _create_world(self) -> ServerWorld:
        return ServerWorld(
            self.replica,
            self.system_tables,
            self.feeds,
            data_at=lambda run, view: self.views.data(view),
            past_data=lambda run, at: self.time_travel.data(run, at),
            traffic=self.traffic.traffic,
            defaults=defaults_of(self.settings),
            cluster_id=self.directory.identity.cluster_id,
            now_s=self.log_time.now_s,
            query_stats=self.query_stats,
            disk=self.disk,
            threads=self.threads,
            http=self.http_client,
            javascript=self.javascript,
        )

    def _create_context(self) -> ServerContext:
        cluster = self.cluster_service.cluster
        return ServerContext(
            settings=self.settings,
            directory=self.directory,
            reactor=self.reactor,
            loop=self._loop,
            timers=self.timers,
            fibers=self.fibers,
            log_time=self.log_time,
            machine=self.machine,
            log_store=self.store,
            node=self.node,
            replica=self.replica,
            feeds=self.feeds,
            cluster=cluster,
            shared_status=SharedStatus(cluster, monotonic_seconds),
            system_tables=self.system_tables,
            issues=IssueRegistry(),
            clients=self.clients,
            documents=SystemDocuments(
                catalog=lambda: self.machine.catalog,
                propose=self.propose,
                is_leader=lambda: self.node.can_serve,
                now_ms=self.log_time.now_ms,
                changed=self.feeds.poll,
                lock=self.replica.catalog_lock,
            ),
            launcher=WorkerLauncher(self._loop, monotonic_seconds),
            propose=self.propose,
        )

    def propose(self, effects: list[Effect]) -> Deferred[None]:
        """Appends effects to the log without the catalog lock. After startup, use `SystemDocuments.change` instead."""
        refuse_row_effects(effects)
        done: Deferred[None] = Deferred()
        position = self.node.propose(encode(effects, self.log_time.now_ms()))
        self.node.when_applied(*position, lambda error: done.errback(error) if error else done.callback(None))
        return done

    # -- reader processes

    def _create_readers(self, scans: SharedScans) -> ReaderSupervisor:
        assert self.publisher is not None
        setup = ReaderSetupFactory(
            self.settings,
            self.memory_plan,
            self.directory,
            server_info=lambda: self.system_tables.server_info,
            make_forwarder=forwarder_factory(self.evaluator, self.fibers, self.machine.catalog),
            make_peer=scans.peer,
        )
        readers = ReaderSupervisor(
            self.memory_plan,
            directory=self.directory.path / "snapshots",
            machine=self.machine,
            retained_log=self.log_retention,
            publisher=self.publisher,
            setup_factory=setup,
            clients=self.clients,
            listener=lambda: self.listener,
            on_log_record=self.recent_log.logged,
            traffic=self.traffic.traffic,
            query_stats=self.query_stats,
            shrink_cache=self._shrink_cache,
            loop=self._loop,
        )
        self.log_retention.needs.append(readers.keep_from)
        return readers

    def _require_readers(self) -> ReaderSupervisor:
        assert self.readers is not None
        return self.readers

    def on_long_step(self, item: Any) -> None:
        """See `QueryGuard`."""
        if self.readers is not None:
            self.readers.placement.on_long_step(item)

    def _shrink_cache(self) -> None:
        """Gradually shrinks the cache by the readers' shares while queries continue."""
        engine = self.machine.engine
        assert isinstance(engine, RocksEngine)
        steps = engine.shrink_caches(replace(self.rocks, cache_bytes=self.memory_plan.cache_share_bytes))

        def free_more() -> None:
            if next(steps, 0):
                self.timers.callLater(CACHE_SHRINK_INTERVAL_S, free_more)

        free_more()

    # -- features

    def _create_features(self, context: ServerContext) -> None:
        self.backups = create_backup_service(context, checkpoints=self.checkpoints, log_limit=self.space.log_limit)
        self.departures = self.cluster_service.create_departures(ArchiveAtStop(self.backups.progress))

        self.succession = SuccessionService(context, self.backups, self._end_feeds)
        self.declared_backups = DeclaredBackups(context, self.backups)

        history = self.backups.history
        self.time_travel = create_time_travel(context, history=history)
        recent_bytes = self.settings.log.segment_bytes * 9 // 8  # so that a live stream stays in it at a new segment
        self._history_log = local_log = HistoryLog(
            self.replica,
            self.fibers,
            describe=history.current_log,
            first_index=self.checkpoints.first_index,
            recent_index=lambda: self.log_retention.newest(recent_bytes),
        )
        self._inherited_log = InheritedEntries(local_log, history, self.fibers, self.settings.log.retain_bytes)
        self.replica.retained = self._inherited_log
        self.branches = create_branch_service(
            context,
            checkpoints=self.checkpoints,
            history=history,
            launcher=self.backups.launcher,
            entry_point=BranchEntryPoint("rewinddb.app.branch_preload"),
        )
        diffs = branch_diffs_table(self.branches, history, context)
        context.system_tables.add(branches_table(self.branches, context), diffs)
        self.erasures = ErasureService(
            context,
            self.backups,
            branches=BranchErasures(self.branches, self.backups.context.sleeper),
            ports=PurgePorts(
                checkpoints=self.checkpoints, retention=self.log_retention, unlink_copies=self._unlink_copies
            ),
            close_snapshots=self._close_snapshots,
        )

        self.replication = create_replication(context)
        self.backups.connect_source(SourceJobs(context, self.backups, self.replication))
        self.cutover = CutoverService(context, backups=self.backups, replication=self.replication)

        rows_per_second = self.settings.limits.expiry_rows_per_second
        self._expiry = RowExpiry(self.replica, self.fibers, self.disk, self.log_time.retention_ms, rows_per_second)

        self.integrity: IntegrityService = self._create_integrity(context)
        self.log_retention.needs.append(self.integrity.keep_from)
        context.cluster.is_out_of_space = lambda: self.space.is_short or self.store.is_out_of_space

        self.jobs_table = self._add_monitoring(context)
        context.issues.add(paused_issues)
        self._audit = ConstraintAudit(self.replica, self.fibers, lambda: self.node.core.raft_term)
        context.issues.add(self._audit.issues)
        context.issues.add(self._feature_gate.issues)
        self._tick_alerts = start_alerting(context)

        self.log_retention.needs += [self.backups.keep_from, self.cutover.reverse_replication.keep_from]
        self.log_time.connect(
            self.node,
            self.machine.catalog.documents,
            context.documents.change,
            context.shared_status,
            (lambda offset: None) if self.publisher is None else self.publisher.publish_time,
            self.backups.scheduler.clock_step_effects,
        )

    def _create_integrity(self, context: ServerContext) -> IntegrityService:
        def vaults() -> Iterable[VaultDocument]:
            return context.documents.all(VAULTS).values()

        ports = IntegrityPorts(
            checkpoints=self.checkpoints,
            vaults=lambda: [vault.access.as_plain() for vault in vaults()],
            archived_index=lambda: min((vault.noted_index for vault in vaults()), default=None),
            open_rows=lambda rows: open_storage(rows, replace(self.rocks, compacts=False)),
            close_past_states=self.time_travel.evict_all,
            stop_readers=(lambda: None) if self.readers is None else self.readers.restart,
            on_fatal=self._on_fatal,
        )
        return IntegrityService(context, self.cluster_service, self.files.record, ports)

    def _end_feeds(self) -> None:
        self.feeds.fail_all()
        if self.publisher is not None:
            self.publisher.fail_feeds(is_stopping=False)

    def _close_snapshots(self) -> None:
        """Closes everything that may serve rows from before an erasure."""
        self.views.close_all()
        self.time_travel.evict_all()
        self._inherited_log.discard()
        self._history_log.close_scans()
        self.backups.undos.conflicts.forget_all()

    def _unlink_copies(self) -> None:
        self.feeds.streams.end_before(self.log_retention.discard_before)
        self.integrity.files_replaced()
        self._close_snapshots()
        if self.readers is not None:
            self.readers.renew_checkpoints()

    def _add_monitoring(self, context: ServerContext) -> JobsTable:
        in_readers = [] if self.readers is None else [ReaderQueries(self.readers.running, self.fibers)]
        readers = () if self.publisher is None else self.publisher.running
        return add_monitoring(
            context,
            queries=[self.clients, self.evaluator, *in_readers],
            connections=[self.clients.users, *in_readers],
            traffic=self.traffic,
            query_stats=self.query_stats,
            collect_stats=in_readers[0].collect_stats if in_readers else lambda: None,
            recent_log=self.recent_log,
            local_issues=self._local_issues,
            processes=lambda: process_rows(
                os.getpid(), self.clients, self.memory, self.node.applied_index, self._resources(), readers
            ),
        )

    def _resources(self) -> QueryResources:
        reserved = self.replica.transactions.reserved_tables
        return QueryResources(self.feeds.open_count, self.machine.store.open_views, len(reserved))

    def _local_issues(self) -> Iterator[Issue]:
        """Yields the issues that concern only this server."""
        yield from self.log_time.issues()
        yield from [*self.space.issues()] or disk_issues(self.context.cluster)
        yield from self.integrity.issues()
        yield from certificate_issues()
        if self.is_started:  # until then, the catalog may be outdated
            yield from self.declared_backups.issues()
        yield from branch_issues(self.branches)
        if self._unused_data is not None and not self.machine.catalog.tables:
            yield self._unused_data
        yield from self.cluster_service.issues()
        yield from self._feature_gate.leader_issues(self.node.leader_id)

    def _create_periodic_tasks(self) -> PeriodicTasks:
        return PeriodicTasks(
            self.log_time.tick,
            self.checkpoints.tick,
            self.space.tick,
            self.deleted_log.tick,
            self.disk.tick,
            self.dropped_space.tick,
            *self.drivers.tasks,
            lambda: self.traffic.tick(self.clients.query_count, self.machine.catalog.tables),
            self.cluster_service.tick,
            self.backups.tick,
            self.succession.tick,
            self.declared_backups.tick,
            self.context.documents.queues.tick,
            self.context.shared_status.tick,
            self.replication.tick,
            self._tick_alerts,
            self.cutover.tick,
            self.time_travel.tick,
            self._inherited_log.tick,
            self._history_log.close_scans,
            self._follower_feeds.tick,
            self.branches.tick,
            self.erasures.tick,
            self.integrity.tick,
            self.feeds.poll,
            self.views.drop_idle,
            self.replica.transactions.tick,
            self.replica.unique_builds.tick,
            self._expiry.tick,
            *([] if self.inherited.is_branch else [self._audit.tick]),
            *([] if self.readers is None else [self.readers.tick]),
        )

    # -- listeners

    def _create_driver_listener(self) -> DriverListener:
        driver = self.settings.driver
        tls = load_certificate(driver.tls.certificate_file, driver.tls.key_file, driver.tls.ca_file)
        hand_off = None if self.readers is None else self.readers.hand_off
        return DriverListener(
            self.cutover.new_connection,
            self.reactor,
            driver.addresses,
            driver.port,
            tls=tls,
            hand_off=hand_off,
            sockets=self.inherited.sockets,
        )

    def _create_http_listener(self, http: Http) -> HttpListener:
        # Imported only here, because loading Twisted's web server takes a fifth of the startup time.
        from rewinddb.backup.service.metrics import BackupCollector
        from rewinddb.branches.http_relay import connect_to_branch
        from rewinddb.migration.replication.metrics import ReplicationCollector
        from rewinddb.proxy.web.http import HttpListener
        from rewinddb.server.monitoring.server_metrics import LiveCollector, monitoring_pages

        tls = load_certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
        pages = monitoring_pages(
            self.context,
            BackupCollector(self.backups),
            ReplicationCollector(self.replication),
            LiveCollector(self.live),
        )
        connect = partial(connect_to_branch, self.branches, self.reactor)
        pages = replace(pages, environment=http.environment, state=self._state, connect_to_branch=connect)
        path = "".join(f"/{part}" for part in http.path.split("/") if part)
        return HttpListener(
            self.clients, pages, self.reactor, http.addresses, http.port, tls=tls, hosts=http.hosts, path=path
        )

    def _state(self) -> ServerState:
        if self.is_stopping:
            return ServerState.STOPPING
        if not self.is_started:
            return ServerState.STARTING
        if not self.succession.fence.state.is_current:
            return ServerState.NOT_CURRENT
        return ServerState.WAITING if self.node.leader_id is None or self.node.is_installing else ServerState.READY

    # -- callbacks of the log. The state that queries read is updated before any waiter is woken.

    def _applied(self, log_index: int) -> None:
        self.replica.settle(log_index)
        if self.live.between_entries:
            self.live.on_applied()
        if self.publisher is not None:
            self.publisher.settled()
        if self._follower_feeds.held:
            self._follower_feeds.release_delivered()

    def _leadership_changed(self, state: SoftState) -> None:
        if self.publisher is not None:
            self.publisher.leadership_changed(self.is_stopping)
        if not self.node.is_leader:
            self.replica.drop()
            if self.is_stopping:
                self.clients.close_feeds()
            self.live.fail_all()
            self.evaluator.abort_served_feeds()
        self._follower_feeds.announce()
        self.context.cluster.leadership_changed()

    def _state_replaced(self) -> None:
        """Called after a snapshot has replaced the applied state."""
        if self.readers is not None:
            self.readers.restart()
        if not self.cluster_service.snapshots.is_refilling:
            self.checkpoints.replaced()
        self.integrity.files_replaced()
        for collection in self._collection_listeners:
            self._collection_changed(collection)
        self.views.close_all()
        self.feeds.fail_all()
        self.index_builds.wake()
        self.drivers.state_replaced()

    def _catalog_changed(self, effect: Effect) -> None:
        self.drivers.catalog_changed(effect)
        self.live.on_catalog(effect)
        if index := CreateIndex.of(effect):
            self.jobs_table.index_build_started(index.index_id)
            self.backups.restored_indexes.on_index_created(self.index_builds.wake)
            self.index_builds.wake()
        elif document := SystemEffect.of(effect):
            self._collection_changed(document.collection)
            self.context.cluster.catalog_changed(effect)
        self.feeds.poll()

    def _collection_changed(self, collection: str) -> None:
        for listener in self._collection_listeners.get(collection, ()):
            listener()

    def _create_collection_listeners(self) -> dict[str, list[Callable[[], object]]]:
        """Returns what to call, by collection, when one of its system documents is written or deleted.

        A snapshot may change any document, so it calls all listeners, in this order. A listener runs while the entry
        is being applied, before any query can see it. One that may write or wake queries is deferred.
        """

        def deferred(listener: Callable[[], None]) -> Callable[[], object]:
            return partial(self.timers.callLater, 0, listener)

        listeners: dict[str, list[Callable[[], object]]] = {
            VAULTS.name: [self.integrity.vaults_changed],
            COMPARISONS.name: [self.integrity.comparison_changed],
            ERASURE_LIST.name: [self.erasures.member.list_changed],
            SUCCESSION.name: [self.succession.on_document],
            REPLICATED_TABLES.name: [self.replication.protect],
            SOURCES.name: [deferred(self.replication.sources_changed)],
            OWNERSHIP.name: [self.replication.protect, deferred(self.cutover.client_hold.sync)],
        }
        for collection, queue in self.context.documents.queues.items():
            listeners.setdefault(collection, []).append(deferred(queue.on_applied))
        return listeners


if TYPE_CHECKING:
    from rewinddb.server.external.http_client import HttpClient


def build_server_info(settings: Settings, directory: DataDirectory, cache_bytes: int) -> ServerInfo:
    hostname, cluster = socket.gethostname(), settings.cluster
    is_explicit = bool(cluster.advertise) and not cluster.peers  # with peers, the server finds its address itself
    return ServerInfo(
        server_id=directory.identity.server_id,
        name=directory.identity.name or server_name(settings),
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
