"""Runs the jobs of the table `restores`.

    request ──► history_reader chooses a source ──► a worker reads the rows ──► row_receiver ──► writing

The first source that has all the data is used. Nothing is written until the whole request has been validated, and the
rows from a source that fails midway are dropped before the next is tried. `reuse` names the tables whose rows are
still stored, and need not be read at all. If only a few rows of live tables have changed, or `where` selects some,
`in_place` writes just those.
"""

import logging
import secrets
from collections.abc import Callable, Sequence, Set
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import UNSET, structs

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.restore_plan import MAX_REPLANS
from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.entry_staging import StagedTable
from rewinddb.backup.service.history_reader import BEYOND_HISTORY, HistoryReader, NamedSource
from rewinddb.backup.vaults.format.access import parse_access
from rewinddb.backup.vaults.format.plan import LATEST
from rewinddb.backup.vaults.planning.proved_states import require_proved
from rewinddb.history.queries.diff import DiffPage, TableReport
from rewinddb.history.queries.restore_jobs import (
    DiffTargets,
    EntriesStaged,
    PastDocument,
    ReadTables,
    RowsCounted,
    SimilarFound,
    TablesFound,
    TablesRead,
)
from rewinddb.history.restore import index_builds
from rewinddb.history.restore.in_place import InPlace
from rewinddb.history.restore.leftovers import CLEANUP_QUERY
from rewinddb.history.restore.request import (
    RestoreJob,
    TablePreview,
    TableToRestore,
    describe_missing_keys,
    find_table,
    restore_origin,
    validate_tables,
)
from rewinddb.history.restore.reuse import (
    MustCopy,
    StoredTables,
    find_without_history,
    renaming_notices,
    stored_table_hints,
)
from rewinddb.history.restore.row_receiver import RestorePorts, RowReceiver
from rewinddb.history.restore.writing import (
    ScratchTables,
    TableRestore,
    constraint_warnings,
    put_documents,
    require_features,
)
from rewinddb.model.catalog import KeptTable
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.pacing import paced
from rewinddb.model.selection import parse_name
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.reql.context.data import RowReader
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Event, Progress
from rewinddb.server.jobs.queue import Job
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import estimate_row_bytes

log = logging.getLogger("rewinddb.backup")


READ_PERCENT: Final = 40  # percentage of the progress that reading stands for
INDEX_PERCENT: Final = 50  # and the indexes, if there are any
NOTHING_STAGED: Final = EntriesStaged([], [])


class RestoreRunner:
    def __init__(
        self, ports: RestorePorts, documents: SystemDocuments, machine: Machine, is_damaged: Callable[[], bool]
    ) -> None:
        self._is_damaged = is_damaged
        self._machine = machine
        self._ports = ports
        self._data = ports.data
        self._documents = documents
        self._tables: TableRestore | None = None  # the restore in progress
        self._scratch: ScratchTables | None = None  # its tables
        self._staged = NOTHING_STAGED  # by its worker
        self._may_rewrite = False  # whether it may write only the rows that differ

    async def restore(self, job: Job[RestoreJob]) -> RestoreJob:
        """Runs a restore and returns its final document."""
        scratch = self._ports.history.scratch_dir / f"restore-{secrets.token_hex(6)}"
        scratch.parent.mkdir(parents=True, exist_ok=True)
        copied: set[int] = set()  # the stored tables that have turned out not to be usable
        self._scratch = built = ScratchTables()
        self._may_rewrite = job.row.replace and job.row.keys is None
        try:
            while True:
                try:
                    return await self._restore(job, scratch, built, copied)
                except MustCopy as error:
                    log.info("%s The rows are copied from the history.", error.message)
                    copied |= error.table_ids
                    self._may_rewrite = False  # all tables must appear together
                finally:
                    await self._ports.in_thread(remove_tree, scratch)
        finally:
            self._scratch = None
            if built.uuid in self._data.catalog.databases_by_uuid:  # an attempt has failed before it wrote
                await self._ports.fibers.run_task(partial(built.drop, self._data, WritingQuery("", "", CLEANUP_QUERY)))

    @property
    def scratch_uuid(self) -> str | None:
        """The database in which the restore in progress builds its tables."""
        return None if self._scratch is None else self._scratch.uuid

    def staged_entries(self) -> list[StagedTable]:
        """The index entries that the restore in progress can reuse, under the IDs of its new tables."""
        if (tables := self._tables) is None:
            return []
        return [StagedTable(tables.new_id(one.table_id), one.changed_keys, one.indexes) for one in self._staged.tables]

    # -- one restore

    async def _restore(
        self, job: Job[RestoreJob], scratch: Path, built: ScratchTables, copied: Set[int], replans: int = 0
    ) -> RestoreJob:
        """Tries each source in turn until one succeeds."""
        history = self._ports.history
        warnings: list[str] = []

        async def from_source(name: str, source: HistorySource) -> _Attempt:
            job.check_cancelled()
            job.row = replace(job.row, phase=f"reading from {name}")
            stored = StoredTables.usable_by(job.row, self._machine, self._is_damaged, copied)
            if not self._may_rewrite or not (job.row.where or stored.written):
                return await self._from_source(job, scratch, source, warnings, stored, built, None)
            with closing(InPlace(self._ports, job)) as in_place:
                source = replace(source, log=await history.describe_log(in_place.present.log_index))
                return await self._from_source(job, scratch, source, warnings, stored, built, in_place)

        def warn(name: str, error: WorkerFailed) -> None:
            warnings.append(f"{name} could not be used: {error.message}")

        sources = await restore_sources(history, job.row)
        try:
            row, found, read, targets, source = await history.try_sources(sources, from_source, warn)
        except WorkerFailed as error:
            if job.cancelled or error.kind not in BEYOND_HISTORY:
                raise RewindError(job.cancelled or str(error)) from error
            catalog = self._data.catalog
            if (kept := find_without_history(job.row, catalog)) and kept.table.table_id not in copied:
                return await self._revive_without_history(job, kept, built)
            raise RewindError(" ".join([str(error), *stored_table_hints(job.row, catalog, copied)])) from error
        if row.keys is not None:
            if preview_documents(self._data, targets[0], read.documents).changed:
                _require_proved(found, targets)
            row = await self._restore_documents(job, row, targets[0], read.documents)
        if not row.dry_run:
            return row
        if row.keys is not None:
            row = replace(row, effects=[preview_documents(self._data, targets[0], read.documents)])
        elif not row.rewritten:
            try:
                row = await self._preview_tables(job, row, targets, read, source)
            except WorkerFailed:
                if not history.is_stale(source) or replans == MAX_REPLANS:
                    raise
                return await self._restore(job, scratch, built, copied, replans + 1)  # `latest` is now a later entry
        return replace(row, phase="planned", rows=0, bytes=0, lines=row.lines or found.lines)

    async def _from_source(
        self,
        job: Job[RestoreJob],
        scratch: Path,
        source: HistorySource,
        warnings: Sequence[str],
        stored: StoredTables,
        built: ScratchTables,
        in_place: InPlace | None,
    ) -> _Attempt:
        """One attempt. Tables are written as they are read; single documents and dry runs are handled afterwards."""
        row, ports = job.row, self._ports
        catalog, maybe_yield = ports.data.catalog, ports.fibers.maybe_yield
        remote = row if row.into else row.without_progress()  # the part that the proxied cluster has received
        writes_tables = not row.dry_run and row.keys is None
        present = in_place.present if in_place else None
        request = replace(
            _read_request(row, source, scratch, stored, built), present=present, disk_usage=ports.history.disk_usage
        )
        progress = _RestoreProgress(job, may_rewrite=in_place is not None)
        self._staged = NOTHING_STAGED

        def on_event(event: Event) -> None:
            if isinstance(event, EntriesStaged):
                self._staged = event
            elif isinstance(event, SimilarFound) and in_place is not None:
                in_place.similar += event.values
            progress.on_event(event)

        receiver: RowReceiver[TablesRead] = RowReceiver(
            ports, job, scratch, on_progress=progress.read, on_event=on_event, on_read=ports.compactions.resume
        )
        try:
            found = await receiver.start(request, TablesFound, is_watched=row.keys is None)
            targets = await self._ports.in_fiber(partial(validate_tables, row, found.tables, catalog, maybe_yield))
            if in_place is not None and found.rewrite is not None:
                row = await self._rewrite(in_place, row, found, warnings, targets, stored, receiver, source.now_ms)
                return _Attempt(row, found, found.rewrite.read, targets, source)
            tables, stored = None, stored.only(found.stored)
            await self._ports.in_fiber(partial(stored.check, catalog.snapshot(), targets, maybe_yield))
            if row.keys is None:
                _require_proved(found, [one for one in targets if find_table(catalog, one.name)])
            if writes_tables:
                ports.compactions.pause()
                if any(target.source.definition.indexes for target in targets):
                    progress.end_percent -= INDEX_PERCENT
                self._tables = tables = TableRestore(
                    ports.data,
                    ports.fibers,
                    targets=targets,
                    stored=stored,
                    scratch=built,
                    take=receiver.next_chunk,
                    job=job,
                    on_rows=progress.wrote,
                    query=restore_origin(row, targets),
                    check_room=self._check_room,
                )
                rows, size = await receiver.write(tables.write)
                row = replace(row, rows=rows + remote.rows, bytes=size + remote.bytes)
            row = await self._ports.in_fiber(partial(self._with_stored, row, targets, stored))
            read = await receiver.result()
            notices = constraint_warnings(catalog, paced(targets, maybe_yield), row.keys is not None, stored.stays)
            row = _with_target(row, found, read, warnings)
            own_warnings = [
                *self._staged.warnings,
                *(renaming_notices(catalog, targets, read.log_index) if row.keys is None else ()),
                *await self._ports.in_fiber(partial(list[str], notices)),
            ]
            row = _joined_report(remote, row, targets, own_warnings, found, read)
            if tables is not None:
                row = await receiver.write(partial(tables.publish, row))
            return _Attempt(row, found, read, targets, source)
        finally:
            self._tables = None
            await receiver.close()

    async def _rewrite(
        self,
        in_place: InPlace,
        row: RestoreJob,
        found: TablesFound,
        warnings: Sequence[str],
        targets: Sequence[TableToRestore],
        stored: StoredTables,
        receiver: RowReceiver[TablesRead],
        now_ms: int,
    ) -> RestoreJob:
        assert found.rewrite is not None
        _require_proved(found, targets)
        if not row.query:  # one that has written batches resumes with its row as it is
            row = replace(_with_target(row, found, found.rewrite.read, warnings), rows=0, bytes=0, effects=UNSET)
        if not row.where:
            stored = stored.only([target.source.table_id for target in targets])
            row = await self._ports.in_fiber(partial(self._with_stored, row, targets, stored))
        data, maybe_yield = self._data, self._ports.fibers.maybe_yield

        def check_whole_tables() -> None:
            stored.check(data.catalog.snapshot(), targets, maybe_yield)

        return await in_place.rewrite(row, found.rewrite, targets, receiver, check_whole_tables, now_ms)

    def _check_room(self) -> None:
        """Also ends the pause of compactions when level 0 is half full."""
        if isinstance(engine := self._machine.engine, RocksEngine):
            engine.check_bulk_write_room()

    def _with_stored(self, row: RestoreJob, targets: Sequence[TableToRestore], stored: StoredTables) -> RestoreJob:
        """Adds the tables that are not copied to a job's report. Must run in a fiber."""
        machine, rows, size, revived, unchanged = self._machine, row.rows, row.bytes, list[str](), list[str]()
        for target in paced(targets, self._ports.fibers.maybe_yield):
            if (table_id := target.source.table_id) in stored.written:
                kept, count = stored.kept.get(table_id), machine.store.stored_count(table_id)
                rows += count
                size += estimate_row_bytes(machine.engine, table_id, count) if kept is None else kept.row_bytes
                (unchanged if kept is None else revived).append(str(target.name))
        return replace(row, rows=rows, bytes=size, revived=revived or UNSET, unchanged=unchanged or UNSET)

    async def _revive_without_history(self, job: Job[RestoreJob], kept: KeptTable, built: ScratchTables) -> RestoreJob:
        """Undrops one table by its record in the catalog, as on a leader that has joined after the drop."""
        data, fibers = self._data, self._ports.fibers
        targets = validate_tables(job.row, [PastTable.of(data.catalog, kept.table)], data.catalog)
        stored = StoredTables.usable_by(job.row, self._machine, self._is_damaged, ()).only([kept.table.table_id])
        stored.check(data.catalog, targets)
        row = replace(
            await self._ports.in_fiber(partial(self._with_stored, replace(job.row, rows=0, bytes=0), targets, stored)),
            log_index=kept.log_index - 1,
            moment=format_time(kept.time_ms),
            restored=[kept.name],
            warnings=list(constraint_warnings(data.catalog, targets, are_keys=False)),
            phase=None,
        )
        if row.dry_run:
            await self._ports.in_fiber(partial(self._check_writable, targets))
            effects = [preview_replacement(data, targets[0], row.rows)]
            return replace(row, phase="planned", rows=0, bytes=0, lines=[], effects=effects)
        self._tables = tables = TableRestore(
            data,
            fibers,
            targets=targets,
            stored=stored,
            scratch=built,
            take=lambda: None,
            job=job,
            on_rows=lambda rows, size: None,
            query=restore_origin(row, targets),
        )
        try:
            await self._ports.in_fiber(tables.write)
            return await self._ports.in_fiber(partial(tables.publish, row))
        finally:
            self._tables = None

    async def _preview_tables(
        self,
        job: Job[RestoreJob],
        row: RestoreJob,
        targets: Sequence[TableToRestore],
        read: TablesRead,
        source: HistorySource,
    ) -> RestoreJob:
        data, maybe_yield = self._data, self._ports.fibers.maybe_yield
        await self._ports.in_fiber(partial(self._check_writable, targets))
        each = paced(targets, maybe_yield)
        if (counts := read.foreign_rows) is not UNSET:
            previews = (preview_replacement(data, one, counts[one.source.table_id]) for one in each)
        else:
            names, first = [str(target.source.name) for target in targets], f"index:{read.log_index}"
            request = DiffTargets(first=first, second=LATEST, names=names, page=DiffPage(limit=0))
            history, visible = self._ports.history, read.visible_rows
            if visible:  # the diff must hide the same rows
                diff = await job.wait_for(history.start(structs.replace(request, source=source)).done)
            else:
                diff = await job.wait_for(history.run(request, first, LATEST, user=None))
            reports = {report.before: report for report in reversed(diff.tables)}
            previews = (
                preview_table(data, one, reports.get(str(one.source.name)), visible.get(one.source.table_id))
                for one in each
            )
        effects = await self._ports.in_fiber(partial(list[TablePreview], previews))
        return replace(row, effects=[*(row.effects or ()), *effects])

    def _check_writable(self, targets: Sequence[TableToRestore]) -> None:
        """Raises what writing the tables would. Must run in a fiber."""
        for target in paced(targets, self._ports.fibers.maybe_yield):
            require_features(self._data, [target])
            if (replaced := find_table(self._data.catalog, target.name)) is not None:
                self._data.previewing(replaced.table_id)  # it may be read-only

    async def _restore_documents(
        self, job: Job[RestoreJob], row: RestoreJob, target: TableToRestore, documents: Sequence[PastDocument]
    ) -> RestoreJob:
        """Restores single documents. A key without one at the target makes the job incomplete."""
        rows, query = _encoded(documents), restore_origin(row, [target])
        missing = [document.key for document in documents if document.row is None]
        row = replace(row, rows=len(rows), bytes=sum(len(text) for _, text in rows), not_there=missing)
        row = replace(row, incomplete=describe_missing_keys(str(target.name), len(missing)) or UNSET)
        return await self._ports.in_fiber(lambda: put_documents(self._data, target, rows, query, job, row))

    # -- crash cleanup


async def restore_sources(history: HistoryReader, row: RestoreJob) -> list[NamedSource]:
    """Returns the sources to try for a job, best first."""
    sources = await history.sources([row.to], parse_access(row.vault) if isinstance(row.vault, dict) else row.vault)
    needs_vault = row.image is not None or row.history is not None
    return [named for named in sources if named.source.vault is not None or not needs_vault]


def _joined_report(
    remote: RestoreJob,
    row: RestoreJob,
    targets: Sequence[TableToRestore],
    warnings: Sequence[str],
    found: TablesFound,
    read: TablesRead,
) -> RestoreJob:
    """Adds the report on this server's tables to that on the tables of the proxied cluster."""
    return replace(
        row,
        restored=[*remote.restored, *(str(target.name) for target in targets)],
        warnings=[*(remote.warnings or ()), *(row.warnings or ()), *warnings],
        not_in_step=[*(remote.not_in_step or ()), *read.not_in_step] or UNSET,
        incomplete=[*(remote.incomplete or ()), *found.incomplete] or UNSET,
        phase=None,
    )


def _with_target(row: RestoreJob, found: TablesFound, read: TablesRead, warnings: Sequence[str]) -> RestoreJob:
    """Describes what the worker reads."""
    return replace(
        row,
        log_index=read.log_index,
        moment=format_time(read.time_ms) if read.time_ms else None,
        plan=found.plan,
        restored=[str(table.name) for table in found.tables],
        warnings=[*warnings, *found.warnings],
        not_in_step=read.not_in_step or UNSET,
        incomplete=found.incomplete or UNSET,
        disk_bytes=read.disk_bytes if row.dry_run else UNSET,
    )


def _require_proved(found: TablesFound, overwriting: Sequence[TableToRestore]) -> None:
    require_proved((found.unproved or {}).get(target.source.table_id) for target in overwriting)


class _Attempt(NamedTuple):
    row: RestoreJob  # final, if tables were written
    found: TablesFound
    read: TablesRead
    targets: Sequence[TableToRestore]
    source: HistorySource


class _RestoreProgress:
    """Reports a restore's progress: first the worker's reading, then the rows written."""

    def __init__(self, job: Job[RestoreJob], *, may_rewrite: bool) -> None:
        self._job = job
        self._may_rewrite = may_rewrite  # a rewrite keeps its counts in the job's row
        self._rows = 0
        self._read_percent: float = 0
        self.end_percent = 100  # once all rows are written

    def read(self, progress: Progress) -> None:
        row = self._job.row if self._may_rewrite else self._job.row.without_progress()
        self._job.progress(READ_PERCENT * (progress.percent or 0) / 100, row.rows, row.bytes)

    def on_event(self, event: Event) -> None:
        if isinstance(event, RowsCounted):
            self._rows, self._read_percent = event.rows, self._job.row.percent

    def wrote(self, rows: int, size: int) -> None:
        """Reports the total rows and bytes written."""
        share = rows / max(self._rows, rows, 1)
        self._job.progress(self._read_percent + (self.end_percent - self._read_percent) * share, rows, size)


def _encoded(documents: Sequence[PastDocument]) -> list[tuple[bytes, bytes]]:
    """Returns (key, row) of the documents that existed."""
    return [(primary_key_bytes(one.key), one.row.encode()) for one in documents if one.row is not None]


def preview_table(
    data: RowReader, target: TableToRestore, since: TableReport | None, visible: int | None = None
) -> TablePreview:
    """Counts what restoring a table would change. `since` leads from the recovery target to the present.

    `visible` is the number of restored rows, if erasures hide live ones. Those are deleted, but are not in `since`.
    """
    inserted, changed, deleted = (0, 0, 0) if since is None else (since.inserted, since.changed, since.deleted)
    name = str(target.source.name) if since is None else since.after  # of the table or its replacement
    current = find_table(data.catalog, parse_name(name)) if name else None
    replaced = find_table(data.catalog, target.name)
    rows = deleted if current is None else data.count(current.table_id) - inserted + deleted
    if visible is not None:
        inserted, rows = inserted + rows - visible, visible
    if replaced is not None and replaced is current:
        return _preview(target, rows, deleted, changed, inserted)
    return preview_replacement(data, target, rows)


def preview_replacement(data: RowReader, target: TableToRestore, rows: int) -> TablePreview:
    """Counts a restore whose rows are unrelated to those that it replaces."""
    replaced = find_table(data.catalog, target.name)
    return _preview(target, rows, rows, 0, 0 if replaced is None else data.count(replaced.table_id))


def preview_documents(data: RowReader, target: TableToRestore, documents: Sequence[PastDocument]) -> TablePreview:
    """Counts the documents that a restore would insert and change."""
    table, rows = find_table(data.catalog, target.name), _encoded(documents)
    pairs = [(None if table is None else data.get(table.table_id, key), row) for key, row in rows]
    inserted, changed = sum(now is None for now, _ in pairs), sum(now not in (None, row) for now, row in pairs)
    return _preview(target, len(rows), inserted, changed, 0)


def _preview(target: TableToRestore, rows: int, inserted: int, changed: int, deleted: int) -> TablePreview:
    table, source = str(target.name), str(target.source.name)
    return TablePreview(table=table, source=source, rows=rows, inserted=inserted, changed=changed, deleted=deleted)


def _read_request(
    row: RestoreJob, source: HistorySource, scratch: Path, stored: StoredTables, built: ScratchTables
) -> ReadTables:
    # The tables of an earlier attempt, or of the proxied cluster, must not be joined by those of a later `latest`.
    log_index = row.log_index if row.into or row.query else built.log_index if built.ids else None
    return ReadTables(
        source=source,
        to=row.to if log_index is None or row.to.startswith("image:") else f"index:{log_index}",
        skipped=row.remote_tables,
        stored=dict(stored.written),
        unknown_index=stored.machine.unknown_index,
        built=list(built.ids),
        names=[*row.databases, *row.tables],
        image=row.image,
        history=row.history,
        keys=row.keys,
        scratch=scratch if row.keys is None else None,
        is_dry_run=row.dry_run,
        min_staged_entries=index_builds.MIN_ENTRIES,
    )
