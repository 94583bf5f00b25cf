"""Runs replication on the leader, restarts it after failures, and reports its status.

The source is a document in the log, so the next leader continues.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import asdict

from rewinddb.migration.replication.comparisons import ComparisonScheduler
from rewinddb.migration.replication.configured_sources import apply_settings, configured_sources
from rewinddb.migration.replication.documents import (
    PLACEMENTS,
    REPLICATED_TABLES,
    REPLICATED_USERS,
    SOURCES,
    SourceDocument,
    SourceSettings,
    current_source,
)
from rewinddb.migration.replication.local_copy import Scan
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import is_owner
from rewinddb.migration.replication.replicated_table import ReplicatedTable, ReplicationProgress
from rewinddb.migration.replication.replicator import LAGGING, ReplicaData, Replicator
from rewinddb.migration.replication.sources_table import sources_table
from rewinddb.migration.replication.status import (
    CATCHING_UP,
    CONNECTING,
    FAILING,
    IN_SYNC,
    NOT_AT_SOURCE,
    NOT_REPLICATED,
    REPLICATING,
    UNKNOWN,
    SourceStatus,
    TableStatus,
    replication_issues,
)
from rewinddb.migration.replication.sync_states import SyncStateRecorder
from rewinddb.migration.replication.worker.messages import Delays, ReadSource, ReplicationCommand, ReplicationEvent
from rewinddb.model.backoff import Backoff
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp, ignore_logged_failure
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.supervisor import Supervisor
from rewinddb.server.monitoring.leader_issues import share_leader_issues

log = logging.getLogger("rewinddb.server")

FIRST_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 30.0
WORKER_TIMEOUT_S: Final = 30.0  # a silent worker may have missed changes
SCHEMA_RETRY_TICKS: Final = 5


@dataclass(eq=False, repr=False, kw_only=True)
class ReplicationService:
    """Replicates at most one source. Call `tick` once per second.

    Args:
        server_ids: Returns the IDs of this cluster's servers.
        configured: The sources in the settings, which are applied when this server first becomes the leader.

    Attributes:
        replaced_status: Set by the cutover service; returns the status of a source that this cluster has replaced.
        delays: Passed to each new worker.
    """

    delays = Delays()

    data: ReplicaData
    scan: Scan
    fibers: FiberPool
    launcher: WorkerLauncher
    documents: SystemDocuments
    server_ids: Callable[[], Sequence[str]]
    configured: Iterable[SourceSettings] = ()

    def __post_init__(self) -> None:
        self.replaced_status: Callable[[], SourceStatus | None] = lambda: None
        self._seconds = self.launcher.seconds
        self._configured = list(self.configured)
        self.states = SyncStateRecorder(self.documents, self._tables)
        self._comparisons = ComparisonScheduler(self.documents)
        self._progress = ReplicationProgress()
        self._supervisor: Supervisor[ReplicationEvent, ReplicationCommand] = Supervisor(
            self.launcher, Backoff(FIRST_RETRY_S, MAX_RETRY_S), on_event=self._on_event, on_failure=self._on_failure
        )
        self._replicator: Replicator | None = None  # kept for one tick after a failure, to record its tables' states
        self._active: SourceDocument | None = None  # the source that is being replicated or retried
        self._ticks = 0

    @property
    def replicator(self) -> Replicator | None:
        """The current replicator, if it is connected to the source."""
        return self._replicator if self._replicator is not None and self._replicator.is_connected else None

    @property
    def failure(self) -> str:
        """Why there is no `replicator`."""
        return self._supervisor.failure or "There is no connection to the source yet."

    def _tables(self) -> list[ReplicatedTable]:
        return [] if self._replicator is None else list(self._replicator.tables.values())

    def tick(self) -> None:
        if not self.documents.is_leader():
            self.stop("This server is no longer the leader.")
            return
        while self._configured:
            change = partial(_configure, self._configured.pop())
            self.documents.change(change).addErrback(ignore_logged_failure)
        source = self._select_source()
        if self._supervisor.silent_s > WORKER_TIMEOUT_S:
            self._supervisor.fail(f"The replication worker was silent for {WORKER_TIMEOUT_S:.0f} seconds.")
        replicator = self._replicator
        if replicator is not None and replicator.failure is None:
            replicator.tick()
        self.states.tick()
        if source is None or replicator is None or replicator.failure is not None:
            self._replicator = None
            if source is not None and self._supervisor.is_due:
                self._start(source)
            return
        if replicator.is_connected:
            self._supervisor.mark_healthy()
        self._comparisons.tick(source, replicator)
        self._ticks += 1
        if source.replace or self._ticks % SCHEMA_RETRY_TICKS == 0:
            replicator.retry_schema(is_forced=source.replace)
        self._progress.tick(replicator.tables)

    def sources_changed(self) -> None:
        """Starts a new source or stops a deleted one at once. Other changes wait for the next tick."""
        if self.documents.is_leader() and (self._active is None or not self.documents.all(SOURCES)):
            source = self._select_source()
            if source is not None:
                self._start(source)

    def log_proofs(self) -> None:
        """Call before a planned stop, so that its gap starts now and not at the last heartbeat."""
        if self.documents.is_leader() and (table_ids := {one.table_id for one in self._tables() if one.table_id}):
            self.states.flush(table_ids).addErrback(ignore_logged_failure)

    def stop(self, reason: str = "The server was stopped.") -> None:
        """Stops replicating until the next `tick`."""
        replicator, self._replicator = self._replicator, None
        if replicator is not None:
            replicator.end(reason)
        self._supervisor.stop(reason)

    def stop_if_removed(self) -> None:
        """Call it before the former replicas accept other writes."""
        if self._replicator is not None and SOURCES.get(self.data.catalog, self._replicator.source.id) is None:
            self.stop("The source was removed.")

    def _select_source(self) -> SourceDocument | None:
        """Returns the source to replicate, after stopping the replication of any other."""
        source = current_source(self.data.catalog)
        if not self._is_active(source):
            self.log_proofs()
            self.stop("The source was changed.")
            self._supervisor.reset("The source was changed.")
            self._active = source
        return source

    def _is_active(self, source: SourceDocument | None) -> bool:
        active = self._active
        if source is None or active is None:
            return source is active
        return (source.id, source.added, source.settings) == (active.id, active.added, active.settings)

    def _start(self, source: SourceDocument) -> None:
        self._progress = ReplicationProgress()
        self._replicator = Replicator(
            source,
            data=self.data,
            scan=self.scan,
            fibers=self.fibers,
            supervisor=self._supervisor,
            seconds=self._seconds,
            now_ms=self.documents.now_ms,
            record_proofs=self.states.tick,
        )
        request = ReadSource(
            **asdict(source.settings),
            local_servers=list(self.server_ids()),
            tables={key: link.chosen for key, link in self.documents.all(REPLICATED_TABLES).items()},
            servers={one.id: one.servers for one in self.documents.all(PLACEMENTS).values()},
            databases=source.databases,
            users=list(self.documents.all(REPLICATED_USERS)),
            delays=self.delays,
        )
        self._supervisor.start(request)

    def _on_event(self, event: ReplicationEvent) -> None:
        assert self._replicator is not None
        self._replicator.on_event(event)

    def _on_failure(self, reason: str, is_new: bool) -> None:
        assert self._replicator is not None
        self._replicator.end(reason)
        if is_new:
            log.warning("replication from %s failed and will be retried: %s", self._replicator.source.url, reason)

    # -- status

    def statuses(self) -> list[SourceStatus]:
        """Returns the status of the replicated or replaced source, if there is one."""
        source = current_source(self.data.catalog)
        status = self.replaced_status() if source is None else self._status(source)
        if status is None:
            return []
        status.users_without_password = delegated_users(self.data.catalog)
        return [status]

    def _status(self, source: SourceDocument) -> SourceStatus:
        if not self.documents.is_leader():
            return SourceStatus(source=source, state=UNKNOWN)
        if not self._is_active(source):  # until the next tick
            return SourceStatus(source=source, state=CONNECTING)
        replicator, failure = self.replicator, self._supervisor.failure
        if replicator is None:
            return SourceStatus(source=source, state=FAILING if failure else CONNECTING, error=failure or None)
        tables = [self._table_status(key, table) for key, table in replicator.tables.items()]
        is_scanning = any(table.state == CATCHING_UP or table.comparing is not None for table in tables)
        return SourceStatus(
            source=source,
            state=REPLICATING,
            in_step=all(table.state == IN_SYNC for table in tables),
            remaining_s=self._progress.remaining_s(replicator.tables),
            held_back=replicator.is_throttled and is_scanning,
            users_error=replicator.users_error,
            tables=sorted(tables, key=lambda table: table.table),
        )

    def _table_status(self, key: str, table: ReplicatedTable) -> TableStatus:
        state = CATCHING_UP if table.since_ms is None else IN_SYNC
        if table.table_id is None:
            state = NOT_REPLICATED if table.exists_at_source else NOT_AT_SOURCE
        checked, feed_error = 0 if table.merge is None else table.merge.rows_checked, table.feed_error
        if feed_error not in ("", LAGGING) and table.merge is not None:
            feed_error = f"Resynchronizing after this error: {feed_error}"
        return TableStatus(
            table=table.name,
            state=state,
            since=None if table.since_ms is None else Timestamp.at(table.since_ms),
            percent=100 if state == IN_SYNC else _percent(checked, table.rows),
            rows_per_s=0 if state == IN_SYNC else self._progress.rows_per_s(key),
            remaining_s=self._progress.remaining_s({key: table}),
            changes=table.changes,
            changes_per_s=self._progress.changes_per_s(key),
            delay_ms=table.delay_ms,
            comparing=None if table.comparison is None else _percent(table.comparison.rows, table.rows),
            compared=self._comparisons.last(table),
            error=" ".join(filter(None, (feed_error, table.problem))) or None,
        )


def create_replication(context: ServerContext) -> ReplicationService:
    """Creates the service, and registers its system table and issues."""
    system = context.system_tables
    service = ReplicationService(
        data=context.replica,
        scan=context.machine.store.scan_chunk,
        fibers=context.fibers,
        launcher=context.launcher,
        documents=context.documents,
        server_ids=lambda: [server.server_id for server in system.all_servers(context.machine.catalog)],
        configured=configured_sources(context.settings.sources),
    )
    system.add(sources_table(service.statuses, context.documents.now_ms))
    context.issues.add(
        share_leader_issues(
            "following", lambda: replication_issues(service.statuses()), context.cluster, context.shared_status
        )
    )
    return service


def _configure(settings: SourceSettings, catalog: Catalog) -> Iterator[Effect]:
    current = current_source(catalog)
    source = apply_settings(current, settings)
    if is_owner(catalog):
        log.warning("not replicating %s: this cluster has replaced it", settings.url)
    elif source is None:
        log.warning("not replicating %s: another source is being replicated, and only one is supported", settings.url)
    elif source != current:
        yield SOURCES.put(catalog, source.id, source)


def _percent(done: int, rows: int) -> float:
    return round(min(100 * done / max(rows, 1), 99.9), 1)
