"""Applies an undo to the live rows, as a query of its own that can be undone in turn.

As in any write, rows are read, merged and proposed without a fiber switch. Each log entry also holds the undo's
document, with its progress and what it reverted. So no concurrent write is lost, the undo resumes after the last
written row following a crash or failover, and a repeated undo knows what is already done.

Write hooks do not run, since they would alter the old values; `check_table_permissions` requires `config` for that.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from msgspec import UNSET

from rewinddb.backup.recovery.row_histories import decode_history, encode_reverted
from rewinddb.backup.recovery.undo_targets import WrittenTable
from rewinddb.backup.service.restore.writing import POLL_S, ReceivedChunk
from rewinddb.backup.service.table_successors import name_of, successor_of
from rewinddb.backup.service.undo.concurrent_writes import ConcurrentWrites
from rewinddb.backup.service.undo.conflict_files import ConflictFile
from rewinddb.backup.service.undo.into_table import create_into_table, get_into_table
from rewinddb.backup.service.undo.request import UNDOS, FieldSample, UndoJob
from rewinddb.backup.service.undo.totals import UndoTotals, conflict_sample
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, Effect
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.origin import QueryId, WritingQuery
from rewinddb.model.undo_rules import Reverted, undo_row
from rewinddb.reql.env import Data
from rewinddb.reql.responses import Fibers, WaitTimeout
from rewinddb.server.jobs.documents import replace
from rewinddb.server.jobs.queue import Job

MAX_ROWS: Final = 500  # in one log entry
TIME_CHECK_ROWS: Final = 20  # rows between two checks of the time
TIME_SLICE_S: Final = 0.005  # the longest time slice


def current_table(catalog: Catalog, past_table: WrittenTable) -> Table | None:
    """Returns the current version of a past table; None if it is gone or now has another primary key."""
    table = successor_of(catalog, past_table.uuid)
    return table if table is not None and table.primary_key == past_table.primary_key else None


@dataclass(frozen=True, slots=True)
class UndoInput:
    """The input of an undo.

    Attributes:
        take: waits for the next row histories; returns None at the end.
        tables: those that the queries wrote to, by ID.
        successors: the current table ID for each of their UUIDs, as of when the log was read.
    """

    take: Callable[[], ReceivedChunk | None]
    tables: Mapping[int, WrittenTable]
    successors: Mapping[str, int]
    later: ConcurrentWrites


class RowUndo:
    """One undo. Must run in a fiber.

    Args:
        check: raises RewindError if the undo was cancelled or its user lost a permission.
        on_rows: called with the number of rows processed.
        conflicts: receives all conflicts.
    """

    def __init__(
        self,
        data: Data,
        fibers: Fibers,
        *,
        source: UndoInput,
        job: Job[UndoJob],
        query: WritingQuery,
        check: Callable[[], None],
        on_rows: Callable[[int], None],
        conflicts: ConflictFile | None,
    ) -> None:
        self._data = data
        self._fibers = fibers
        self._source = source
        self._job = job
        self._query = query
        self._check = check
        self._on_rows = on_rows
        self._conflicts = conflicts

    def run(self) -> None:
        """Runs the undo. On failure, the rows already written stay."""
        row = self._job.row
        if row.dry_run:
            self._make_into(self._data.catalog, lambda: 0)  # to fail where the real undo would
        elif row.undo is None:
            self._data.change_catalog(self._begin, self._query)
            self._job.row = replace(self._job.row, undo=str(QueryId(self._query.entry, self._query.position)))
        else:
            name = QueryId.parse(row.undo)
            self._query.began(name.entry, name.position)
        while (chunk := self._source.take()) is not None:
            begin = 0
            while begin < len(chunk.keys):
                try:
                    self._source.later.catch_up(self._pending_keys(), self._fibers.maybe_yield)
                    self._check()
                    begin = self._undo_rows(chunk, begin)
                except Overloaded:
                    self._pause()
                self._on_rows(self._job.row.rows)
                self._fibers.maybe_yield()

    def _begin(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
        """Builds the undo's first entry, which determines its query ID."""
        self._check()  # it may have been cancelled while it waited for the catalog
        made, opened = self._make_into(catalog, allocate_id)
        self._job.row = replace(self._job.row, opened=opened)
        return [UNDOS.put(catalog, self._job.id, self._job.row), *made], None

    def _make_into(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], list[str]]:
        row = self._job.row
        if row.into is None:
            return [], []
        tables = {
            self._source.successors.get(past_table.uuid, past_table.uuid): past_table
            for past_table in self._source.tables.values()
        }
        return create_into_table(catalog, allocate_id, row.into, tables.values(), row.requested_by, self._data.count)

    def _pending_keys(self) -> dict[int, bytes]:
        """For each present table, the key after which its rows are still to be undone."""
        successors, done = self._source.successors, self._job.row.done
        pending = {
            successors[past_table.uuid]: b""
            for past_table in self._source.tables.values()
            if past_table.uuid in successors
        }
        current = None if done is None else self._source.tables.get(done[0])
        if done and current and current_table(self._data.catalog, current) and current.uuid in successors:
            pending[successors[current.uuid]] = bytes.fromhex(done[1])
        return pending

    def _undo_rows(self, chunk: ReceivedChunk, begin: int) -> int:
        """Undoes rows from index `begin` on, and returns the index that it reached in one time slice."""
        data, row, past_table = self._data, self._job.row, self._source.tables[chunk.table_id]
        totals = UndoTotals(row)
        table = current_table(data.catalog, past_table)
        if table is None:
            totals.count_skipped(str(past_table.name), len(chunk.keys) - begin)
            self._job.row = _advanced(row, totals, chunk, len(chunk.keys))
            return len(chunk.keys)
        name = str(name_of(data.catalog, table))
        if table.table_id != self._source.successors.get(past_table.uuid):
            raise RewindError(f"Table {name} was restored while the undo ran.", "Run the undo again.")
        into = None if row.dry_run else self._into(past_table)
        effects: list[Effect] = []
        reverted: list[list[Reverted]] = []
        conflicts: list[FieldSample] = []
        new, end = 0, begin
        keys = chunk.keys[begin : begin + MAX_ROWS]
        for key, now in zip(keys, data.get_pending_many(table.table_id, keys), strict=True):
            history = decode_history(chunk.rows[end])
            self._source.later.extend(table.table_id, key, history)
            history.replace(now)
            undone = undo_row(history, row.overwrite, row.delta)
            new_row = undone.row
            conflicts += [conflict_sample(name, key, conflict) for conflict in undone.conflicts]
            if row.dry_run and new_row != now:
                totals.record_preview(name, key, now, new_row)
            if into is not None and new_row is not None:
                if data.get_pending(into.table_id, key) is not None:
                    raise RewindError(f"Another query wrote to {row.into} while the undo was filling it.")
                effects.append((PUT_ROW, into.table_id, key, new_row))
                new += 1
            elif into is None and new_row != now:
                effects.append(
                    (DELETE_ROW, table.table_id, key) if new_row is None else (PUT_ROW, table.table_id, key, new_row)
                )
                reverted.append(undone.reverted)
                new += now is None
            totals.counts[_change_kind(now, new_row)] += 1
            end += 1
            if not end % TIME_CHECK_ROWS and self._fibers.run_s() > TIME_SLICE_S:
                break
        for conflict in conflicts:
            totals.record_conflict(conflict)
        row = _advanced(row, totals, chunk, end)
        if effects and not row.dry_run:
            logged = replace(row, reverted=encode_reverted(reverted) if reverted else UNSET)
            effects.append(UNDOS.put(data.catalog, row.id, logged))
            data.commit(effects, "hard", self._query, new)
        self._job.row = _advanced(self._job.row, totals, chunk, end)  # progress may have changed during the commit
        if self._conflicts is not None:
            self._conflicts.append(table.uuid, conflicts)
        return end

    def _into(self, past_table: WrittenTable) -> Table | None:
        row = self._job.row
        if row.into is None:
            return None
        return get_into_table(self._data.catalog, row.into, past_table.primary_key, row.requested_by)

    def _pause(self) -> None:
        with suppress(WaitTimeout):
            self._fibers.wait_for(lambda done: None, POLL_S)


def _advanced(row: UndoJob, totals: UndoTotals, chunk: ReceivedChunk, end: int) -> UndoJob:
    """Returns the undo's document once all rows before index `end` are done."""
    return replace(totals.applied_to(row), done=(chunk.table_id, chunk.keys[end - 1].hex()), attempt=1)


def _change_kind(now: bytes | None, new_row: bytes | None) -> str:
    if new_row == now:
        return "unchanged"
    return "inserted" if now is None else "deleted" if new_row is None else "changed"
