"""The worker job that reverts a period of one table at the source, while applications keep writing to it.

For each batch, it reads the present rows, computes their undo, has the server log the writes, sends them, and has their
outcome logged. Each write is conditional: it applies only if the row is still as it was read. A row that has changed
meanwhile is computed again.

A write is never repeated blindly. If its outcome is unknown, the worker fails, and the next one learns the outcome from
the log (`undo_journal`).
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from itertools import count
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.backup.recovery.reading.restore_plan import suggesting_workarounds
from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, r
from rewinddb.history.queries.undo_reports import UndoneQuery, UnselectedWrites
from rewinddb.history.rules.undo_rules import EVERYTHING, FieldConflict, UndoResult, undo_row
from rewinddb.history.undo.omissions import with_omissions
from rewinddb.history.undo.request import FieldSample, UndoJob
from rewinddb.history.undo.totals import UndoTotals, conflict_sample
from rewinddb.history.undo.writing import change_kind
from rewinddb.history.undo.written_values import WrittenValues
from rewinddb.migration.replication.worker.address import replication_origin
from rewinddb.migration.replication.worker.outbox import stored_row
from rewinddb.migration.restore_into.conditional_writes import BATCH_BYTES, ConditionalWriter, Replacement, written_keys
from rewinddb.migration.restore_into.equal_rows import is_skipped
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.source_jobs.undo_journal import (
    REFUSED,
    SENT,
    WRITTEN,
    JournalRow,
    RecognizedRow,
    version_digest,
)
from rewinddb.migration.source_jobs.worker.access import check_table, open_source
from rewinddb.migration.source_jobs.worker.messages import Proceed, UndoAtSource, UndoStep, period_ms, send_for_approval
from rewinddb.migration.source_jobs.worker.period import PeriodReader
from rewinddb.model.documents import replace
from rewinddb.model.errors import ToolFailed
from rewinddb.model.field_changes import MISSING, Path, is_plain_object, is_same, subtract_delta
from rewinddb.model.field_selection import ALL_FIELDS
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.server.jobs.pipe import WorkerPipe

BATCH_ROWS: Final = 200
WHOLE_ROW_TRIES: Final = 2  # after these, a row that keeps changing is compared only in the fields to revert
MAX_TRIES: Final = 50
DOUBT_WARNING: Final = (
    "An interruption hides whether some counters were already reverted, because they have changed since. They are "
    "left alone and listed as conflicts."
)
TIME_ZONE_WARNING: Final = (
    "The source ignores a write that changes only time zones, so such rows are listed as conflicts. "
    "`rewinddb restore --key` brings them back."
)

Pipe = WorkerPipe[UndoStep, Proceed]


def undo_at_source(request: UndoAtSource, pipe: Pipe) -> UndoJob:
    (since_ms, until_ms), scratch = period_ms(request.row), request.source.make_scratch()
    assert scratch is not None
    planned = request.source.plan(format_time(since_ms - 1))
    with suggesting_workarounds(planned):
        reader = PeriodReader(request, planned, scratch)
        reader.read()
    _, address, text = replication_origin(request.access.url)[:3]
    summary = UndoneQuery("", format_time(since_ms), format_time(until_ms), "", address, text, 1, reader.changes)
    job = replace(request.row, taken_back=[summary] if reader.changes else [])
    if not job.writes_after:  # a resumed job would count its own writes
        job = replace(job, writes_after=UnselectedWrites(rows=reader.later_changes))
    with closing(DriverSession(open_source(request.access))) as session:
        undo = _SourceUndo(request, job, session, pipe)
        for batch in _batches(reader.rows()):
            undo.revert(batch)
            pipe.step("previewing" if job.dry_run else "undoing", undo.job.rows, reader.changes)
        return undo.finish()


def _batches(rows: Iterable[tuple[bytes, RecognizedRow]]) -> Iterator[dict[bytes, RecognizedRow]]:
    batch, size = {}, 0
    for key, row in rows:
        history = row.builder.history
        if history.is_affected:
            batch[key] = row
            size += len(history.row or b"") + sum(len(run.before or b"") for run in history.runs)
        if len(batch) >= BATCH_ROWS or size >= BATCH_BYTES:
            yield batch
            batch, size = {}, 0
    if batch:
        yield batch


class _SourceUndo:
    """Reverts batches of rows over one connection. `job` has the totals after the last complete batch."""

    def __init__(self, request: UndoAtSource, job: UndoJob, session: DriverSession, pipe: Pipe) -> None:
        self.job = job
        self._table = table = request.table
        self._session = session
        self._pipe = pipe
        self._remote = RemoteTable(session, table.name, table.primary_key)
        self._writer = ConditionalWriter(session, table.name, table.primary_key, check_table(session, table))
        self._positions = count(request.last_index + 1)  # of changes that the log did not have yet
        self._fields = job.field_selection
        self._unmatched_fields = set() if job.done else {*job.overwrite, *job.delta} - {EVERYTHING}
        self._unmatched_selection = ALL_FIELDS if job.done else self._fields
        self._written = WrittenValues(bool(job.done))

    def revert(self, batch: dict[bytes, RecognizedRow]) -> None:
        """Reverts a batch, and retries the rows that change meanwhile. Raises ToolFailed after MAX_TRIES."""
        results: dict[bytes, UndoResult] = {}
        pending = batch
        for tries in range(MAX_TRIES):
            results |= self._compute(pending)
            writes = [Replacement(key, row.builder.history.row, results[key].row) for key, row in pending.items()]
            writes = [one for one in writes if version_digest(one.old) != version_digest(one.new)]
            outcomes = self._write(writes, results, tries >= WHOLE_ROW_TRIES) if writes and not self.job.dry_run else []
            pending = {(key := bytes.fromhex(one.key)): batch[key] for one in outcomes if one.state == REFUSED}
            conflicts = [] if pending else self._count(batch, results)
            send_for_approval(self._pipe, UndoStep(journal=outcomes, row=self.job, conflicts=conflicts))
            if not pending:
                return
        raise ToolFailed(
            f"Rows of {self._table.name} changed again before each of {MAX_TRIES} attempts to revert them."
        )

    def finish(self) -> UndoJob:
        job = with_omissions(self.job, self._unmatched_fields, self._unmatched_selection) if self.job.rows else self.job
        return replace(job, written_values=list(self._written.most_frequent()))

    def _compute(self, rows: dict[bytes, RecognizedRow]) -> Iterator[tuple[bytes, UndoResult]]:
        """Reads the present rows from the source, and yields what the undo makes of each."""
        present = dict(stored_row(text, self._table.primary_key) for text in self._remote.rows(list(rows)))
        for key, (builder, _, _) in rows.items():
            if present.get(key) != builder.history.row:
                builder.add(present.get(key), next(self._positions), is_target=False)
            result = undo_row(builder.history, self.job.overwrite, self.job.delta, self._fields)
            if is_skipped(row := builder.history.row, result.row):
                self.job = replace(self.job, warnings=list(dict.fromkeys([*self.job.warnings, TIME_ZONE_WARNING])))
                before, now = _value_at(result.row, ()), _value_at(row, ())
                result = UndoResult(row, [*result.conflicts, FieldConflict((), before, now, now)], [])
            yield key, result

    def _write(self, writes: list[Replacement], results: dict[bytes, UndoResult], by_field: bool) -> list[JournalRow]:
        """Logs and sends the writes, and returns their outcomes. Raises ToolFailed if those are unknown.

        With `by_field`, an update requires only the fields that it reverts to be unchanged, and not the whole row.
        """
        whole = [one for one in writes if not (by_field and one.old and one.new)]
        digests = {one.key: version_digest(one.new) for one in whole}
        sent = [
            JournalRow(key.hex(), SENT, digests.get(key, ""), change_kind(old, new), tuple(results[key].reverted))
            for key, old, new in writes
        ]
        send_for_approval(self._pipe, UndoStep(journal=sent, row=self.job))
        written = {key: digests[key] for key in written_keys(self._run_once(self._writer.query(whole)))}
        for one in writes:
            if one.key not in digests:
                for change in self._run_once(r.expr([self._field_query(one)]))[0].get("changes", ()):
                    written[one.key] = version_digest(d.dumps(d.canonical(change["new_val"])))
        return [
            JournalRow(key.hex(), WRITTEN if key in written else REFUSED, written.get(key, "")) for key, *_ in writes
        ]

    def _field_query(self, write: Replacement) -> Any:
        def replaced(row: Any) -> Any:
            holds, patch = _patch(row, d.loads(write.old or b""), d.loads(write.new or b""), (), self.job.delta)
            return r.branch(holds.default(False), row.merge(patch), row)  # noqa: FBT003

        return self._writer.table.get(r.expr(key_from_bytes(write.key))).replace(replaced, **self._writer.options)

    def _run_once(self, query: Any) -> list[Any]:
        """Runs a write without the session's retries, which could apply it twice. Raises ToolFailed."""
        try:
            results: list[Any] = query.run(self._session.connection, **RAW_FORMATS)
        except ReqlError as error:
            raise ToolFailed(f"write to {self._table.name}: {error.message}") from error
        for reason in filter(None, (result.get("first_error") for result in results)):
            raise ToolFailed(f"write to {self._table.name}: {reason}")
        return results

    def _count(self, batch: dict[bytes, RecognizedRow], results: dict[bytes, UndoResult]) -> list[FieldSample]:
        """Adds a finished batch to `job`, and returns its conflicts."""
        job, name, samples = self.job, str(self._table.name), list[FieldSample]()
        totals, warnings = UndoTotals(job), dict.fromkeys(job.warnings)
        for key, row in batch.items():
            history, result = row.builder.history, results[key]
            kind = change_kind(history.row, result.row)
            kind = next((one.row.change for one in row.applied if one.undo == job.id), kind)
            totals.counters.update(result.counters)
            if job.dry_run and result.row != history.row:
                totals.record_preview(name, key, history, result.row)
            if doubts := list(_doubtful_counters(row, job.delta)):
                warnings[DOUBT_WARNING] = None
            totals.count_row(kind, history, bool(result.conflicts or result.counters or doubts))
            samples += [conflict_sample(name, key, conflict) for conflict in (*result.conflicts, *doubts)]
            if self._unmatched_fields:
                self._unmatched_fields = history.untouched(self._unmatched_fields)
            if not self._unmatched_selection.is_everything:
                self._unmatched_selection = history.unmatched(self._unmatched_selection)
        self._written.add(totals.written)
        for sample in samples:
            totals.record_conflict(sample)
        done = self._table.table_id, max(batch).hex()
        self.job = replace(totals.applied_to(job), done=done, attempt=1, warnings=list(warnings))
        return samples if job.keep_conflicts else []


def _doubtful_counters(row: RecognizedRow, delta: Collection[str]) -> Iterator[FieldConflict]:
    """Yields a conflict for each counter that an interrupted undo may already have corrected.

    Other fields need no such care: each either has its old value by now, or conflicts anyway.
    """
    history = row.builder.history
    for path in (tuple(name.split(".")) for name in delta):
        if any(path[: len(one)] == one for one in row.doubtful):
            runs = [run for run in history.runs if run.is_target]
            before, after, now = (_value_at(text, path) for text in (runs[0].before, runs[-1].after, history.row))
            if not is_same(before, after):
                yield FieldConflict(path, before, after, now)


def _value_at(row: bytes | None, path: Path) -> Any:
    value = None if row is None else d.loads(row)
    for name in path:
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value


def _patch(present: Any, old: Any, new: Any, path: Path, delta: Collection[str]) -> tuple[Any, Any]:
    """Expresses the change from `old` to `new` in ReQL, for the value that the term `present` stands for.

    Returns the condition under which the change may be applied, and the argument for `merge` that applies it.
    """
    if is_plain_object(old) and is_plain_object(new):
        holds, patch = [present.type_of().eq("OBJECT")], {}
        for name in {**old, **new}:
            if name not in old:
                holds.append(present.keys().contains(name).not_())
                patch[name] = _literal(new[name])
            elif not is_same(old[name], new.get(name, MISSING)):
                condition, patch[name] = _patch(present[name], old[name], new.get(name, MISSING), (*path, name), delta)
                holds.append(condition)
        return r.and_(*holds), patch
    if ".".join(path) in delta and (difference := subtract_delta(new, old, 0)) is not None:
        return present.type_of().eq("NUMBER"), present.add(difference)
    return present.eq(r.json(d.dumps(old).decode())), _literal(new)


def _literal(value: Any) -> Any:
    return r.literal() if value is MISSING else r.literal(r.json(d.dumps(value).decode()))
