"""Detects replacements that a server would silently skip.

A server does not store a row that compares as equal to the present one. But equal rows can differ, as with one instant
in two time zones, and a restore or an undo must not report such a row as written.
"""

from collections.abc import Sequence

from rewinddb.migration.restore_into.conditional_writes import Replacement, rows_by_key
from rewinddb.migration.restore_into.table_diff import RowSource
from rewinddb.model.field_changes import is_same
from rewinddb.model.values import datum as d
from rewinddb.model.values.order import equal


def is_skipped(old: bytes | None, new: bytes | None) -> bool:
    """Whether a server would keep `old` when it is told to store `new`, although they differ."""
    if old is None or new is None or old == new:
        return False
    present, wanted = d.parse_json(old), d.parse_json(new)
    return equal(present, wanted) and not is_same(present, wanted)


def skipped_rows(present: RowSource, wanted: RowSource, keys: Sequence[bytes], primary_key: str) -> list[Replacement]:
    """Returns the replacements among these keys that a server would skip."""
    old, new = (rows_by_key(side.rows(keys), primary_key) for side in (present, wanted))
    return [Replacement(key, old[key], new[key]) for key in keys if is_skipped(old.get(key), new.get(key))]
