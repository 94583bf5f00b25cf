"""The services that are built on the core of a server: backups, branches, erasure, migration and integrity checks."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from rewinddb.app.components.storage import Storage
from rewinddb.app.storage_files import open_storage
from rewinddb.backup.service.automatic_backups import AutomaticBackups
from rewinddb.backup.service.declared.service import DeclaredBackups
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.kept_tables import KeptTables
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.running_writers import RunningWriters
from rewinddb.backup.service.succession.service import SuccessionService
from rewinddb.backup.service.tables import backup_tables
from rewinddb.branches.diff.service import branch_diffs_table
from rewinddb.branches.erasure import BranchErasures
from rewinddb.branches.process import BranchEntryPoint
from rewinddb.branches.service import create_branch_service
from rewinddb.branches.table import branches_table
from rewinddb.history.erasure.local_purge import PurgePorts
from rewinddb.history.erasure.member import PURGES
from rewinddb.history.erasure.request import ERASURES
from rewinddb.history.erasure.service import ErasureService
from rewinddb.history.service import HistoryService
from rewinddb.history.time_travel.history_log import HistoryLog
from rewinddb.history.time_travel.inherited_log import InheritedEntries
from rewinddb.history.time_travel.service import TimeTravel
from rewinddb.migration.facade import Migration
from rewinddb.migration.replication.documents import REPLICATED_TABLES, SOURCES
from rewinddb.migration.replication.ownership import HOLDING, OWNED, OWNERSHIP, ROLLING_BACK, UNBLOCKING, is_in_state
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.succession import SUCCESSION
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.context import ServerContext
from rewinddb.server.data.expiry import RowExpiry
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.data.receipt_cleanup import ReceiptExpiry
from rewinddb.server.data.views import Views
from rewinddb.server.integrity.comparison import COMPARISONS
from rewinddb.server.integrity.condition import StorageCondition
from rewinddb.server.integrity.service import IntegrityPorts, IntegrityService
from rewinddb.server.jobs.queue import JobQueue
from rewinddb.server.readers.facade import NoReaders, Readers


class Features:
    """Creates these services, connects them to each other, and passes the server's events on to them."""

    def __init__(
        self,
        context: ServerContext,
        storage: Storage,
        *,
        cluster: ClusterService,
        condition: StorageCondition,
        readers: Readers | NoReaders,
        views: Views,
        retention: LogRetention,
        log_limit: Callable[[], int],
        end_feeds: Callable[[], None],
        on_fatal: Callable[[Exception], None],
    ) -> None:
        self._context = context
        self._readers = readers
        self._views = views
        self._retention, self._disk_usage = retention, storage.disk_space.usage
        settings, checkpoints = context.settings, storage.checkpoints

        self._create_backups(context, storage, cluster, log_limit, end_feeds)
        self._connect_history(context, storage)

        history = self.backups.history
        entry_point = BranchEntryPoint("rewinddb.app.branch_preload")
        self.branches = create_branch_service(context, checkpoints, history, entry_point)
        diffs = branch_diffs_table(self.branches, history, context)
        context.system_tables.add(branches_table(self.branches, context), diffs)
        self.erasures = ErasureService(
            context,
            self.backups,
            self.history,
            branches=BranchErasures(self.branches, self.backups.context.sleeper),
            ports=PurgePorts(checkpoints=checkpoints, retention=retention, unlink_copies=self._unlink_copies),
            close_snapshots=self._close_snapshots,
        )

        self.migration = Migration(context, self.backups, self.history)

        self._kept_tables = KeptTables(
            context,
            storage.disk_space,
            checkpoints,
            obstacles=[_purge_obstacle, _migration_obstacle],
            needs_snapshot=lambda: cluster.snapshots.missing_bytes() > 0,
        )
        self.integrity = IntegrityService(context, cluster, condition, self._integrity_ports(storage, on_fatal))
        self._expiry = RowExpiry(
            context.replica,
            context.fibers,
            storage.disk,
            context.log_time.retention_ms,
            settings.limits.expiry_rows_per_second,
        )
        context.issues.add(self._expiry.issues)

        self._receipts = ReceiptExpiry(context.replica, context.machine, context.fibers, context.log_time.retention_ms)

        retention.requirements.append(self.integrity.required_from)
        retention.needs += [self.integrity.keep_from, self.backups.keep_from, self.migration.keep_from]
        context.log_time.connect(
            context.node,
            context.machine.catalog.documents,
            context.documents.change,
            context.shared_status,
            readers.publish_time,
            self.backups.scheduler.clock_step_effects,
        )
        self._collection_listeners = self._create_collection_listeners()

    def _create_backups(
        self,
        context: ServerContext,
        storage: Storage,
        cluster: ClusterService,
        log_limit: Callable[[], int],
        end_feeds: Callable[[], None],
    ) -> None:
        """Creates the services that write to vaults, and those that restore and undo."""
        self.backups = BackupService(context, checkpoints=storage.checkpoints, log_limit=log_limit)
        self.backups.connect(context.cluster, context.shared_status)
        context.system_tables.add(*backup_tables(self.backups, context.settings.backup.enabled))
        self.history = HistoryService(context, self.backups)
        context.system_tables.add(*self.history.tables())
        context.issues.add(lambda catalog, identifier_format: self.backups.issues())
        self.departures = cluster.create_departures(self.backups.progress)
        queues: dict[str, JobQueue[Any]] = {"restore": self.history.restore_queue, "undo": self.history.undo_queue}
        writers = RunningWriters(context, self.backups, queues)
        self.succession = SuccessionService(context, self.backups, writers, end_feeds)
        self.declared_backups = DeclaredBackups(context, self.backups)
        self.automatic_backups = AutomaticBackups(context.documents, self.backups.archiver, self.backups.inventory)

    def _connect_history(self, context: ServerContext, storage: Storage) -> None:
        """Lets queries read past states, and lets resumed feeds read beyond the retained log."""
        settings, history = context.settings, self.backups.history
        self.time_travel = TimeTravel(context, history)
        recent_bytes = settings.log.segment_bytes * 9 // 8  # so that a live stream stays in it at a new segment
        self._history_log = local_log = HistoryLog(
            context.replica,
            context.fibers,
            describe=history.current_log,
            first_index=storage.checkpoints.first_index,
            recent_index=lambda: self._retention.newest(recent_bytes),
        )
        self._inherited_log = InheritedEntries(local_log, history, context.fibers, settings.log.retain_bytes)
        context.replica.retained = self._inherited_log

    def tasks(self) -> list[Callable[[], object]]:
        """Returns what must be called every second."""
        return [
            self.backups.tick,
            self.history.tick,
            self._kept_tables.tick,
            self.succession.tick,
            self.declared_backups.tick,
            self.automatic_backups.tick,
            self._context.documents.queues.tick,
            self.migration.tick,
            self.time_travel.tick,
            self._inherited_log.tick,
            self._history_log.close_scans,
            self._tick_branches,
            self.erasures.tick,
            self.integrity.tick,
            self._expiry.tick,
            self._receipts.tick,
        ]

    def _tick_branches(self) -> None:
        self.branches.tick()
        self._disk_usage.branch_bytes = self.branches.used_bytes

    def stop(self) -> None:
        self.integrity.stop()
        self._context.documents.queues.stop()
        self.migration.stop()
        self.backups.stop()

    def state_replaced(self) -> None:
        """Called after a snapshot has replaced the applied state."""
        self.integrity.files_replaced()
        for collection in self._collection_listeners | self._context.documents.queues:
            self.collection_changed(collection)

    def collection_changed(self, collection: str) -> None:
        for listener in self._collection_listeners.get(collection, ()):
            listener()
        if (queue := self._context.documents.queues.get(collection)) is not None:
            self._context.timers.callLater(0, queue.on_applied)

    def _create_collection_listeners(self) -> dict[str, list[Callable[[], object]]]:
        """Returns what to call, by collection, when one of its system documents is written or deleted.

        A snapshot may change any document, so it calls all listeners, in this order. A listener runs while the entry
        is being applied, before any query can see it. One that may write or wake queries is deferred.
        """

        def deferred(listener: Callable[[], None]) -> Callable[[], object]:
            return partial(self._context.timers.callLater, 0, listener)

        return {
            VAULTS.name: [self.integrity.vaults_changed],
            COMPARISONS.name: [self.integrity.comparison_changed],
            ERASURE_LIST.name: [self.erasures.member.list_changed],
            SUCCESSION.name: [self.succession.on_document],
            REPLICATED_TABLES.name: [self.migration.protect],
            SOURCES.name: [deferred(self.migration.sources_changed)],
            OWNERSHIP.name: [self.migration.protect, deferred(self.migration.ownership_changed)],
        }

    def _integrity_ports(self, storage: Storage, on_fatal: Callable[[Exception], None]) -> IntegrityPorts:
        def vaults() -> Iterable[VaultDocument]:
            return self._context.documents.all(VAULTS).values()

        return IntegrityPorts(
            checkpoints=storage.checkpoints,
            vaults=lambda: [vault.access.as_plain() for vault in vaults()],
            archived_index=lambda: min((vault.noted_index for vault in vaults()), default=None),
            open_rows=lambda rows: open_storage(rows, replace(storage.rocks, compacts=False)),
            close_past_states=self.time_travel.evict_all,
            stop_readers=self._readers.restart,
            on_fatal=on_fatal,
        )

    def _close_snapshots(self) -> None:
        """Closes everything that may serve rows from before an erasure."""
        self._views.close_all("an erasure, in any database, closes all views")
        self.time_travel.evict_all()
        self._inherited_log.discard()
        self._history_log.close_scans()
        self.history.undo_conflicts.forget_all()

    def _unlink_copies(self) -> None:
        self._context.feeds.streams.end_before(self._retention.discard_before)
        self.integrity.files_replaced()
        self._close_snapshots()
        self._readers.renew_checkpoints()


def _purge_obstacle(catalog: Catalog) -> str:
    """A table that is kept during a purge could hold the bytes of rows that were erased before its drop."""
    is_running = any(job.purge and not job.dry_run and job.finished is None for job in ERASURES.all(catalog).values())
    return "a purge is running" if is_running or catalog.documents(PURGES.name) else ""


def _migration_obstacle(catalog: Catalog) -> str:
    """A revival logs no rows, so it could not be replicated to RethinkDB."""
    is_migrating = catalog.documents(SOURCES.name) or is_in_state(catalog, HOLDING, OWNED, ROLLING_BACK, UNBLOCKING)
    return "a migration from RethinkDB is not finished" if is_migrating else ""
