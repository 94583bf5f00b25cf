"""Accumulates the counts and sample conflicts that an undo's row in `undos` shows.

They are committed together with the rows that they count, so they are correct after a crash and must be bounded in
size.
"""

from collections import Counter
from typing import Any, Final

from msgspec import UNSET

from rewinddb.history.rules.field_texts import ChangedField, changed_fields, value_of
from rewinddb.history.rules.undo_rules import FieldConflict, RowHistory
from rewinddb.history.undo.request import FieldSample, UndoJob
from rewinddb.history.undo.written_values import Observation
from rewinddb.model.documents import replace
from rewinddb.model.field_changes import MISSING
from rewinddb.model.field_selection import named_value, value_text
from rewinddb.model.row_conditions import MAX_LISTED_MOVED, MovedRow
from rewinddb.model.text.shortening import ELLIPSIS, MAX_SAMPLE_CHARACTERS, shorten_compared
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.context.row_check import ConstraintViolation

MAX_RETURNED: Final = 100  # values that a dry run lists; all are counted
MAX_CONFLICTS: Final = 50  # conflicts listed; all are counted
MAX_CONFLICTS_PER_FIELD: Final = 20  # conflicts listed per field
MAX_FIELDS: Final = 100  # fields that are counted individually; at most MAX_RETURNED
OTHER_FIELDS: Final = "..."
CONTAINER_STARTS: Final = frozenset(b"[{")
MISSING_JSON: Final = value_text(MISSING)


class UndoTotals:
    """The running totals of an undo, initialized from its document. `written` collects input for `WrittenValues`."""

    def __init__(self, job: UndoJob) -> None:
        self.counts = Counter(changed=job.changed, inserted=job.inserted, deleted=job.deleted, unchanged=job.unchanged)
        self.counters = Counter(job.counters or {})
        self.written: list[Observation] = []
        self._selection = job.field_selection
        self._resolves_conflicts = bool(job.overwrite or job.delta)
        self._blocked = job.blocked
        self._partly_reverted = job.partly_reverted
        self._changed_tables = Counter(job.changed_tables)
        self._bytes = job.bytes
        self._moved, self._moved_rows = list(job.moved or ()), job.moved_rows or 0
        self._overdue, self._overdue_rows = list(job.overdue or ()), job.overdue_rows or 0
        self._skipped = Counter(job.skipped)
        self._partly_skipped = Counter(job.partly_skipped)
        self._left_out = Counter(job.left_out)
        self._fields = Counter(job.fields)
        self._returned = list(job.returned)
        self._in_conflict = Counter(job.in_conflict)
        self._conflicts = list(job.conflicts)

    @property
    def rows(self) -> int:
        """The number of rows processed."""
        return self.counts.total() + self._skipped.total() + self._left_out.total()

    def count_row(self, kind: str, history: RowHistory, is_blocked: bool) -> None:
        """Counts a row by its `change_kind`, and by what the undo left in it. See `UndoJob.blocked`."""
        # Under `--field price`, a row that the queries only inserted is skipped. If they inserted it and then changed
        # its price, it is changed, and also partly skipped.
        reason = history.skip_reason(self._selection)
        if kind != "unchanged":
            self._partly_reverted += kind == "changed" and (is_blocked or history.has_kept_unit)
            if reason is not None:
                self._partly_skipped[reason] += 1
        elif reason is not None:
            self._skipped[reason] += 1
            return
        elif is_blocked or history.has_kept_unit:
            self._blocked += 1
        self.counts[kind] += 1

    def count_write(self, table: str, size: int, rows: int = 1) -> None:
        """Counts rows that the undo writes, and their size with the keys."""
        self._changed_tables[table] += rows
        self._bytes += size

    def count_moved(self, table: str, key: bytes) -> None:
        self._moved_rows += 1
        if len(self._moved) < MAX_LISTED_MOVED:
            self._moved.append(MovedRow(table, key_from_bytes(key)))

    def count_overdue(self, table: str, key: bytes) -> None:
        self._overdue_rows += 1
        if len(self._overdue) < MAX_LISTED_MOVED:
            self._overdue.append(MovedRow(table, key_from_bytes(key)))

    def count_skipped(self, table: str, rows: int) -> None:
        """Counts rows that are skipped because their table is gone."""
        self._left_out[table] += rows

    def record_preview(self, table: str, key: bytes, history: RowHistory, then: bytes | None) -> None:
        """Records for a dry run each field of a row that would change; the field "" stands for the whole row."""
        self.record_changes(table, key, changed_fields(history.row, then), history if len(history.runs) > 1 else None)

    def record_changes(self, table: str, key: bytes, changes: list[ChangedField], history: RowHistory | None) -> None:
        """`record_preview` for a row that has been compared. It needs the `history` only if that has several runs."""
        # A row gets samples for all its fields, or else only for those that have none yet.
        fields, has_room = self._fields, len(self._returned) + len(changes) <= MAX_RETURNED
        for path, now, then in changes:
            field = ".".join(path)
            is_new = field not in fields and len(fields) < MAX_FIELDS
            fields[field if is_new or field in fields else OTHER_FIELDS] += 1
            if path and field in fields:
                # The preview suggests values for `--value`, which selects by what the query wrote. That is usually the
                # current value. But if the query wrote 0 and a later write 35, `--overwrite` must count 0.
                written = now or MISSING_JSON
                if history is not None and (self._resolves_conflicts or written[0] in CONTAINER_STARTS):
                    written = value_text(history.written_value(path))
                if written[0] in CONTAINER_STARTS and self._selection.divides(path):
                    self._record_parts(field, d.loads(written), table, key)
                else:
                    self.written.append((field, written, table, key))
            if has_room or is_new:
                old, new = _abbreviate(value_of(now), value_of(then))
                self._add_returned(FieldSample(table=table, key=key_from_bytes(key), field=field, now=old, then=new))

    def _record_parts(self, field: str, written: object, table: str, key: bytes) -> None:
        """Counts only the selected parts of a value, since `--value` for the whole would widen the selection."""
        for name in self._selection.only:
            if name.startswith(f"{field}.") and not self._selection.divides((name,)):
                self.written.append((name, value_text(named_value(written, name[len(field) + 1 :])), table, key))

    def _add_returned(self, sample: FieldSample) -> None:
        """Every counted field has a sample, if necessary in place of the last one of a field that has several."""
        if len(self._returned) >= MAX_RETURNED:
            counts = Counter(one.field for one in self._returned)
            del self._returned[max(at for at, one in enumerate(self._returned) if counts[one.field] > 1)]
        self._returned.append(sample)

    def record_conflict(self, conflict: FieldSample) -> None:
        """Counts a conflict, and keeps it as a sample."""
        field = conflict.field
        is_known = field in self._in_conflict or len(self._in_conflict) < MAX_FIELDS
        self._in_conflict[field if is_known else OTHER_FIELDS] += 1
        if len(self._conflicts) < MAX_CONFLICTS and self._in_conflict[field] <= MAX_CONFLICTS_PER_FIELD:
            before, after, now = _abbreviate(conflict.before, conflict.after, conflict.now)
            self._conflicts.append(replace(conflict, before=before, after=after, now=now))

    def applied_to(self, job: UndoJob) -> UndoJob:
        return replace(
            job,
            rows=self.rows,
            changed=self.counts["changed"],
            inserted=self.counts["inserted"],
            deleted=self.counts["deleted"],
            unchanged=self.counts["unchanged"],
            bytes=self._bytes,
            moved=list(self._moved) or UNSET,
            moved_rows=self._moved_rows or UNSET,
            overdue=list(self._overdue) or UNSET,
            overdue_rows=self._overdue_rows or UNSET,
            blocked=self._blocked,
            partly_reverted=self._partly_reverted,
            changed_tables=dict(self._changed_tables),
            skipped=dict(self._skipped),
            partly_skipped=dict(self._partly_skipped),
            counters=dict(self.counters.most_common(MAX_FIELDS)) or UNSET,
            left_out=dict(self._left_out),
            fields=dict(self._fields),
            returned=list(self._returned),
            in_conflict=dict(self._in_conflict),
            conflicts=list(self._conflicts),
        )


def conflict_sample(table: str, key: bytes, conflict: FieldConflict) -> FieldSample:
    before, after, now = (UNSET if value is MISSING else value for value in conflict[1:])
    return FieldSample(table=table, key=key_from_bytes(key), field=conflict.field, before=before, after=after, now=now)


def violation_sample(table: str, row: bytes, violation: ConstraintViolation) -> FieldSample:
    key, holder = key_from_bytes(violation.key), UNSET if violation.holder is None else key_from_bytes(violation.holder)
    return FieldSample(table=table, key=key, field=f"({violation.constraint})", before=d.loads(row), holder=holder)


def _abbreviate(*values: Any) -> list[Any]:
    """Replaces each long value with the part of its JSON text that differs from the others. A missing one is UNSET."""
    texts = ["" if value is MISSING or value is UNSET else d.dumps(value).decode() for value in values]
    # Clients compare them again, so beside a value that stays whole, the others must keep their beginning.
    whole = max((len(text) for text in texts if len(text) <= MAX_SAMPLE_CHARACTERS), default=0)
    shortened = shorten_compared(texts, max(MAX_SAMPLE_CHARACTERS + len(ELLIPSIS), whole * 8 // 5))
    return [
        UNSET if not text else value if short == text else short
        for value, text, short in zip(values, texts, shortened, strict=True)
    ]
