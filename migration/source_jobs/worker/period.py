"""Collects the input of an undo at the source: the history of each row that was written during a period.

A first pass over the replica's log finds the keys of those rows. A second collects all their versions up to the
present, and the journal records of earlier undos. Both are sorted by key on disk, so memory is bounded.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.recovery.queries.undo_targets import TouchedKeys
from rewinddb.backup.recovery.reading.key_sorter import KeySorter, RowWrite
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.backup.recovery.reading.target_scan import scan_to_target
from rewinddb.backup.vaults.format.row_filter import NO_ROWS, rows_of
from rewinddb.backup.vaults.planning.proved_states import ReachedTarget, judge_target, require_proved
from rewinddb.migration.replication.documents import SYNC_STATES, SyncState
from rewinddb.migration.source_jobs.undo_journal import JOURNAL, Attempt, RecognizedRow, Version, build_history
from rewinddb.migration.source_jobs.worker.messages import UndoAtSource, period_ms
from rewinddb.model.clock_steps import corrected_ms
from rewinddb.model.effect import decode_stored, payload_row_changes
from rewinddb.model.effect_types import PutSystem
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.errors import ToolFailed
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.undo_rules import WriteSelection

LOOKUP_KEYS: Final = 20_000  # in the base state, at a time
BASE: Final = 0  # the position of a row's version there. The journal has negated positions, and so sorts first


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
        self._sorter = KeySorter(scratch)

    def read(self) -> None:
        """Reads the log. Raises ToolFailed if the period begins or ends in a gap, or lacks single changes."""
        state, names = scan_to_target(self._source).state, {self._table_id: str(self._request.table.name)}
        for end, time_ms in (("start", self._since_ms), ("end", self._until_ms)):
            target = ReachedTarget(state.catalog, state.log_index, time_ms, is_time=True, last_written={})
            verdicts = judge_target(target, self._source.log, names).values()
            require_proved(verdicts, f"at the {end} of the period", "Choose a proved time.")
        if not self._request.is_continued and self._request.unbroken_ms > self._since_ms:
            self._check_unbroken(state.log_index + 1)
        touched = self._add_base_versions(state.log_index + 1)
        only, collection = rows_of([self._table_id], touched.exact), JOURNAL.name.encode()
        first = self._source.plan.image.log_index + 1
        for log_index, _, time_ms, payload in self._source.log.read(first, self._request.last_index, only=only):
            is_target = self._is_in_period(log_index, time_ms)
            for _, key, row in payload_row_changes(payload, (self._table_id,)):
                if touched.may_contain(key):
                    self._sorter.add((0, key, log_index, row, 0, is_target))
            if collection in payload:
                self._add_journal(log_index, time_ms, payload)

    def rows(self) -> Iterator[tuple[bytes, RecognizedRow]]:
        """Yields the rows in key order."""
        spilled, selection = SpilledBytes(self._scratch), self._request.row.write_selection
        for _, key, items in self._sorter.rows():
            if (row := _recognize(items, spilled, selection)) is not None:
                yield key, row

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

    def _is_in_period(self, log_index: int, time_ms: int) -> bool:
        return self._since_ms <= corrected_ms(self._corrections, log_index, time_ms) <= self._until_ms

    def _add_base_versions(self, first: int) -> TouchedKeys:
        """Finds the targeted rows that the job has not done yet, and adds their versions in the base state."""
        job, source, touched = self._request.row, self._source, TouchedKeys()
        selected, done = set(map(primary_key_bytes, job.keys)), b"" if job.done is None else bytes.fromhex(job.done[1])
        (folder := self._scratch / "keys").mkdir()
        targeted, only = KeySorter(folder), rows_of([self._table_id], selected or None)
        for log_index, _, time_ms, payload in source.log.read(first, self._request.last_index, only=only):
            if self._is_in_period(log_index, time_ms):
                for _, key, _ in payload_row_changes(payload, (self._table_id,)):
                    if key != HIDDEN_KEY and (not selected or key in selected):
                        self.changes += 1
                        targeted.add((0, key, log_index, None, 0, True))
            elif self.changes:
                written = (key for _, key, _ in payload_row_changes(payload, (self._table_id,)))
                self.later_changes += sum(key in selected if selected else key != HIDDEN_KEY for key in written)
        image = next((one for one in source.plan.image.tables if one.table_id == self._table_id), None)
        remaining = (key for _, key, _ in targeted.rows() if key > done)
        while keys := set(islice(remaining, LOOKUP_KEYS)):
            spilled = SpilledBytes(self._scratch)
            found = {} if image is None else source.rows.find(image, keys, spilled.put)
            for key in keys:
                touched.add(key)
                self._sorter.add((0, key, BASE, spilled.get(found[key]) if key in found else None, 0, False))
        return touched

    def _add_journal(self, log_index: int, time_ms: int, payload: bytes) -> None:
        for put in PutSystem.among(decode_stored(payload).effects):
            if (put.collection, put.key) == (JOURNAL.name, str(self._table_id)):
                entry = JOURNAL.decode(put.document)
                for row in entry.rows:
                    attempt = Attempt(log_index, entry.undo, row, self._request.unbroken_ms <= time_ms)
                    self._sorter.add((0, bytes.fromhex(row.key), -log_index, msgspec.msgpack.encode(attempt), 0, False))


def _recognize(items: Iterator[RowWrite], spilled: SpilledBytes, selection: WriteSelection) -> RecognizedRow | None:
    """Builds one row's history from its sorted items: journal records, the base version, and later versions."""
    journal: list[Attempt] = []
    while (item := next(items, None)) is not None and item[2] < BASE:
        journal.insert(0, msgspec.msgpack.decode(item[3] or b"", type=Attempt))
    if item is None or item[2] != BASE:
        return None
    versions = (Version(log_index, row, is_target) for _, _, log_index, row, _, is_target in items)
    if not journal:
        return build_history(item[3], lambda: versions, journal, selection)
    kept = [one._replace(row=one.row and spilled.put(one.row)) for one in versions]
    return build_history(
        item[3], lambda: (one._replace(row=one.row and spilled.get(one.row)) for one in kept), journal, selection
    )
