"""Runs the restores and undos of a running server, and serves the system tables that show its past."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from rewinddb.backup.service.service import BackupService
from rewinddb.history.computed_tables import Compute, late_table
from rewinddb.history.proxied_source import ProxiedSource
from rewinddb.history.restore.index_builds import RestoredIndexBuilds
from rewinddb.history.restore.leftovers import RestoreLeftovers
from rewinddb.history.restore.request import RESTORES, RestoreJob, restores_table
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
    from rewinddb.backup.recovery.restore.entry_staging import StagedTable
    from rewinddb.history.restore.restore_runner import RestoreRunner
    from rewinddb.history.restore.row_receiver import RestorePorts
    from rewinddb.history.undo.undo_runner import UndoRunner


class HistoryService:
    """Call `tick` once per second on the reactor thread."""

    def __init__(self, server: ServerContext, backups: BackupService) -> None:
        self._server = server
        self._backups = backups
        self.source: ProxiedSource | None = None
        context, documents, seconds = backups.context, server.documents, server.launcher.seconds
        self.restores = LateImport("restores", self._import_restore_runner, context.in_thread)
        self._undos = LateImport("undo", _import_undo_runner, context.in_thread)
        self._ports = LateImport("restores and undo", self._import_ports, context.in_thread)
        self._past_tables = LateImport("searching the history", self._import_past_tables, context.in_thread)
        self.leftovers = RestoreLeftovers(server.replica, server.fibers, documents.is_leader, self._scratch_uuid)
        self.restored_indexes = RestoredIndexBuilds(context, server.machine, self._staged_entries)
        self.undo_conflicts = ConflictFiles(backups.history.scratch_dir, server.launcher.call_later)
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
            late_table("vault_contents", self._past_tables),
            late_table("history", self._past_tables, is_open=True),
            late_table("differences", self._past_tables, is_open=True),
            late_table("activity", self._past_tables),
            late_table("writes", self._past_tables, is_open=True),
        ]

    def connect_source(self, source: ProxiedSource) -> None:
        self.source = source

    def tick(self) -> None:
        self.leftovers.tick()

    async def _restore(self, job: Job[RestoreJob]) -> RestoreJob:
        locally = (await self.restores.load()).restore
        if self.source is not None:
            return await self.source.restore(job, locally)
        await self._backups.history.wait_until_readable(self._server.machine.applied_index)
        return await locally(job)

    async def _undo(self, job: Job[UndoJob]) -> UndoJob:
        runner, ports = await self._undos.load(), await self._ports.load()
        return await runner(ports, self.undo_conflicts, self.source).undo(job)

    def _scratch_uuid(self) -> str | None:
        return None if self.restores.loaded is None else self.restores.loaded.scratch_uuid

    def _staged_entries(self) -> list[StagedTable]:
        return [] if self.restores.loaded is None else self.restores.loaded.staged_entries()

    # -- what is loaded on first use

    def _import_ports(self) -> RestorePorts:
        from rewinddb.history.restore.row_receiver import RestorePorts

        server, context = self._server, self._backups.context
        return RestorePorts(
            data=server.replica,
            fibers=server.fibers,
            launcher=server.launcher,
            compactions=COMPACTIONS,
            sleeper=context.sleeper,
            stall_s=context.stall_s,
            history=self._backups.history,
            in_thread=context.in_thread,
            is_compacting=lambda: is_compacting(server.machine),
        )

    def _import_restore_runner(self) -> RestoreRunner:
        from rewinddb.history.restore.restore_runner import RestoreRunner

        server, checkpoints = self._server, self._backups.history.checkpoints
        return RestoreRunner(self._import_ports(), server.documents, server.machine, lambda: checkpoints.is_frozen)

    def _import_past_tables(self) -> Mapping[str, Compute]:
        from rewinddb.history.tables import history_tables

        news = self._server.replica.destructive.news
        return history_tables(self._backups.history, self._backups.tasks, news.latest_ms)


def _import_undo_runner() -> type[UndoRunner]:
    from rewinddb.history.undo.undo_runner import UndoRunner

    return UndoRunner


def describe_restore(job: RestoreJob) -> LogEvent:
    """Describes a finished restore for `backup_log`."""
    if job.state != SUCCESSFUL:
        event, details = "restore preview failed" if job.dry_run else "restore failed", f": {job.error}"
    elif job.dry_run:
        event, details = "restore planned", ""
    else:
        event, details = "restore successful", f": {job.rows} rows in {job.seconds} s"
    fields = {name: getattr(job, name) for name in ("name", "rows", "bytes", "log_index", "seconds", "error")}
    return LogEvent(event, f"{event}: {job.name}{details}", {**fields, "restore": job.id})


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
