"""Assembles the components of erasure, and registers its system table and issues."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from rewinddb.backup.service.service import BackupService
from rewinddb.history.erasure.delivery import ListDelivery
from rewinddb.history.erasure.local_purge import LocalPurge, PurgePorts
from rewinddb.history.erasure.member import Branches, MemberErasures
from rewinddb.history.erasure.purge_runner import PurgeRunner
from rewinddb.history.erasure.request import ERASURES, ErasureJob, erasures_table
from rewinddb.history.service import HistoryService
from rewinddb.model.erasure import ERASURE_LIST, Erasure
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import LogEvent
from rewinddb.server.jobs.queue import SUCCESSFUL, Job, JobQueue
from rewinddb.server.system_tables import SystemTable

if TYPE_CHECKING:
    from rewinddb.history.erasure.eraser import Eraser
    from rewinddb.history.erasure.runner import ErasureRunner


class ErasureService:
    """Call `tick` once per second. For `close_snapshots`, see `MemberErasures`."""

    def __init__(
        self,
        server: ServerContext,
        backups: BackupService,
        history: HistoryService,
        *,
        branches: Branches,
        ports: PurgePorts,
        close_snapshots: Callable[[], None],
    ) -> None:
        self._server, self._backups, self._history = server, backups, history
        self.member = MemberErasures(server, LocalPurge(server, backups, ports), branches, close_snapshots)
        self._eraser = LateImport("erasure", self._import_eraser, backups.context.in_thread)
        self._delivery = ListDelivery(backups)
        self._purges = PurgeRunner(server, backups, self.member)
        self._selections: dict[str, RepairSelection] = {}  # of the jobs that have not started, by job ID
        self._runner = LateImport("erasure", self._import_runner, backups.context.in_thread)
        queue = JobQueue(
            ERASURES, server.documents, seconds=server.launcher.seconds, work=self._run, describe=describe_erasure
        )
        listed = SystemTable(
            ERASURE_LIST.name, lambda env, _: env.rows.catalog.documents(ERASURE_LIST.name).values(), admin_only=True
        )
        server.system_tables.add(erasures_table(queue, self._selections), listed)
        backups.issue_sources.append(self._delivery.issues)

    def tick(self) -> None:
        self.member.tick()
        self._delivery.tick()
        self._purges.tick()
        self._forget_selections()

    async def inherit(self, erasures: Sequence[Erasure]) -> None:
        """Applies the erasures of a branch's server to the branch, and to its own branches. Raises RewindError."""
        if erasures:
            eraser = await self._eraser.load()
            await eraser.inherit(erasures)
        await self.member.erase_in_branches()

    async def _run(self, job: Job[ErasureJob]) -> ErasureJob:
        runner = await self._runner.load()
        return await runner.run(job)

    def _import_eraser(self) -> Eraser:
        from rewinddb.history.erasure.eraser import Eraser

        return Eraser(self._server, self._backups, self._history)

    def _import_runner(self) -> ErasureRunner:
        from rewinddb.history.erasure.runner import ErasureRunner

        return ErasureRunner(
            self._server,
            self._backups,
            self._history,
            eraser=self._import_eraser(),
            member=self.member,
            delivery=self._delivery,
            purges=self._purges,
            selections=self._selections,
        )

    def _forget_selections(self) -> None:
        """Drops the selections of jobs that were cancelled before they started, or that another leader has ended."""
        jobs = self._server.documents.all(ERASURES) if self._selections else {}
        if not self._server.replica.catalog_lock.is_locked:  # otherwise a job may be on its way into the catalog
            for job_id in [job_id for job_id in self._selections if job_id not in jobs or jobs[job_id].finished]:
                del self._selections[job_id]


def describe_erasure(job: ErasureJob) -> LogEvent:
    """Describes a finished erasure for `backup_log`."""
    failure = "preview failed" if job.dry_run else "failed"
    outcome = failure if job.state != SUCCESSFUL else "planned" if job.dry_run else "successful"
    reason = "" if job.error is None else f": {job.error}"
    fields = {name: getattr(job, name) for name in ("name", "rows", "log_index", "purge", "seconds", "error")}
    message = f"erasure {outcome}: {job.subject}, by {job.requested_by}{reason}"
    return LogEvent(f"erasure {outcome}", message, {**fields, "erasure": job.id})
