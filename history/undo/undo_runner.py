"""Runs the jobs of the table `undos`.

    request ──► a worker reads the rows' histories (row_histories) ──► writing merges and writes the rows

An undo can be interrupted anywhere. It then reads the log again, within the entries and tables that it stored with its
first write (`selected`), and resumes after the last row that was written.
"""

import logging
import secrets
import sys
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from msgspec import UNSET
from twisted.internet.defer import CancelledError

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.history_reader import POLL_S, NamedSource
from rewinddb.history.proxied_source import ProxiedSource
from rewinddb.history.queries.row_histories import ReadRowHistories
from rewinddb.history.queries.undo_targets import TargetsFound, UndoFilter
from rewinddb.history.recent_writes import LogReleased
from rewinddb.history.restore.request import find_table
from rewinddb.history.restore.row_receiver import RestorePorts, RowReceiver
from rewinddb.history.restore.writing import PipelinedData
from rewinddb.history.table_successors import successors, uuids_named, viewer_of
from rewinddb.history.undo.atomic import AtomicUndo, PreferablyAtomicUndo
from rewinddb.history.undo.concurrent_writes import ConcurrentWrites
from rewinddb.history.undo.conflict_files import ConflictFile, ConflictFiles
from rewinddb.history.undo.equivalent_restore import cheaper_undo_advice, equivalent_restore
from rewinddb.history.undo.findings import expired_tables, with_findings
from rewinddb.history.undo.request import UndoJob, check_table_permissions, undo_text
from rewinddb.history.undo.writing import RowUndo, UndoInput, current_table, current_tables
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting, NoScratchSpace, ReqlOpFailedError
from rewinddb.model.features import ATOMIC_QUERIES
from rewinddb.model.log.origin import EXPIRY_USER, QueryId, WritingQuery
from rewinddb.model.row_conditions import parse_conditions
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.text.formatting import format_time
from rewinddb.model.users import USERS
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.reql.context.historical_permissions import HistoricalTable, describe_unreadable_past, first_readable_index
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import Job

log = logging.getLogger("rewinddb.backup")

READ_PERCENT: Final = 40  # the percentage of an undo that reading the log stands for
PHASES: Final = {
    "log": "finding the queries",
    "selected": "selecting the rows",
    "narrowed": "finding their queries",
    "similar": "finding similar writes",
    "others": "finding later writes",
    "rows": "reading the rows",
}
"""The worker's phases and their descriptions, in order."""

MAX_VAULT_SEARCH_S: Final = 30  # for which a repair may wait for a vault that it does not need
MAX_READS: Final = 3  # attempts without progress while the log is released faster than it is read
SMALL_UNDO_ROWS: Final = 1000  # up to this size, an undo is atomic if it has to observe unique indexes
MANY_TABLES: Final = 50  # with more, it is atomic too: each batch has one table, and a document that lists them all
PROXIED_WARNING: Final = (
    "Writes to the proxied cluster have no user or address, and are left alone. To undo those, give only a table and "
    "a period."
)


class UndoRunner:
    def __init__(self, ports: RestorePorts, conflicts: ConflictFiles, replicated: ProxiedSource | None) -> None:
        self.replicated = replicated
        self._ports = ports
        self._history = ports.history
        self.conflicts = conflicts

    async def undo(self, job: Job[UndoJob]) -> UndoJob:
        """Runs an undo and returns its final document."""
        job.row = replace(job.row, reverted=UNSET)
        if job.row.where and self.replicated is not None and self.replicated.proxied_tables():
            raise BadSetting("`where` is not available on a proxy of another cluster.", "Select the rows by `keys`.")
        self.conflicts.forget(job.id)
        # A resumed undo does not see the rows before `done` again, so its list of conflicts would be incomplete.
        is_exported = job.row.keep_conflicts and job.row.done is None
        conflicts = self.conflicts.create(job.row.requested_by) if is_exported else None
        try:
            if job.row.is_of_period:
                assert self.replicated is not None
                await self.replicated.undo(job, conflicts)
            else:
                await self._run(job, conflicts)
                if not job.row.queries and self.replicated is not None and self.replicated.proxied_tables():
                    job.row = replace(job.row, warnings=[*job.row.warnings, PROXIED_WARNING])
        except BaseException:
            if conflicts is not None:
                self.conflicts.discard(conflicts)
            raise
        if conflicts is not None:
            self.conflicts.keep(job.id, conflicts)
        return replace(job.row, phase=None, selected=UNSET)

    async def _run(self, job: Job[UndoJob], conflicts: ConflictFile | None) -> None:
        scratch = self._history.scratch_dir / f"undo-{secrets.token_hex(6)}"

        async def from_source(name: str, source: HistorySource) -> None:
            job.check_cancelled()
            try:
                await self._from_source(job, scratch, source, conflicts)
            finally:
                await self._ports.in_thread(remove_tree, scratch)

        reads = 0
        while True:
            done = job.row.done
            try:
                return await self._history.try_sources(await self._sources(job), from_source)
            except LogReleased:
                reads = reads + 1 if job.row.done == done else 0
                if reads == MAX_READS:
                    raise

    async def _sources(self, job: Job[UndoJob]) -> list[NamedSource]:
        """Returns sources that include every applied entry, so that no earlier undo is taken for an ordinary write."""
        applied = self._ports.data.applied_index
        while True:
            sources = await self._history.sources([_history_start(job.row)])
            log = sources[0].source.log
            if log is not None and log.last_index >= applied:
                return sources
            job.check_cancelled()
            await self._ports.sleeper.sleep(POLL_S)

    async def _from_source(
        self, job: Job[UndoJob], scratch: Path, source: HistorySource, conflicts: ConflictFile | None
    ) -> None:
        """Makes one attempt: a worker finds the writes in one source, and their rows are reverted as they arrive."""
        ports, row = self._ports, job.row

        def on_progress(progress: Progress) -> None:
            phases_done = list(PHASES).index(progress.what) + (progress.percent or 0) / 100
            percent = round(READ_PERCENT * phases_done / len(PHASES), 1)
            job.row = replace(job.row, phase=PHASES[progress.what], percent=percent)

        receiver: RowReceiver[None] = RowReceiver(ports, job, scratch, on_progress=on_progress)
        request = _worker_request(row, ports.data.catalog, source, scratch, ports.data.transactions.limits.rows)
        restore = None
        try:
            found = await receiver.start(request, TargetsFound)

            def check(table_id: int | None = None) -> None:
                """Permissions may be revoked, and the undo be cancelled, while it runs. None is all tables."""
                job.check_cancelled()
                catalog = ports.data.catalog
                for written in found.searched.values() if table_id is None else [found.tables[table_id]]:
                    if (table := current_table(catalog, written)) is not None:
                        check_table_permissions(catalog, row.requested_by, table, str(written.name), row.into is None)
                    past = HistoricalTable(written.database_uuid, written.name.database, written.uuid, None)
                    if written.first_index < first_readable_index(catalog, row.requested_by, past):
                        raise BadSetting(describe_unreadable_past(row.requested_by, str(written.name)))

            def on_rows(rows: int) -> None:
                job.row = replace(job.row, phase="previewing" if row.dry_run else "undoing")
                job.progress(READ_PERCENT + (100 - READ_PERCENT) * min(rows / found.changes, 1), rows, job.row.bytes)

            check()
            restore = equivalent_restore(row, found, ports.data.catalog, ports.data.count)
            job.row = replace(job.row, equivalent_restore=restore if restore and row.dry_run else UNSET)
            if request.filter.resumed is None:
                _check_filter(row, found, request.successors, ports.data.catalog)
                found = await self._with_older_writes(job, found)
                job.row = with_findings(job.row, found, ports.data.catalog, self._history.describe_start())
            if found.changes:
                expired = expired_tables(row, found)
                # Applications keep writing while the worker reads:
                #
                #     bad query ──── later writes ──── found.log_index ──── more writes ──── the undo's write
                #     └──────── in the worker's histories ────────┘└───── ConcurrentWrites ─────┘
                #
                # Without the second part, the undo would overwrite a correction that was made meanwhile.
                with closing(ConcurrentWrites(ports.data, found.log_index, scratch / "later-writes")) as later:
                    take, where = receiver.next_chunk, request.filter.where
                    matchers = found.selected.matchers(where) if where and found.selected else None
                    undo = _undo_class(row, found, ports.data)(
                        ports.data,
                        ports.fibers,
                        source=UndoInput(
                            take, found.tables, request.successors, later, expired, matchers, source.now_ms
                        ),
                        job=job,
                        query=WritingQuery(row.requested_by, row.requested_from, undo_text(row, found.queries)),
                        check=check,
                        on_rows=on_rows,
                        conflicts=conflicts,
                    )
                    await receiver.write(undo.run)
                    if later.written_tables:
                        job.row = replace(job.row, equivalent_restore=UNSET)
            await receiver.result()
            if row.dry_run:
                job.row = replace(job.row, disk_bytes=receiver.foresee_room(job.row.bytes))
        except WorkerFailed as error:
            if error.kind == NoScratchSpace.__name__:
                error.hint = f"{error.hint} {cheaper_undo_advice(restore)}"
            raise
        finally:
            await receiver.close()

    async def _with_older_writes(self, job: Job[UndoJob], found: TargetsFound) -> TargetsFound:
        """Adds the similar writes that only a vault has. If that fails, the report says where the search ended."""
        if found.older is UNSET or not self._history.has_available_vault():
            return found
        job.row = replace(job.row, phase=PHASES["similar"])
        search, on_cancel = self._history.run(found.older, user=None), job.on_cancel
        self._ports.launcher.call_later(MAX_VAULT_SEARCH_S, search.cancel)
        try:
            return replace(found, before=(await job.wait_for(search)).followed_by(found.before))
        except (WorkerFailed, CancelledError) as error:
            log.warning("an undo could not search a vault for similar writes: %s", str(error) or "timed out")
            return found
        finally:
            job.on_cancel = on_cancel


def _undo_class(row: UndoJob, found: TargetsFound, data: PipelinedData) -> type[RowUndo]:
    """In batches, a row can be refused for a unique key that a later row of the same undo gives up."""
    if row.atomic:
        return AtomicUndo
    if found.has_units:
        return PreferablyAtomicUndo
    # If a query has swapped the emails of two rows, neither can be reverted first, but both can at once.
    tables = current_tables(data.catalog, found.tables.values())
    may_swap = found.changes <= SMALL_UNDO_ROWS and any(TableDefinition.of(one).unique_indexes for one in tables)
    fits = row.atomic is None and found.changes <= data.transactions.limits.rows
    if not fits or not (may_swap or len(tables) > MANY_TABLES):
        return RowUndo
    try:
        data.require_feature(ATOMIC_QUERIES)
    except ReqlOpFailedError:
        return RowUndo  # batches observe unique indexes too, and report such rows as conflicts
    return PreferablyAtomicUndo


def _check_filter(row: UndoJob, found: TargetsFound, present: Mapping[str, int], catalog: Catalog) -> None:
    """Raises BadSetting if the filter's `user`, `tables`, `keys` or `where` look mistyped or ambiguous."""
    if found.refusal:
        raise BadSetting(found.refusal)
    tables = found.searched
    written = [past_table.name for past_table in tables.values()]
    for name in map(parse_name, row.tables):
        if not uuids_named(catalog, [name]) and not any(name in (one, TableName(one.database)) for one in written):
            raise BadSetting(f"There is no table or database {name} that the queries could have written to.")
        if name.table is not None and (named := find_table(catalog, name)) is not None:
            namesakes = [current_table(catalog, one) for one in tables.values() if one.name == name]
            is_written = any(current_table(catalog, one) is named for one in tables.values())
            if not is_written and (renamed := sorted({catalog.name_of(one) for one in namesakes if one})):
                raise BadSetting(
                    f"The queries wrote to the table that is now {', '.join(renamed)}. {name} is another table.",
                    f"Name {renamed[0]} to revert the writes there.",
                )
    if not (found.queries or tables or found.unknown_origin) and row.user not in (
        None,
        EXPIRY_USER,
        *USERS.all(catalog),
    ):
        raise BadSetting(f"There is no user {row.user}, and the log of that period does not mention one.")
    if row.tags and not (row.queries or tables or found.leftovers):
        raise BadSetting(
            "No write of that period has these tags and matches the rest of the selection.",
            "`rewinddb writes` with the same --tag searches the whole history.",
        )
    if row.narrows_queries and not tables:
        raise BadSetting(
            "None of the queries' writes match the given period, address, tags, tables and keys.",
            "`rewinddb writes --each` lists the time and the address of each query.",
        )
    if row.queries and not tables:
        raise BadSetting(
            "The queries wrote to none of the given tables and keys.",
            "`rewinddb writes DB.TABLE --key KEY` lists those that did. The keys 5 and '\"5\"' differ.",
        )
    # `--key 7` must not revert both user 7 and order 7. A table and its restored replacement count as one.
    if row.keys and len({present.get(past_table.uuid, past_table.uuid) for past_table in tables.values()}) > 1:
        names = ", ".join(sorted(set(map(str, written))))
        raise BadSetting(f"The queries wrote to these keys in several tables: {names}.", "Name one with `table`.")


def _history_start(row: UndoJob) -> str:
    """Returns the recovery target from which the history must be known."""
    if row.queries:
        return f"index:{min(QueryId.parse(name).entry for name in row.queries)}"
    return format_time(_ms(row.since))


def _worker_request(
    row: UndoJob, catalog: Catalog, source: HistorySource, scratch: Path, atomic_rows: int
) -> ReadRowHistories:
    tables = list(map(parse_name, row.tables))
    undo_filter = UndoFilter(
        names=tuple(map(QueryId.parse, row.queries)),
        user=row.user,
        address=row.address,
        tags=row.tags or {},
        from_ms=_ms(row.since),
        to_ms=sys.maxsize if row.until is None else _ms(row.until),
        tables=frozenset(tables),
        table_uuids=frozenset(uuids_named(catalog, tables)),
        keys=frozenset(map(primary_key_bytes, row.keys)),
        owner=None if row.requested_by == ADMIN else row.requested_by,
        where=parse_conditions(row.where or ()),
        atomic_rows=0 if row.atomic is False else atomic_rows,
        resumed=row.selected or None,
    )
    return ReadRowHistories(
        source=source,
        filter=undo_filter,
        scratch=scratch,
        archived_index=min((vault.since_index + 1 for vault in VAULTS.all(catalog).values()), default=sys.maxsize),
        selection=row.write_selection,
        viewer=None if row.requested_by == ADMIN else viewer_of(catalog, row.requested_by),
        successors={uuid: table.table_id for uuid, table in successors(catalog).items()},
        present_names={uuid: catalog.name_of(table) for uuid, table in successors(catalog).items() if row.where},
        done=None if row.done is None or row.holds_rows else (row.done[0], bytes.fromhex(row.done[1])),
    )


def _ms(time: Timestamp | None) -> int:
    return 0 if time is None else round(time.epoch_time * 1000)
