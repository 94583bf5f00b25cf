"""Builds the indexes of large tables that are being restored in a worker, on all cores instead of the serving thread.

Indexes are not logged, so every member does this by itself, from a checkpoint of its own (`storage/sindex_bulk`). If
anything goes wrong, the indexes return to the ordinary builder, and the restore only takes longer.
"""

import logging
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.context import BackupContext
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.messages import Progress
from rewinddb.storage.machine import Machine
from rewinddb.storage.sindex_bulk import BulkIndexBuild, IndexFiles

if TYPE_CHECKING:
    from rewinddb.backup.recovery.restore.entry_staging import StagedTable
    from rewinddb.backup.recovery.restore.index_jobs import WriteIndexFiles

log = logging.getLogger("rewinddb.backup")

MIN_ENTRIES: Final = 200_000  # rows times indexes; fewer are built sooner than a checkpoint and a worker are ready
STALL_RETRY_S: Final = 0.05


class RestoredIndexBuilds:
    """The bulk builds of one server. `staged` returns the stored entries of the restore that it leads, if any."""

    def __init__(self, context: BackupContext, machine: Machine, staged: Callable[[], list[StagedTable]]) -> None:
        self._staged = staged
        self._context = context
        self._request_class = LateImport("building indexes in parallel", _import_request, context.in_thread)
        self._machine = machine
        self._examined_revision = -1

    def on_index_created(self, wake_builder: Callable[[], None]) -> None:
        """Starts a build if one is worthwhile. Call before the ordinary builder runs, which `wake_builder` restarts."""
        machine = self._machine
        if machine.catalog.revision == self._examined_revision:  # one entry creates all indexes of a restore
            return
        self._examined_revision = machine.catalog.revision
        rows_by_index = {
            index.index_id: machine.store.count(table.table_id)
            for database in scratch_databases(machine.catalog)
            for table in database.tables.values()
            for index in table.indexes.values()
            if index.index_id in machine.builds.builder.waiting
        }
        if rows_by_index and sum(rows_by_index.values()) >= MIN_ENTRIES:
            index_ids = list(rows_by_index)
            ensureDeferred(self._build(BulkIndexBuild(machine, index_ids), index_ids, wake_builder))

    async def _build(self, build: BulkIndexBuild, index_ids: list[int], wake_builder: Callable[[], None]) -> None:
        context = self._context
        scratch = context.work_dir / f"indexes-{secrets.token_hex(6)}"
        try:
            new_request = await self._request_class.load()
            scratch.mkdir(parents=True)
            await self._take_checkpoint(scratch / "rows")
            staged = [table for table in self._staged() if self._machine.has_only_packed_rows(table.table_id)]
            request = new_request(index_ids=index_ids, scratch=scratch, staged=staged)
            build.supply(await self._write_files(build, request))
            await self._ingest(build)
            if build.is_complete:
                reused = sum(len(table.indexes) for table in staged)
                log.info("built %d indexes of restored tables, %d from stored entries", len(index_ids), reused)
        except (RewindError, OSError) as error:
            if not build.is_obsolete:
                log.warning("the indexes of restored tables are built on one core, after this error: %s", error)
        finally:
            build.close()
            wake_builder()
            await context.in_thread(remove_tree, scratch)

    async def _take_checkpoint(self, directory: Path) -> None:
        while True:
            try:
                await self._context.in_thread(self._machine.checkpoint, directory)
                return
            except Overloaded:
                await self._context.sleeper.sleep(STALL_RETRY_S)

    async def _write_files(self, build: BulkIndexBuild, request: WriteIndexFiles) -> IndexFiles:
        def on_progress(progress: Progress) -> None:
            if build.is_obsolete:
                worker.kill("The indexes are no longer needed from this worker.")
            else:
                build.set_progress((progress.percent or 0) / 100)

        worker = self._context.launcher.start(request, on_progress=on_progress)
        return await worker.done

    async def _ingest(self, build: BulkIndexBuild) -> None:
        while True:
            try:
                if not build.step():
                    return
                await self._context.sleeper.sleep(0)
            except Overloaded:
                await self._context.sleeper.sleep(STALL_RETRY_S)


def _import_request() -> type[WriteIndexFiles]:
    from rewinddb.backup.recovery.restore.index_jobs import WriteIndexFiles

    return WriteIndexFiles
