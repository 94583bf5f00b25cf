"""Collects the input of an undo at the source: the history of each row that was written during a period.

A first pass over the replica's log finds the keys of those rows. A second collects all their versions up to the
present, and the journal records of earlier undos.
"""

from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path

import msgspec

from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.recovery.reading.row_versions import RowVersions, VersionReader
from rewinddb.backup.recovery.reading.row_writes import TouchedKeys, Write, write_position
from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.backup.recovery.reading.target_scan import scan_to_target
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.row_filter import NO_ROWS, rows_of
from rewinddb.backup.vaults.planning.proved_states import ReachedTarget, judge_target, require_proved
from rewinddb.history.rules.undo_rules import WriteSelection
from rewinddb.migration.replication.documents import SYNC_STATES, SyncState
from rewinddb.migration.source_jobs.undo_journal import JOURNAL, Attempt, RecognizedRow, Version, build_history
from rewinddb.migration.source_jobs.worker.messages import UndoAtSource, period_ms
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.errors import ToolFailed
from rewinddb.model.log.clock_steps import corrected_ms
from rewinddb.model.log.effect import decode_stored, payload_row_changes
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes


class PeriodReader:
    """Reads the row histories for one undo. Call `read`, and then `rows`.

    `planned` is the plan of a restore to the time just before the period.

    Attributes:
        changes: The number of writes in the period.
        later_changes: The number of writes to the table after it.
    """

    def __init__(self, request: UndoAtSource, planned: RestorePlan, scratch: Path) -> None:
        self.changes = self.later_changes = 0
        self._request = request
        self._table_id = request.table.table_id
        self._source = planned.source
        self._corrections = planned.known.corrections
        self._scratch = scratch
        self._since_ms, self._until_ms = period_ms(request.row)
        self._selected = set(map(primary_key_bytes, request.row.keys))
        self._done = b"" if request.row.done is None else bytes.fromhex(request.row.done[1])
        self._touched = TouchedKeys()
        self._period: list[int] = []  # the bounds of its runs of entries; a clock step may divide it

    def read(self) -> None:
        """Reads the log. Raises ToolFailed if the period begins or ends in a gap, or lacks single changes."""
        state, names = scan_to_target(self._source).state, {self._table_id: str(self._request.table.name)}
        for end, time_ms in (("start", self._since_ms), ("end", self._until_ms)):
            target = ReachedTarget(state.catalog, state.log_index, time_ms, is_time=True, last_written={})
            verdicts = judge_target(target, self._source.log, names).values()
            require_proved(verdicts, f"at the {end} of the period", "Choose a proved time.")
        if not self._request.is_continued and self._request.unbroken_ms > self._since_ms:
            self._check_unbroken(state.log_index + 1)
        self._find_targets(state.log_index + 1)

    def rows(self) -> Iterator[tuple[bytes, RecognizedRow]]:
        """Yields the rows in key order."""
        span, spilled = self._source.span(self._request.last_index), SpilledBytes(self._scratch)
        for row in VersionReader(
            span,
            [self._table_id],
            span.base.log_index + 1,
            self._touched,
            is_target=lambda write: bisect_right(self._period, write.log_index) % 2 == 1,
            notes=self._journal_records,
            scratch=self._scratch,
        ):
            is_remaining = row.key > self._done and (not self._selected or row.key in self._selected)
            if is_remaining and (found := _recognize(row, spilled, self._request.row.write_selection)) is not None:
                yield row.key, found

    def _check_unbroken(self, first: int) -> None:
        """Raises ToolFailed if a new feed began within the period. What a later one finds counts as a later write."""
        inner = [one for one in self._proved_periods(first) if self._since_ms < one.since_ms <= self._until_ms]
        if (unbroken_ms := max((one.unbroken_ms for one in inner), default=0)) > self._since_ms:
            earliest = format_time(int(min(one.since_ms for one in inner if one.unbroken_ms == unbroken_ms)))
            raise ToolFailed(
                f"Nothing was written. The changefeed of {self._request.table.name} was interrupted after the start "
                "of the period and before its end, so the log does not have each change.",
                f"The nearest proved time for `since` is {earliest}. Undo the part before the gap separately, with an "
                "earlier `until`. `rewinddb restore` can return the table or single rows to a proved time.",
            )

    def _proved_periods(self, first: int) -> Iterator[SyncState]:
        """Yields the table's proved periods from entry `first` on, up to the first after the undo's period."""
        collection, since_ms = SYNC_STATES.name.encode(), 0.0
        for *_, payload in self._source.log.read(first, self._request.last_index, only=NO_ROWS):
            for put in PutSystem.among(decode_stored(payload).effects if collection in payload else ()):
                if (put.collection, put.key) == (SYNC_STATES.name, str(self._table_id)):
                    state = SYNC_STATES.decode(put.document)
                    if state.in_step and state.since_ms != since_ms:
                        since_ms = state.since_ms
                        yield state
            if since_ms > self._until_ms:
                return

    def _find_targets(self, first: int) -> None:
        """Finds the entries of the period, and the targeted rows that the job has not done yet."""
        tables, selected = [self._table_id], self._selected or None
        for entry in self._source.log.read(first, self._request.last_index, only=rows_of(tables, selected)):
            time_ms = corrected_ms(self._corrections, entry.log_index, entry.time_ms)
            is_in_period = self._since_ms <= time_ms <= self._until_ms
            for _, key, _ in payload_row_changes(entry.payload, tables):
                if key == HIDDEN_KEY or (selected and key not in selected):
                    continue
                if is_in_period != len(self._period) % 2:
                    self._period.append(entry.log_index)
                self.changes += is_in_period
                self.later_changes += not is_in_period and self.changes > 0
                if is_in_period and key > self._done:
                    self._touched.add(key)

    def _journal_records(self, entry: LogEntry) -> Iterator[Write]:
        for put in logged_documents(entry.payload, JOURNAL.name):
            if put.key == str(self._table_id):
                journal, position = JOURNAL.decode(put.document), write_position(entry.log_index, 0)
                for row in journal.rows:
                    attempt = Attempt(entry.log_index, journal.undo, row, self._request.unbroken_ms <= entry.time_ms)
                    yield Write(0, bytes.fromhex(row.key), position, self._table_id, msgspec.msgpack.encode(attempt))


def _recognize(row: RowVersions, spilled: SpilledBytes, selection: WriteSelection) -> RecognizedRow | None:
    """Builds one row's history from its versions and the journal's records."""
    journal = [msgspec.msgpack.decode(note.row or b"", type=Attempt) for note in row.notes]
    versions = (Version(write.log_index, write.row, write.is_target) for write in row.writes)
    if not journal:
        return build_history(row.before, lambda: versions, journal, selection)
    kept = [one._replace(row=one.row and spilled.put(one.row)) for one in versions]
    return build_history(
        row.before, lambda: (one._replace(row=one.row and spilled.get(one.row)) for one in kept), journal, selection
    )
