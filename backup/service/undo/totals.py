"""Accumulates the counts and sample conflicts that an undo's row in `undos` shows.

They are committed together with the rows that they count, so they are correct after a crash and must be bounded in
size.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import reduce
from typing import Any, Final

from rewinddb.backup.recovery.diff import changed_fields
from rewinddb.backup.service.untyped_rows import Row
from rewinddb.model import datum as d
from rewinddb.model.field_changes import MISSING
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.undo_rules import FieldConflict

MAX_RETURNED: Final = 100  # values that a dry run lists; all are counted
MAX_CONFLICTS: Final = 50  # conflicts listed; all are counted
MAX_CONFLICTS_PER_FIELD: Final = 20  # conflicts listed per field
MAX_FIELDS: Final = 100  # fields that are counted individually
MAX_VALUE_CHARS: Final = 200  # characters of a value's JSON
OTHER_FIELDS: Final = "..."
SIDES: Final = ("before", "after", "now")
COUNTS: Final = ("changed", "inserted", "deleted", "unchanged")

INITIAL_FIELDS: Final[Row] = {
    "phase": None,
    "undo": None,
    "taken_back": [],
    "more_queries": 0,
    **dict.fromkeys(COUNTS, 0),
    "left_out": {},
    "fields": {},
    "returned": [],
    "in_conflict": {},
    "conflicts": [],
    "opened": [],
    "warnings": [],
    "done": None,
    "attempt": 1,
}
"""The initial fields of an undo.

    undo         its own query ID
    taken_back   the queries that it reverts
    opened       see `restores.grants.opened_by`
    done         the last row processed
"""


class UndoTotals:
    """The running totals of an undo, initialized from its document."""

    def __init__(self, document: Row) -> None:
        self.counts = Counter({name: document[name] for name in COUNTS})
        self._left_out: Counter[str] = Counter(document["left_out"])  # skipped rows, by dropped table
        self._fields: Counter[str] = Counter(document["fields"])  # reverted rows, by field
        self._returned: list[Row] = list(document["returned"])
        self._in_conflict: Counter[str] = Counter(document["in_conflict"])  # rows by field
        self._conflicts: list[Row] = list(document["conflicts"])

    @property
    def rows(self) -> int:
        """The number of rows processed."""
        return self.counts.total() + self._left_out.total()

    def count_skipped(self, table: str, rows: int) -> None:
        """Counts rows that are skipped because their table is gone."""
        self._left_out[table] += rows

    def record_preview(self, table: str, key: bytes, now: bytes | None, then: bytes | None) -> None:
        """Records for a dry run each field of a row that would change; the field "" stands for the whole row."""
        row, next_row = (MISSING if text is None else d.loads(text) for text in (now, then))
        paths = [()] if MISSING in (row, next_row) else list(changed_fields(row, next_row))
        for path in paths:
            field = ".".join(path)
            self._fields[field if field in self._fields or len(self._fields) < MAX_FIELDS else OTHER_FIELDS] += 1
        if len(self._returned) + len(paths) > MAX_RETURNED:
            return
        for path in paths:
            values = {"now": _value_at(row, path), "then": _value_at(next_row, path)}
            shown = {side: _abbreviate(value) for side, value in values.items() if value is not MISSING}
            self._returned.append({"table": table, "key": key_from_bytes(key), "field": ".".join(path), **shown})

    def record_conflict(self, conflict: Row) -> None:
        """Counts a `conflict_row`, and keeps it as an example."""
        field = conflict["field"]
        is_known = field in self._in_conflict or len(self._in_conflict) < MAX_FIELDS
        self._in_conflict[field if is_known else OTHER_FIELDS] += 1
        if len(self._conflicts) < MAX_CONFLICTS and self._in_conflict[field] <= MAX_CONFLICTS_PER_FIELD:
            self._conflicts.append(
                {**conflict, **{side: _abbreviate(conflict[side]) for side in SIDES if side in conflict}}
            )

    def as_plain(self) -> Row:
        """Returns the totals as fields of the undo's document."""
        return {
            "rows": self.rows,
            **{name: self.counts[name] for name in COUNTS},
            "left_out": dict(self._left_out),
            "fields": dict(self._fields),
            "returned": list(self._returned),
            "in_conflict": dict(self._in_conflict),
            "conflicts": list(self._conflicts),
        }


def conflict_row(table: str, key: bytes, conflict: FieldConflict) -> Row:
    """A conflict as users see it. A value that did not exist is left out."""
    values = {side: value for side, value in zip(SIDES, conflict[1:], strict=True) if value is not MISSING}
    return {"table": table, "key": key_from_bytes(key), "field": conflict.field, **values}


def _value_at(row: Any, path: Sequence[str]) -> Any:
    """Returns the value at `path`, or MISSING."""
    return reduce(lambda value, name: value.get(name, MISSING), path, row)


def _abbreviate(value: Any) -> Any:
    """Returns a value, or the start of its JSON text if that is long."""
    text = d.dumps(value).decode()
    return value if len(text) <= MAX_VALUE_CHARS else f"{text[:MAX_VALUE_CHARS]}..."
