"""Runs a restore on a proxy, by writing the past rows into the source that applications read.

A worker (`worker/restore`) compares the past with the source and sends a plan. Once the server has checked and logged
that plan, the worker writes the rows that differ. The job succeeds when those writes have replicated back. Any selected
tables that exist only on this server are then restored in the usual way.
"""

import secrets
from collections.abc import Collection, Iterator
from functools import partial
from typing import Final

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.history.restore.request import RestoreJob, find_table, validate_tables
from rewinddb.history.restore.restore_runner import restore_sources
from rewinddb.migration.replication.documents import replicas
from rewinddb.migration.source_jobs.context import SourceContext
from rewinddb.migration.source_jobs.worker.messages import RestorePlanned, RestoreToSource, SourceAccess
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.provenance import Source, copy_effect
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import Job, Work

PHASES: Final = {"comparing": (20, 40), "writing": (40, 95)}  # their percentages; all others are reading
NOT_BACK: Final = "All rows were written, but they have not replicated back."


class SourceRestore:
    """The server's side of one restore into the source."""

    def __init__(self, context: SourceContext, job: Job[RestoreJob], access: SourceAccess) -> None:
        self._context = context
        self._documents = context.backups.documents
        self._job = job
        self._request = job.row
        self._access = access
        self._planned: RestorePlanned | None = None
        self._warnings: list[str] = []

    async def run(self, locally: Work[RestoreJob]) -> RestoreJob:
        """Returns the job's final row. `locally` restores the tables that are not the source's."""
        context, job, history = self._context, self._job, self._context.backups.history
        began_index = context.applied_index()
        try:
            row = await history.try_sources(await restore_sources(history, job.row), self._from_source, self._warn)
            if row is not None and not row.dry_run:
                job.row = replace(row, phase="replicating back", percent=PHASES["writing"][1])
                await context.prover.require(row.restored, job.check_cancelled, NOT_BACK)
                context.check_writable()
                self._warn_of_unreplicated(row.restored)
        finally:  # an erasure must also find the rows that a failed job has copied
            if self._planned is not None and not job.row.dry_run and self._documents.is_leader():
                await self._documents.change(partial(self._provenance_effects, self._planned, began_index))
        if row is None or self._planned is None:
            return await locally(job)
        warnings = [*self._warnings, *(row.warnings or ())]
        job.row = replace(row, phase="planned" if row.dry_run else None, warnings=warnings)
        return await locally(job) if self._planned.local else job.row

    async def _from_source(self, name: str, source: HistorySource) -> RestoreJob | None:
        """Runs the worker on the local history or on one vault. Returns None if no table is replicated."""
        catalog, backups = self._documents.catalog(), self._context.backups
        scratch = backups.history.scratch_dir / f"restore-{secrets.token_hex(6)}"
        self._job.row = replace(self._request, phase=f"reading from {name}")
        request = RestoreToSource(
            source=replace(source, scratch=scratch),
            row=self._request,
            access=self._access,
            replicas=frozenset(key for one in replicas(catalog).values() for key in (one.uuid, catalog.name_of(one))),
        )
        try:
            return await self._context.run_worker(self._job, request, self._approve, self._on_progress)
        except WorkerFailed as error:
            if self._planned is None:
                raise
            raise RewindError(error.message, error.hint) from error  # no other source is tried after a write
        finally:
            self._set_loading(())
            await backups.context.in_thread(remove_tree, scratch)

    async def _approve(self, planned: RestorePlanned) -> None:
        """Checks and logs the worker's plan before it writes anything. Raises RewindError."""
        self._context.check_writable()
        tables = [*planned.local, *(one.source for one in planned.remote)]
        validate_tables(planned.row, tables, self._documents.catalog())
        self._job.row = replace(planned.row, phase="preparing the tables", percent=PHASES["writing"][0])
        await self._documents.change(partial(self._job.record, planned.row))
        self._planned = planned
        self._set_loading(() if planned.row.dry_run else planned.created)

    def _set_loading(self, names: Collection[str]) -> None:
        if (replicator := self._context.replication.replicator) is not None and (names or replicator.loading):
            replicator.set_loading(names)

    def _on_progress(self, progress: Progress) -> None:
        (begin, end), row = PHASES.get(progress.what, (0, PHASES["comparing"][0])), self._job.row
        percent = round(begin + (end - begin) * min(progress.percent or 0, 100) / 100, 1)
        self._job.row = replace(row, phase=progress.what if begin else row.phase, percent=max(percent, row.percent))

    def _warn(self, name: str, error: WorkerFailed) -> None:
        self._warnings.append(f"{name} could not be used: {error.message}")

    def _warn_of_unreplicated(self, names: list[str]) -> None:
        catalog = self._documents.catalog()
        for name in sorted(set(names).difference(map(catalog.name_of, replicas(catalog).values()))):
            self._warnings.append(f"This server does not replicate {name}, so it is neither backed up nor erased.")

    def _provenance_effects(self, planned: RestorePlanned, began_index: int, catalog: Catalog) -> Iterator[Effect]:
        """Yields the effects that record where the restored rows came from, so that an erasure finds the copies."""
        row = planned.row
        keys = None if row.keys is None else list(map(primary_key_bytes, row.keys))
        for target in planned.remote:
            table, past = find_table(catalog, target.name), target.source
            if table is not None and (table.table_id, table.uuid) != (past.table_id, past.uuid):
                source = Source.of(past.table_id, past.uuid, row.log_index or 0, began_index, keys)
                yield copy_effect(catalog, table, [source])
