"""Compares the rows of a table in two states. Memory does not depend on the number of rows."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from rewinddb.backup.recovery.reading.image_rows import ImageRows
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.branches.diff.report import FieldCounts, TableChanges
from rewinddb.history.queries.diff import CHANGED, DELETED, INSERTED, KeyChange, changed_fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes

KEYS_PER_READ: Final = 16  # few, because a row can be large
MAX_FIELDS: Final = 200  # counted per table; objects that are used as maps have arbitrarily many
MAX_SAMPLE_BYTES: Final = 64 << 10  # of a larger sample, only the key is shown
MAX_TOTAL_SAMPLE_BYTES: Final = 8 << 20

FieldPath = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TableRows:
    """The rows of one table in one state; `table` is None if it does not exist there."""

    rows: ImageRows
    table: TableImage | None

    @property
    def count(self) -> int:
        return 0 if self.table is None else self.table.rows

    def all_keys(self) -> Iterator[bytes]:
        return iter(()) if self.table is None else self.rows.keys(self.table)

    def find(self, keys: list[bytes]) -> dict[bytes, bytes]:
        return {} if self.table is None else self.rows.find(self.table, keys)


class RowComparer:
    """Compares tables, with one limit for the size of all their samples. For the arguments, see `DiffBranches`."""

    def __init__(self, samples: int, shows_values: bool) -> None:
        self.samples = samples if shows_values else 0
        self._depth = None if shows_values else 1  # the names of nested fields may be data
        self._spare_bytes = MAX_TOTAL_SAMPLE_BYTES

    def compare(self, changes: TableChanges, old: TableRows, new: TableRows, keys: Iterable[bytes]) -> None:
        """Sets the counts, fields and samples of `changes` from the rows under `keys`, which are distinct."""
        counts: Counter[str] = Counter()
        fields: dict[FieldPath, FieldCounts] = {}
        for key, before, after in _differing_rows(old, new, keys):
            change = INSERTED if before is None else DELETED if after is None else CHANGED
            if before is not None and after is not None:
                was, now = d.loads(before), d.loads(after)
                paths = dict.fromkeys(path[: self._depth] for path in changed_fields(was, now))
                if not paths:  # the same fields in another order
                    continue
                changes.other_field_changes += _count_fields(fields, paths, was, now)
            counts[change] += 1
            if counts[change] <= self.samples:
                changes.samples.append(self._sample(key, change, before, after))
        changes.inserted, changes.deleted, changes.changed = counts[INSERTED], counts[DELETED], counts[CHANGED]
        changes.fields = sorted(fields.values(), key=lambda one: (-one.added - one.removed - one.changed, one.field))

    def _sample(self, key: bytes, change: str, before: bytes | None, after: bytes | None) -> KeyChange:
        size = len(before or b"") + len(after or b"")
        if size > min(MAX_SAMPLE_BYTES, self._spare_bytes):
            return KeyChange(key_from_bytes(key), change)
        self._spare_bytes -= size
        was, now = (None if row is None else d.loads(row) for row in (before, after))
        return KeyChange(key_from_bytes(key), change, was, now)


def _differing_rows(
    old: TableRows, new: TableRows, keys: Iterable[bytes]
) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
    remaining = iter(keys)
    while chunk := list(islice(remaining, KEYS_PER_READ)):
        was, now = old.find(chunk), new.find(chunk)
        yield from ((key, was.get(key), now.get(key)) for key in chunk if was.get(key) != now.get(key))


def _count_fields(fields: dict[FieldPath, FieldCounts], paths: Iterable[FieldPath], old: Any, new: Any) -> int:
    """Counts the changes of one row. Returns the number of those that exceed MAX_FIELDS."""
    others = 0
    for path in paths:
        counts = fields.get(path)
        if counts is None:
            if len(fields) == MAX_FIELDS:
                others += 1
                continue
            counts = fields[path] = FieldCounts(path)
        was, now = old, new
        for name in path[:-1]:
            was, now = was[name], now[name]
        if path[-1] not in was:
            counts.added += 1
        elif path[-1] not in now:
            counts.removed += 1
        else:
            counts.changed += 1
    return others
