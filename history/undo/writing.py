"""Applies an undo to the live rows, as a query of its own that can be undone in turn.

As in any write, rows are read, merged and proposed without a fiber switch. Each log entry also holds the undo's
document, with its progress and what it reverted. So no concurrent write is lost, the undo resumes after the last
written row following a crash or failover, and a repeated undo knows what is already done.

Write hooks do not run, since they would alter the old values; `check_table_permissions` requires `config` for that.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import compress
from operator import not_
from time import thread_time
from typing import Final, NamedTuple

from msgspec import UNSET

from rewinddb.history.queries.row_histories import (
    RevertedItems,
    decode_history,
    decode_sole_run,
    encode_reverted,
    is_sole_run,
)
from rewinddb.history.queries.undo_targets import WrittenTable
from rewinddb.history.restore.writing import POLL_S, PipelinedData, ReceivedChunk
from rewinddb.history.rules.field_texts import RowComparer
from rewinddb.history.rules.sole_runs import SelectiveUndo, SoleRun
from rewinddb.history.rules.undo_rules import EVERYTHING, RowHistory, UndoResult, undo_row
from rewinddb.history.table_successors import successor_of
from rewinddb.history.undo.concurrent_writes import ConcurrentWrites
from rewinddb.history.undo.conflict_files import ConflictFile
from rewinddb.history.undo.into_table import create_into_table, get_into_table
from rewinddb.history.undo.omissions import with_omissions
from rewinddb.history.undo.request import FieldSample, UndoJob
from rewinddb.history.undo.totals import UndoTotals, conflict_sample, violation_sample
from rewinddb.history.undo.written_values import WrittenValues
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.cpu_budget import CpuBudget
from rewinddb.model.documents import replace
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.field_selection import ALL_FIELDS
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import QueryId, WritingQuery
from rewinddb.model.provenance import TABLE_RECORDS, Source
from rewinddb.model.row_conditions import Ownership, RowMatcher
from rewinddb.model.table_definition import TableDefinition, pause_effects
from rewinddb.reql.context.commit import RowBatch, TableDropped
from rewinddb.reql.context.data import WritableData
from rewinddb.reql.context.responses import Fibers
from rewinddb.reql.context.row_check import ConstraintViolation
from rewinddb.reql.context.waiting import pause
from rewinddb.server.data.commit import PreviewBatch
from rewinddb.server.data.expiry import overdue_test
from rewinddb.server.jobs.queue import Job

MAX_ROWS: Final = 500  # in one log entry
TIME_CHECK_ROWS: Final = 20  # rows between two checks of the time
SOLE_RUN_ROWS: Final = 125  # the same for rows that need no merge
TIME_SLICE_S: Final = 0.005  # the longest time slice
MAX_PREVIEW_BYTES: Final = 64 << 20  # of the unique keys that a dry run remembers, since it writes none
PREVIEW_WARNING: Final = "The undo changes so many keys of unique indexes that it may have other conflicts than these."


def current_table(catalog: Catalog, past_table: WrittenTable) -> Table | None:
    """Returns the current version of a past table; None if it is gone or now has another primary key."""
    table = successor_of(catalog, past_table.uuid)
    return table if table is not None and table.primary_key == past_table.primary_key else None


def current_tables(catalog: Catalog, past_tables: Iterable[WrittenTable]) -> list[Table]:
    found = (current_table(catalog, past_table) for past_table in past_tables)
    return list({table.table_id: table for table in found if table is not None}.values())


@dataclass(frozen=True, slots=True)
class UndoInput:
    """The input of an undo.

    Attributes:
        take: waits for the next row histories; returns None at the end.
        tables: those that the queries wrote to, by ID.
        successors: the current table ID for each of their UUIDs, as of when the log was read.
        expired: the tables whose expiry it reverts and must pause, since that would delete the rows again.
        matchers: the conditions of `where`, by the IDs of `tables`.
        now_ms: the time up to which rows are overdue.
    """

    take: Callable[[], ReceivedChunk | None]
    tables: Mapping[int, WrittenTable]
    successors: Mapping[str, int]
    later: ConcurrentWrites
    expired: Sequence[WrittenTable] = ()
    matchers: Mapping[int, RowMatcher] | None = None
    now_ms: int = 0


class UndoneTable(NamedTuple):
    """A table whose rows are reverted, and the table that receives them instead, if any."""

    live: Table
    name: str
    into: Table | None

    @property
    def written_id(self) -> int:
        return (self.into or self.live).table_id


class UndoBatch:
    """The rows of one log entry of an undo, and the undo's totals after it.

    Attributes:
        reverted: what each written row reverts.
        conflicts: by table UUID.
        done: see `UndoJob`.
    """

    def __init__(self, job: UndoJob) -> None:
        self._job = job
        self._compare = RowComparer()
        self.totals = UndoTotals(job)
        self.reverted: list[Sequence[RevertedItems]] = []
        self.conflicts: dict[str, list[FieldSample]] = {}
        self.done = job.done

    def add(
        self,
        data: WritableData,
        rows: RowBatch,
        table: UndoneTable,
        key: bytes,
        history: RowHistory,
        undone: UndoResult,
    ) -> None:
        """Puts a row into `rows`. One that a constraint refuses stays as it is, and counts as a conflict."""
        now, row = history.row, undone.row
        if table.into is not None and row is not None:
            if data.get_pending(table.into.table_id, key) is not None:
                raise RewindError(f"Another query wrote to {self._job.into} while the undo was filling it.")
            rows.put(key, None, row)
        elif table.into is None and row != now:
            try:
                rows.put(key, now, row)
            except ConstraintViolation as error:
                assert row is not None  # a deletion violates nothing
                self.add_conflict(table, violation_sample(table.name, row, error))
                row = now
            else:
                self.reverted.append(undone.reverted)
        if undone.counters:
            self.totals.counters.update(undone.counters)
        for conflict in undone.conflicts:
            self.add_conflict(table, conflict_sample(table.name, key, conflict))
        if row != now:
            self.totals.count_write(self._job.into or table.name, len(key) + len(row or b""))
            if self._job.dry_run:
                self.totals.record_preview(table.name, key, history, row)
        is_blocked = undone.is_refused or row is not undone.row or bool(undone.conflicts or undone.counters)
        self.totals.count_row(change_kind(now, row), history, is_blocked)

    def add_sole_runs(
        self,
        rows: RowBatch,
        table: UndoneTable,
        keys: list[bytes],
        runs: Iterable[SoleRun],
        selective: SelectiveUndo | None,
    ) -> int:
        """`add` for rows that need no merge. Returns their number, up to the first that is left to `add`."""
        totals, is_dry = self.totals, self._job.dry_run
        puts_rows = rows.has_checks or not is_dry
        changed = inserted = deleted = unchanged = size = 0
        for key, run in zip(keys, runs, strict=True):
            now, row, changes = run.after, run.before, None
            if selective is not None:
                if (undone := selective.undo(run)) is None:
                    break
                row, changes = undone
                if not changes:
                    unchanged += 1
                    continue
            try:
                if puts_rows:
                    rows.put(key, now, row)
            except ConstraintViolation:
                break
            if is_dry:
                totals.record_changes(table.name, key, changes or self._compare(now, row), None)
            elif changes is None:
                self.reverted.append(((run.first, run.last, (), False),))
            else:
                self.reverted.append([(run.first, run.last, path, True) for path, _, _ in changes])
            size += len(key) + len(row or b"")
            if row is None:
                deleted += 1
            elif now is None:
                inserted += 1
            else:
                changed += 1
        totals.counts.update(changed=changed, inserted=inserted, deleted=deleted, unchanged=unchanged)
        if written := changed + inserted + deleted:
            totals.count_write(table.name, size, written)
        return written + unchanged

    def add_conflict(self, table: UndoneTable, sample: FieldSample) -> None:
        self.conflicts.setdefault(table.live.uuid, []).append(sample)
        self.totals.record_conflict(sample)

    def applied_to(self, job: UndoJob) -> UndoJob:
        """Returns the undo's document once this batch is done."""
        return replace(self.totals.applied_to(job), done=self.done, attempt=1)


@dataclass(eq=False, repr=False)
class RowUndo:
    """One undo. Must run in a fiber.

    Args:
        check: raises RewindError if the undo was cancelled or its user lost a permission on a table; None is any.
        on_rows: called with the number of rows processed.
        conflicts: receives all conflicts.
    """

    data: PipelinedData
    fibers: Fibers
    _: KW_ONLY
    source: UndoInput
    job: Job[UndoJob]
    query: WritingQuery
    check: Callable[[int | None], None]
    on_rows: Callable[[int], None]
    conflicts: ConflictFile | None

    def __post_init__(self) -> None:
        self._preview: tuple[int, PreviewBatch] | None = None  # with its table ID
        is_resumed = self.job.row.done is not None  # it does not see the earlier rows
        self._unmatched_fields = set() if is_resumed else {*self.job.row.overwrite, *self.job.row.delta} - {EVERYTHING}
        self._fields = self.job.row.field_selection
        self._unmatched_selection = ALL_FIELDS if is_resumed else self._fields
        self._selective = None if self._fields.is_everything else SelectiveUndo(self._fields)
        self._written = WrittenValues(is_resumed)
        successors = self.source.successors
        self._pending = {successors[one.uuid]: b"" for one in self.source.tables.values() if one.uuid in successors}

    def run(self) -> None:
        """Runs the undo. On failure, the rows already written stay."""
        row = self.job.row
        if row.dry_run:
            self._make_into(self.data.catalog, lambda: 0)  # to fail where the real undo would
        elif row.undo is None:
            self.data.change_catalog(self._begin, self.query)
            self.job.row = replace(self.job.row, undo=str(QueryId(self.query.entry, self.query.position)))
        else:
            name = QueryId.parse(row.undo)
            self.query.began(name.entry, name.position)
        self._undo_all()
        row = with_omissions(self.job.row, self._unmatched_fields, self._unmatched_selection)
        self.job.row = replace(row, written_values=list(self._written.most_frequent()))

    def _undo_all(self) -> None:
        self._undo_in_batches(iter(self.source.take, None))

    def _undo_in_batches(self, chunks: Iterable[ReceivedChunk]) -> None:
        for chunk in chunks:
            begin = 0
            while begin < len(chunk.keys):
                try:
                    begin = self._undo_rows(chunk, begin)
                except Overloaded:
                    pause(self.fibers, POLL_S)
                self.on_rows(self.job.row.rows)
                self.fibers.maybe_yield()

    def _begin(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
        """Builds the undo's first entry, which determines its query ID."""
        self.check(None)  # it may have been cancelled while it waited for the catalog
        made = self._make_into(catalog, allocate_id)
        if self.job.row.into is not None:
            self.job.row = replace(self.job.row, into_from=next(iter(self.source.tables.values())).uuid)
        made += pause_effects(current_tables(catalog, self.source.expired))
        return [*self.job.record(self.job.row, catalog), *made], None

    def _make_into(self, catalog: Catalog, allocate_id: Callable[[], int]) -> list[Effect]:
        row = self.job.row
        if row.into is None:
            return []
        tables = {
            self.source.successors.get(past_table.uuid, past_table.uuid): past_table
            for past_table in self.source.tables.values()
        }
        past_tables, now = self.source.tables, self.data.applied_index
        read = {table_id: past_table.uuid for table_id, past_table in past_tables.items()}
        read |= {table.table_id: table.uuid for table in current_tables(catalog, past_tables.values())}
        sources = [Source.of(table_id, uuid, now, now) for table_id, uuid in read.items()]
        return create_into_table(
            catalog, allocate_id, row.into, tables.values(), row.requested_by, self.data.count, sources
        )

    def _catch_up(self) -> None:
        self.source.later.catch_up(self._pending_keys(), self.fibers.maybe_yield)

    def _pending_keys(self) -> dict[int, bytes]:
        """For each present table, the key after which its rows are still to be undone."""
        successors, done = self.source.successors, self.job.row.done
        pending = self._pending.copy()
        current = None if done is None else self.source.tables.get(done[0])
        if done and current and current_table(self.data.catalog, current) and current.uuid in successors:
            pending[successors[current.uuid]] = bytes.fromhex(done[1])
        return pending

    def _undo_rows(self, chunk: ReceivedChunk, begin: int) -> int:
        """Undoes rows from index `begin` on, and returns the index that it reached in one time slice."""
        rows = self._open(chunk)
        data, job = self.data, self.job.row
        batch = UndoBatch(job)
        table = self._table_of(chunk, batch, len(chunk.keys) - begin)
        end = len(chunk.keys) if table is None else begin
        if table is not None and rows is not None:
            end += self._add_rows(batch, rows, table, chunk, slice(begin, begin + MAX_ROWS))
        batch.done = (chunk.table_id, chunk.keys[end - 1].hex())
        if rows is not None and rows.effects and not job.dry_run:
            log_index = data.next_index()  # the job's document makes it an entry of its own
            rows.commit(job=partial(self._job_effects, batch))
            self.source.later.skip_own(log_index)
        elif rows is not None:
            rows.commit()
        self._finish(batch)
        return end

    def _add_rows(self, batch: UndoBatch, rows: RowBatch, table: UndoneTable, chunk: ReceivedChunk, part: slice) -> int:
        """Adds rows of a chunk to a batch for one time slice, without yielding. Returns their number."""
        data, job, table_id = self.data, self.job.row, table.live.table_id
        keys, encoded, budget = chunk.keys[part], chunk.rows[part], CpuBudget(TIME_SLICE_S, thread_time)
        is_sole = self._find_sole_runs(table, chunk.table_id, keys, encoded)
        read = list(compress(keys, map(not_, is_sole)))
        live = dict(zip(read, data.get_pending_many(table_id, read), strict=True))
        at = 0
        while at < len(keys) and not (at and budget.is_spent(self.fibers.run_s())):
            end = min(at + SOLE_RUN_ROWS, len(keys))
            while at < end:
                if is_sole[at] and not self._unmatched_fields and self._unmatched_selection.is_everything:
                    sole = slice(at, at + [*is_sole[at:end], False].index(False))
                    runs = map(decode_sole_run, encoded[sole])
                    at += batch.add_sole_runs(rows, table, keys[sole], runs, self._selective)
                    if at == end:
                        break
                key = keys[at]
                now = decode_sole_run(encoded[at]).after if is_sole[at] else live[key]
                history = self._history(table, key, encoded[at], now)
                if self._selects(batch, chunk.table_id, table, key, history):
                    undone = undo_row(history, job.overwrite, job.delta, self._fields)
                    if undone.row != now and self._is_overdue(table, undone.row):
                        batch.totals.count_overdue(table.name, key)
                    else:
                        batch.add(data, rows, table, key, history, undone)
                at, end = at + 1, min(end, at + TIME_CHECK_ROWS)
        return at

    def _find_sole_runs(self, table: UndoneTable, table_id: int, keys: list[bytes], encoded: list[bytes]) -> list[bool]:
        """Marks the rows that nobody else has written, up to the end of the log as `_open` has read it.

        The worker has shown that up to its last entry, for the table with this ID. `later` has all the rest.
        """
        has_overdue_rows = self.source.matchers is not None and TableDefinition.of(table.live).is_expiring
        if table.live.table_id != table_id or self.job.row.into is not None or has_overdue_rows:
            return [False] * len(keys)
        written = self.source.later.written_among(table_id, keys)
        return [is_sole_run(row) and key not in written for key, row in zip(keys, encoded, strict=True)]

    def _open(self, chunk: ReceivedChunk) -> RowBatch | None:
        """Opens a batch for the rows of a chunk, with the log read to its end. None if their table is gone."""

        def prepare() -> None:
            self._catch_up()
            self.check(chunk.table_id)

        while (table := self._table_of(chunk, UndoBatch(self.job.row), 0)) is not None:
            try:
                if not self.job.row.dry_run:
                    return self.data.writing(table.written_id, self.query, prepare)
                rows = self._preview_batch(table)
            except TableDropped:
                self.data.confirm()  # until the catalog shows what became of the table
                continue
            prepare()
            return rows
        prepare()
        return None

    def _preview_batch(self, table: UndoneTable) -> RowBatch:
        """Returns the batch of a dry run. It knows the unique keys of the earlier ones, since they were not written."""
        job, table_id = self.job.row, table.live.table_id
        if job.into is not None:
            return PreviewBatch(table_id, None)  # the new table has no constraint
        if self._preview is not None and self._preview[0] == table_id:
            if self._preview[1].memory_bytes < MAX_PREVIEW_BYTES:
                return self._preview[1]
            self.job.row = replace(job, warnings=list(dict.fromkeys([*job.warnings, PREVIEW_WARNING])))
        self._preview = table_id, self.data.previewing(table_id)
        return self._preview[1]

    def _table_of(self, chunk: ReceivedChunk, batch: UndoBatch, rows: int) -> UndoneTable | None:
        """Returns the table that a chunk belongs to now. If there is none, counts `rows` as skipped."""
        past_table = self.source.tables[chunk.table_id]
        table = current_table(self.data.catalog, past_table)
        if table is None:
            record = TABLE_RECORDS.get(self.data.catalog, str(chunk.table_id))  # it has the name for an undrop
            batch.totals.count_skipped(record.name if record and record.names else str(past_table.name), rows)
            return None
        name = self.data.catalog.name_of(table)
        if table.table_id != self.source.successors.get(past_table.uuid):
            raise RewindError(f"Table {name} was restored while the undo ran.", "Run the undo again.")
        return UndoneTable(table, name, None if self.job.row.dry_run else self._into(past_table))

    def _history(self, table: UndoneTable, key: bytes, encoded: bytes, now: bytes | None) -> RowHistory:
        """Extends the history that the worker sent up to the row `now`."""
        history = decode_history(encoded)
        if self._unmatched_fields:
            self._unmatched_fields = history.untouched(self._unmatched_fields)
        self.source.later.extend(table.live.table_id, key, history)
        history.replace(now)
        if not self._unmatched_selection.is_everything:
            self._unmatched_selection = history.unmatched(self._unmatched_selection)
        return history

    def _selects(self, batch: UndoBatch, table_id: int, table: UndoneTable, key: bytes, history: RowHistory) -> bool:
        """Whether a row is the selected customer's alone, from before the targeted writes until now."""
        if self.source.matchers is None:
            return True
        ownership = history.ownership and history.ownership | self.source.matchers[table_id].ownership(history.row)
        if ownership is Ownership.MOVED:
            batch.totals.count_moved(table.name, key)
        return ownership is Ownership.SELECTED

    def _is_overdue(self, table: UndoneTable, row: bytes | None) -> bool:
        """Whether an undo with `where`, which leaves the expiry running, would write a row in vain."""
        if row is None or self.source.matchers is None or self.job.row.into is not None:
            return False
        return overdue_test(table.live, self.source.now_ms)(row)

    def _job_effects(self, batch: UndoBatch, catalog: Catalog) -> list[Effect]:
        reverted = encode_reverted(batch.reverted) if batch.reverted else UNSET
        return self.job.record(replace(batch.applied_to(self.job.row), reverted=reverted), catalog)

    def _finish(self, batch: UndoBatch) -> None:
        """Publishes the outcome of a batch that was committed."""
        self.job.row = batch.applied_to(self.job.row)
        self._written.add(batch.totals.written)
        if self.conflicts is not None:
            for table_uuid, conflicts in batch.conflicts.items():
                self.conflicts.append(table_uuid, conflicts)

    def _into(self, past_table: WrittenTable) -> Table | None:
        row = self.job.row
        if row.into is None:
            return None
        return get_into_table(self.data.catalog, row.into, past_table.primary_key, row.requested_by)


def change_kind(now: bytes | None, new_row: bytes | None) -> str:
    if new_row == now:
        return "unchanged"
    return "inserted" if now is None else "deleted" if new_row is None else "changed"
