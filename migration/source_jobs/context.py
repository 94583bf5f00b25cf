"""Gives the jobs that write to the source its address and tables, and runs their workers."""

from collections.abc import Awaitable, Callable
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred, ensureDeferred

from rewinddb.backup.recovery.reading.history_source import HistoryRequest
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.conf.settings import Settings
from rewinddb.migration.replication.documents import SourceDocument, current_source, replicas
from rewinddb.migration.replication.ownership import is_held, is_owner
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.source_jobs.proving import Prover
from rewinddb.migration.source_jobs.worker.messages import Proceed, SourceAccess, SourceTable
from rewinddb.migration.upstream.servers import parse_servers
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import Job


class SourceContext(Struct, frozen=True, kw_only=True):
    """The parts of the server that a restore, undo or erasure at the source uses."""

    settings: Settings
    backups: BackupService
    replication: ReplicationService
    prover: Prover
    applied_index: Callable[[], int]

    @property
    def is_proxy(self) -> bool:
        """Whether applications read another cluster through this server."""
        return bool(parse_servers(self.settings.driver.upstream.servers)) and not is_owner(
            self.backups.documents.catalog()
        )

    def access(self) -> SourceAccess | None:
        """Returns how to log in to the source, or None unless this server both replicates it and is its proxy."""
        source = current_source(self.backups.documents.catalog())
        return self.access_to(source) if source is not None and self.is_proxy else None

    def access_to(self, source: SourceDocument) -> SourceAccess:
        upstream = self.settings.driver.upstream
        return SourceAccess(
            url=source.url,
            password_file=source.password_file,
            tls_ca_file=source.tls_ca_file,
            databases=source.databases,
            servers=source.servers,
            upstream=parse_servers(upstream.servers),
            upstream_ca_file=upstream.ca_file,
        )

    def source_tables(self) -> list[SourceTable]:
        catalog = self.backups.documents.catalog()
        return [
            SourceTable(id=key, table_id=one.table_id, name=table_name(catalog, one), primary_key=one.primary_key)
            for key, one in replicas(catalog).items()
        ]

    def check_writable(self) -> None:
        """Raises RewindError unless the source still owns the data."""
        if self.access() is None or is_held(self.backups.documents.catalog()):
            raise RewindError("A cutover has begun, or replication was stopped.", "Run the command again afterwards.")

    async def run_worker[EventT, T](
        self,
        job: Job[Any],
        request: HistoryRequest[T, EventT, Proceed],
        approve: Callable[[EventT], Awaitable[None]],
        on_progress: Callable[[Progress], None],
    ) -> T:
        """Runs a worker that needs the server's approval for each step, and returns its result.

        The worker sends an event and waits until `approve` has returned. If that raises, the worker is killed.
        """
        approval: Deferred[None] | None = None
        refusals: list[Exception] = []

        async def answer(event: EventT) -> None:
            try:
                await approve(event)
            except Exception as error:
                refusals.append(error)
                worker.kill("It may not continue.")
            else:
                worker.send(Proceed())

        def on_event(event: EventT) -> None:
            nonlocal approval
            approval = ensureDeferred(answer(event))

        job.check_cancelled()
        worker = self.backups.history.start(request, on_event, on_progress)
        job.on_cancel = worker.kill
        try:
            return await worker.done
        finally:
            job.on_cancel = None
            if approval is not None:
                await approval
            if refusals:
                raise refusals[0]
