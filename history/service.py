"""Runs the restores and undos of a running server, and serves the system tables that show its past."""

from typing import TYPE_CHECKING

from rewinddb.backup.service.service import BackupService
from rewinddb.history.proxied_source import ProxiedSource
from rewinddb.history.restore.index_builds import RestoredIndexBuilds
from rewinddb.history.restore.request import RESTORES, RestoreJob, restores_table
from rewinddb.history.restore.restore_runner import RestoreRunner, describe_restore
from rewinddb.history.restore.row_receiver import RestorePorts
from rewinddb.history.tables import history_tables
from rewinddb.history.undo.conflict_files import ConflictFiles
from rewinddb.history.undo.request import UNDOS, UndoJob, undos_table
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import LogEvent
from rewinddb.server.jobs.queue import SUCCESSFUL, Job, JobQueue
from rewinddb.server.system_tables import SystemTable
from rewinddb.storage.compactions import COMPACTIONS
from rewinddb.storage.engine_activity import is_compacting

if TYPE_CHECKING:
    from rewinddb.history.undo.undo_runner import UndoRunner


class HistoryService:
    """Call `tick` once per second on the reactor thread."""

    def __init__(self, server: ServerContext, backups: BackupService) -> None:
        self._server = server
        self._backups = backups
        self.source: ProxiedSource | None = None
        context, documents, seconds = backups.context, server.documents, server.launcher.seconds
        self._ports = ports = RestorePorts(
            data=server.replica,
            fibers=server.fibers,
            launcher=server.launcher,
            compactions=COMPACTIONS,
            sleeper=context.sleeper,
            stall_s=context.stall_s,
            history=backups.history,
            in_thread=context.in_thread,
            is_compacting=lambda: is_compacting(server.machine),
        )
        self.restores = RestoreRunner(ports, documents, server.machine, lambda: backups.history.checkpoints.is_frozen)
        self.restored_indexes = RestoredIndexBuilds(context, server.machine, self.restores.staged_entries)
        self.undo_conflicts = ConflictFiles(backups.history.scratch_dir, server.launcher.call_later)
        self._undo_runner = LateImport("undo", _import_undo_runner, context.in_thread)
        self.restore_queue = JobQueue(
            RESTORES, documents, seconds=seconds, work=self._restore, describe=describe_restore
        )
        self.undo_queue = JobQueue(UNDOS, documents, seconds=seconds, work=self._undo, describe=describe_undo)

    def tables(self) -> list[SystemTable]:
        """Returns the tables of the jobs, and those that query the past."""
        return [
            restores_table(self.restore_queue),
            undos_table(self.undo_queue),
            self.undo_conflicts.table(),
            *history_tables(
                self._backups.history, self._backups.tasks, self._server.replica.destructive.news.latest_ms
            ),
        ]

    def connect_source(self, source: ProxiedSource) -> None:
        self.source = source

    def tick(self) -> None:
        self.restores.tick()

    async def _restore(self, job: Job[RestoreJob]) -> RestoreJob:
        locally = self.restores.restore
        return await (locally(job) if self.source is None else self.source.restore(job, locally))

    async def _undo(self, job: Job[UndoJob]) -> UndoJob:
        runner = await self._undo_runner.load()
        return await runner(self._ports, self.undo_conflicts, self.source).undo(job)


def _import_undo_runner() -> type[UndoRunner]:
    from rewinddb.history.undo.undo_runner import UndoRunner

    return UndoRunner


def describe_undo(job: UndoJob) -> LogEvent:
    """Describes a finished undo for `backup_log`."""
    if job.state != SUCCESSFUL:
        event, details = "undo preview failed" if job.dry_run else "undo failed", f": {job.error}"
    elif job.dry_run:
        event, details = "undo planned", ""
    else:
        counts = f"{job.changed} changed, {job.inserted} inserted, {job.deleted} deleted"
        event, details = "undo successful", f": rows {counts} in {job.seconds} s"
    names = ("name", "rows", "changed", "inserted", "deleted", "seconds", "error")
    fields = {name: getattr(job, name) for name in names}
    return LogEvent(event, f"{event}: {job.name}{details}", {**fields, "undo": job.id, "query": job.undo})
