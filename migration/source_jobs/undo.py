"""Runs an undo on a proxy, by reverting at the source what was written to one table during a period.

The writes arrived through a changefeed, which names neither query nor user, so they can be selected only by time. The
server waits until the replica is complete, and then starts a worker (`worker/undo`). It logs each batch before the
worker sends it (`undo_journal`), together with the job's progress, from which an interrupted job resumes.
"""

import secrets
from functools import partial
from typing import Final

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.history.undo.conflict_files import ConflictFile
from rewinddb.history.undo.request import UNDOS, UndoJob
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.table_proofs import TIMELY_S
from rewinddb.migration.source_jobs.context import SourceContext
from rewinddb.migration.source_jobs.undo_journal import JournalEntry, journal_effects
from rewinddb.migration.source_jobs.worker.messages import SourceAccess, SourceTable, UndoAtSource, UndoStep, period_ms
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.text.formatting import format_time
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import FAILED, Job

MAX_FAILURES: Final = 3  # in a row, without progress
INCOMPLETE: Final = "The undo needs every change of the table, but the replica is incomplete."
NOT_BACK: Final = "All rows were reverted, but they have not replicated back."


class SourceUndo:
    """The server's side of one undo at the source. `conflicts` receives all its conflicts.

    Raises BadSetting unless this server replicates the table from the cluster that it proxies.
    """

    def __init__(self, context: SourceContext, job: Job[UndoJob], conflicts: ConflictFile | None) -> None:
        access, [name] = context.access(), job.row.tables
        table = next((one for one in context.source_tables() if str(one.name) == name), None)
        if access is None or table is None:
            raise BadSetting(
                "An undo requires `queries`, a `user` or an `address`.",
                f"A period alone would do only if this server replicated {name} from the cluster that it proxies.",
            )
        if job.row.done is not None and job.row.done[0] != table.table_id:
            raise RewindError(f"Table {name} was replaced while the undo ran.")
        self._access: SourceAccess = access
        self._table: SourceTable = table
        self._context = context
        self._documents = context.backups.documents
        self._job = job
        self._conflicts = conflicts
        self._has_written = job.row.done is not None

    async def run(self) -> None:
        """Runs the undo, and leaves the outcome in the job's row. A worker that fails after writing is replaced."""
        job, history, failures = self._job, self._context.backups.history, 0
        if job.row.source:
            await self._prove(INCOMPLETE)
        else:
            await self._begin()
        while True:
            done = job.row.done
            try:
                sources = await history.sources([format_time(period_ms(job.row)[0] - 1)])
                job.row = await history.try_sources(sources, self._from_source)
                break
            except WorkerFailed, _Interrupted:
                job.check_cancelled()
                failures = failures + 1 if job.row.done == done else 1
                if failures == MAX_FAILURES or not self._has_written:
                    raise
            await self._prove(INCOMPLETE)
        if not job.row.dry_run:
            await self._prove(NOT_BACK)
            self._context.check_writable()

    async def _begin(self) -> None:
        """Determines where the period ends, and logs that so that a resumed job reverts the same writes."""
        job = self._job
        (_, until_ms), requested_ms = period_ms(job.row), round(job.row.requested.epoch_time * 1000)
        job.row = replace(job.row, source=self._access.url, until=Timestamp.at(min(until_ms, requested_ms)))
        await self._documents.change(partial(job.record, job.row))
        await self._prove(INCOMPLETE)
        proved_ms = self._replica().proofs.proved_ms
        if until_ms >= requested_ms and 0 < proved_ms - requested_ms <= TIMELY_S * 1000:
            job.row = replace(job.row, until=Timestamp.at(proved_ms))  # "now" includes the writes that were in flight

    def _is_continued(self, earlier: UndoJob) -> bool:
        """Whether this job repeats an earlier one for the same table and period, which failed partway."""
        row = self._job.row
        is_same = (earlier.tables, period_ms(earlier)) == (row.tables, period_ms(row))
        return (
            is_same and earlier.state == FAILED and bool(earlier.source and earlier.taken_back) and not earlier.dry_run
        )

    def _replica(self) -> ReplicatedTable:
        replicator = self._context.replication.replicator
        return ({} if replicator is None else replicator.tables).get(self._table.id) or ReplicatedTable("")

    async def _prove(self, failure: str) -> None:
        context, job = self._context, self._job
        job.row = replace(job.row, phase="waiting for replication")
        await context.prover.require(job.row.tables, job.check_cancelled, failure)
        await context.backups.history.wait_until_readable(context.applied_index())

    async def _from_source(self, name: str, source: HistorySource) -> UndoJob:
        """Runs the worker on the local history or on one vault."""
        job, backups = self._job, self._context.backups
        assert source.log is not None
        scratch = backups.history.scratch_dir / f"undo-{secrets.token_hex(6)}"
        job.row = replace(job.row, phase="reading the rows")
        request = UndoAtSource(
            source=replace(source, scratch=scratch),
            row=job.row,
            access=self._access,
            table=self._table,
            last_index=source.log.last_index,
            unbroken_ms=self._replica().unbroken_ms or self._documents.now_ms(),
            is_continued=bool(job.row.taken_back) or any(map(self._is_continued, self._documents.all(UNDOS).values())),
        )
        try:
            return await self._context.run_worker(job, request, self._log_step, self._on_progress)
        except WorkerFailed as error:
            if job.row.phase == request.row.phase:
                raise
            raise _Interrupted(error.message, error.hint) from error
        finally:
            await backups.context.in_thread(remove_tree, scratch)

    async def _log_step(self, step: UndoStep) -> None:
        """Commits the worker's journal rows and progress, after which the worker may continue."""
        job = self._job
        job.row = replace(job.row, phase="previewing" if job.row.dry_run else "undoing")
        row = replace(step.row, phase=job.row.phase, percent=job.row.percent)

        def effects(catalog: Catalog) -> list[Effect]:
            entry = JournalEntry(undo=job.id, rows=step.journal)
            return [*job.record(row, catalog), *journal_effects(catalog, self._table.table_id, entry)]

        if step.journal:
            self._context.check_writable()
            self._has_written = True
            await self._documents.change(effects)
        job.row = row
        if self._conflicts is not None:
            self._conflicts.append(self._table.id, step.conflicts)

    def _on_progress(self, progress: Progress) -> None:
        self._job.progress(progress.percent or 0, self._job.row.rows, 0)


class _Interrupted(RewindError):
    """A worker failed after it had begun to write. No other may start before a new proof, or it would miss writes."""
