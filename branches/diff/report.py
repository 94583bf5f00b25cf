"""The request for a branch diff, and its result as `rethinkdb.branch_diffs` shows it."""

from pathlib import Path
from typing import Any

from msgspec import Struct

from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.history.queries.diff import KeyChange
from rewinddb.server.jobs.messages import SimpleRequest


class Renaming(Struct, frozen=True, kw_only=True):
    """An object's name on each side; None where it does not exist."""

    before: str | None
    after: str | None


class IndexChange(Renaming, frozen=True, kw_only=True):
    """`query` creates the index as it is after the change, or as it was if it was dropped."""

    query: str


class HookChange(Struct, frozen=True, kw_only=True):
    """The query that sets the write hook on each side; None where there is none."""

    before: str | None
    after: str | None


class SettingChange(Struct, frozen=True, kw_only=True):
    setting: str
    before: Any
    after: Any


class FieldCounts(Struct):
    """The number of changed rows in which a field was added, removed or given another value."""

    field: tuple[str, ...]
    added: int = 0
    removed: int = 0
    changed: int = 0


class TableChanges(Struct, kw_only=True):
    """The differences in one table.

    Attributes:
        before, after: its name on each side; None where it does not exist.
        fields: the most frequently changed first.
        other_field_changes: the number of changes to fields that are not listed.
    """

    before: str | None
    after: str | None
    rows_before: int = 0
    rows_after: int = 0
    inserted: int = 0
    deleted: int = 0
    changed: int = 0
    indexes: list[IndexChange] = []
    write_hook: HookChange | None = None
    settings: list[SettingChange] = []
    fields: list[FieldCounts] = []
    other_field_changes: int = 0
    samples: list[KeyChange] = []

    @property
    def has_changes(self) -> bool:
        is_schema_changed = self.before != self.after or self.indexes or self.write_hook or self.settings
        return bool(is_schema_changed or self.inserted or self.deleted or self.changed)


class Differences(Struct, frozen=True, kw_only=True):
    databases: list[Renaming]
    tables: list[TableChanges]


class Side(Struct, frozen=True, kw_only=True):
    branch: str
    log_index: int
    is_at_creation: bool = False


class BranchDiff(Differences, frozen=True, kw_only=True, rename={"first": "from", "second": "to"}):
    """`samples_withheld`: the two sides were masked differently, so no keys, values or functions are shown."""

    first: Side
    second: Side
    has_changes: bool
    samples_withheld: bool


class LogRange(Struct, frozen=True):
    """The entries of a log after `after_index`, up to `last_index`."""

    log: LocalLogInfo
    after_index: int
    last_index: int


class DiffBranches(SimpleRequest[Differences], tag="diff_branches", frozen=True, kw_only=True):
    """Compares two states.

    Attributes:
        old, new: storage directories.
        old_history: the history whose first checkpoint `old` is, if any. The old rows are then read through it.
        writes: hold every write by which the two differ; None if that is unknown, so that all rows are compared.
        samples: rows to show per table and kind of change.
        shows_values: whether the result may contain functions, or more of the rows than top-level field names.
        scratch: an existing directory for temporary files.
    """

    old: Path
    old_history: LocalLogInfo | None = None
    new: Path
    writes: list[LogRange] | None
    samples: int
    shows_values: bool = True
    scratch: Path
