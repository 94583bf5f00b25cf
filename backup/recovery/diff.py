"""Compares two recovery targets: the rows inserted, deleted and changed in each table, with their keys.

States are compared, so a row that was changed and changed back is not counted. The log between the targets supplies the
keys, and only those are looked up at the first target. Only digests are kept, so memory does not depend on row size.
The rows of a page are read in a second pass.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.recovery.gap_report import format_gaps, scan_ahead_for_gaps
from rewinddb.backup.recovery.history import documents_at
from rewinddb.backup.recovery.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.restore_plan import TargetState, final_state
from rewinddb.backup.recovery.sources import AvailableHistory, RestoreSource
from rewinddb.backup.recovery.target_scan import TargetScan, narrow_plan, scan_to_target, select_tables
from rewinddb.backup.vaults.manifest import TableImage
from rewinddb.backup.vaults.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.recovery_target import LogWalk
from rewinddb.backup.vaults.replication_gaps import GapReport
from rewinddb.model import datum as d
from rewinddb.model.catalog import Database, Table
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, Kind, decode_for_tables
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.model.selection import TableName

MAX_KEYS: Final = 5_000_000  # written between the targets; each takes a key and two digests of memory
DIGEST_BYTES: Final = 16

INSERTED: Final = "inserted"
DELETED: Final = "deleted"
CHANGED: Final = "changed"


class TooManyChanges(RewindError):
    """More than MAX_KEYS rows were written between the targets."""


@dataclass(frozen=True, slots=True)
class DiffPage:
    """A page of a table's changed keys. `limit` is None for all; `rows` includes the old and new rows."""

    skip: int = 0
    limit: int | None = None
    rows: bool = False

    @property
    def key_range(self) -> slice:
        return slice(self.skip, None if self.limit is None else self.skip + self.limit)


ALL_KEYS: Final = DiffPage()


class KeyChange(Struct, frozen=True):
    """A changed row. Its values, and the paths of the fields that differ, are set only on request."""

    key: Any
    change: str
    old_val: Any = UNSET
    new_val: Any = UNSET
    fields: list[tuple[str, ...]] | UnsetType = UNSET


class TableReport(Struct, frozen=True, kw_only=True):
    """One page of a `TableDiff`. `more_keys` counts the keys after it."""

    before: str | None
    after: str | None
    inserted: int
    deleted: int
    changed: int
    keys: list[KeyChange] = []
    more_keys: int = 0


class TargetPosition(Struct, frozen=True):
    log_index: int
    time: str | None  # None at the start of a log


class DiffReport(Struct, frozen=True, kw_only=True, rename={"first": "from", "second": "to"}):
    """A `DiffResult` as `rethinkdb.differences` shows it."""

    first: TargetPosition
    second: TargetPosition
    tables: list[TableReport]
    older_tables: int
    not_in_step: list[GapReport] | UnsetType = UNSET


@dataclass(slots=True)
class TableDiff:
    """The changes to one table.

    Attributes:
        before, after: its name at each target; None if it did not exist.
        keys: (encoded key, kind of change), sorted by key.
        rows: (old row, new row) for the keys of the page, if requested.
    """

    before: TableName | None
    after: TableName | None
    inserted: int = 0
    deleted: int = 0
    changed: int = 0
    keys: list[tuple[bytes, str]] = field(default_factory=list)
    rows: dict[bytes, tuple[bytes | None, bytes | None]] = field(default_factory=dict)

    @property
    def has_changes(self) -> bool:
        return bool(self.before != self.after or self.inserted or self.deleted or self.changed)

    def report(self, page: DiffPage = ALL_KEYS) -> TableReport:
        listed = self.keys[page.key_range]
        return TableReport(
            before=None if self.before is None else str(self.before),
            after=None if self.after is None else str(self.after),
            inserted=self.inserted,
            deleted=self.deleted,
            changed=self.changed,
            keys=[self._key_change(key, change) for key, change in listed],
            more_keys=max(len(self.keys) - page.skip - len(listed), 0),
        )

    def _key_change(self, key: bytes, change: str) -> KeyChange:
        if key not in self.rows:
            return KeyChange(key_from_bytes(key), change)
        old, new = (None if row is None else d.loads(row) for row in self.rows[key])
        fields = list(changed_fields(old, new)) if old and new else UNSET
        return KeyChange(key_from_bytes(key), change, old, new, fields)


def changed_fields(old: Any, new: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yields the paths of the fields in which two objects differ, descending only into nested objects."""
    for name in [*old, *(name for name in new if name not in old)]:
        if name not in old or name not in new:
            yield (*path, name)
        elif d.is_object(old[name]) and d.is_object(new[name]):
            yield from changed_fields(old[name], new[name], (*path, name))
        elif old[name] != new[name]:
            yield (*path, name)


@dataclass(frozen=True, slots=True)
class DiffResult:
    """The result of a comparison.

    Attributes:
        tables: the changed tables, sorted by their later name.
        older_tables: number of changed tables that predate the local log and cannot be compared.
        not_in_step: replication gaps; see `gap_report`.
    """

    first: TargetState
    second: TargetState
    tables: tuple[TableDiff, ...]
    older_tables: int
    not_in_step: Sequence[GapReport]

    def report(self, page: DiffPage = ALL_KEYS) -> DiffReport:
        return DiffReport(
            first=_position(self.first),
            second=_position(self.second),
            tables=[table.report(page) for table in self.tables],
            older_tables=self.older_tables,
            not_in_step=list(self.not_in_step) or UNSET,
        )


def _position(state: TargetState) -> TargetPosition:
    return TargetPosition(state.log_index, format_time(state.time_ms) if state.time_ms else None)


RowDigests = dict[int, dict[bytes, bytes | None]]  # table_id -> key -> digest of the final row, or None if deleted


def _digest(row: bytes) -> bytes:
    return blake2b(row, digest_size=DIGEST_BYTES).digest()


def compare(
    history: AvailableHistory,
    first: StopPoint,
    second: StopPoint,
    names: Collection[TableName] = (),
    page: DiffPage = ALL_KEYS,
) -> DiffResult:
    """Compares two targets. `names` selects tables or databases by their name at either target; () selects all.

    Raises BadSetting if the second target precedes the first, NotFoundAtTarget, TooManyChanges, or the errors of
    `plan_restore`.
    """
    contents, read = history.contents, history.read
    early = history.plan(first)
    late = plan_restore([early.image], contents.segments, second, contents.marks)
    source = history.source(early)
    before = scan_to_target(source)
    after, touched, older = _read_changes(LogWalk(late, read(late)), before.state)
    if after.log_index < before.state.log_index:
        raise BadSetting("The second recovery target is before the first.")
    pairs = _pair_tables(before, after, names)
    diffs = []
    for old, new in pairs:
        diff = TableDiff(
            None if old is None else before.table_name(old),
            None if new is None else TargetScan(after, {}).table_name(new),
        )
        _count_changes(diff, source, before, old, new, touched)
        diffs.append(diff)
    if page.rows:
        _add_rows(zip(diffs, pairs, strict=True), source, before, LogWalk(late, read(late)), page)
    found = sorted((diff for diff in diffs if diff.has_changes), key=lambda diff: str(diff.after or diff.before))
    scan_ahead_for_gaps(after.replication_gaps, early.image, contents.segments, after.log_index, after.time_ms, read)
    named = {new.table_id: str(TargetScan(after, {}).table_name(new)) for _, new in pairs if new is not None}
    named |= {old.table_id: str(before.table_name(old)) for old, new in pairs if old is not None and new is None}
    ends = (before.state.time_ms if first.time_ms is None else first.time_ms, second.time_ms or after.time_ms)
    return DiffResult(before.state, after, tuple(found), older, format_gaps(after.replication_gaps, named, *ends))


def _read_changes(walk: LogWalk, first: TargetState) -> tuple[TargetState, RowDigests, int]:
    """Reads to the second target. Returns its state, the rows written after `first`, and the unknown table count.

    All rows of a table that was being restored at `first` count, because they appear only when the restore ends.
    """
    restoring = {table_id for database in scratch_databases(first.catalog) for table_id in _table_ids(database)}
    known = set(walk.catalog.tables)
    touched: RowDigests = {}
    older: set[int] = set()  # unknown tables that were renamed or dropped
    total = 0
    with rejecting_malformed_effects():
        for step in walk:
            if step.catalog_effects:
                known.update(walk.catalog.tables)
            is_before = step.log_index <= first.log_index
            if is_before and not restoring:
                continue
            for effect in step.effects:
                if effect[0] in (Kind.ALTER_TABLE, Kind.DROP_TABLE) and not is_before and effect[1] not in known:
                    older.add(effect[1])
                if effect[0] in (PUT_ROW, DELETE_ROW) and (not is_before or effect[1] in restoring):
                    rows = touched.setdefault(effect[1], {})
                    total += effect[2] not in rows
                    rows[effect[2]] = _digest(effect[3]) if effect[0] == PUT_ROW else None
            _check_size(total)
        return final_state(walk), touched, len((older | set(touched)) - known)


def _check_size(keys: int) -> None:
    if keys > MAX_KEYS:
        raise TooManyChanges(
            f"More than {MAX_KEYS} rows were written between the two targets.", "Choose a shorter time range."
        )


def _table_ids(database: Database) -> list[int]:
    return [table.table_id for table in database.tables.values()]


def _pair_tables(
    before: TargetScan, after: TargetState, names: Collection[TableName]
) -> list[tuple[Table | None, Table | None]]:
    """Pairs the tables of the two states by UUID, with None where one did not exist."""
    later = TargetScan(after, {})
    old, new = ({table.uuid: table for table in select_tables(state, ())} for state in (before, later))
    requested = set(old) | set(new)
    if names:
        requested = set()
        for name in names:
            both = [_tables_named(state, name) for state in (before, later)]
            if not any(both):
                select_tables(later, [name])  # raises with suggestions
            requested |= {table.uuid for tables in both for table in tables}
    return [(old.get(uuid), new.get(uuid)) for uuid in sorted(requested)]


def _tables_named(state: TargetScan, name: TableName) -> list[Table]:
    return [
        table
        for table in select_tables(state, ())
        if name in (named := state.table_name(table), TableName(named.database))
    ]


def _count_changes(
    diff: TableDiff,
    source: RestoreSource,
    before: TargetScan,
    old: Table | None,
    new: Table | None,
    touched: RowDigests,
) -> None:
    if new is None:
        assert old is not None
        diff.deleted = _row_count(source, before, old)
        return
    rows = touched.pop(new.table_id, {})
    if old is not None and old.table_id != new.table_id:  # restored table: the log has no deletes for missing rows
        for key in _possible_keys(source, before, old):
            rows.setdefault(key, None)
            _check_size(len(rows))
    was: Mapping[bytes, bytes | None] = dict.fromkeys(rows)
    if old is not None and rows:
        was = documents_at(source, before, old, rows, _digest)
    for key in sorted(rows):
        if (row := rows[key]) != was[key]:
            change = INSERTED if was[key] is None else DELETED if row is None else CHANGED
            diff.keys.append((key, change))
    counts = Counter(change for _, change in diff.keys)
    diff.inserted, diff.deleted, diff.changed = counts[INSERTED], counts[DELETED], counts[CHANGED]


def _add_rows(
    diffs: Iterable[tuple[TableDiff, tuple[Table | None, Table | None]]],
    source: RestoreSource,
    before: TargetScan,
    walk: LogWalk,
    page: DiffPage,
) -> None:
    """Fills in the old and the new row for the keys of a page."""
    listed: dict[int, dict[bytes, tuple[bytes | None, bytes | None]]] = {}
    for diff, (old, new) in diffs:
        keys = {key for key, _ in diff.keys[page.key_range]}
        if new is not None and keys:
            was = dict.fromkeys(keys) if old is None else documents_at(source, before, old, keys)
            diff.rows = listed[new.table_id] = {key: (was[key], None) for key in keys}
    with rejecting_malformed_effects():
        for step in walk if listed else ():
            for effect in step.effects:
                if effect[0] in (PUT_ROW, DELETE_ROW) and effect[2] in (rows := listed.get(effect[1], {})):
                    rows[effect[2]] = (rows[effect[2]][0], effect[3] if effect[0] == PUT_ROW else None)


def _row_count(source: RestoreSource, before: TargetScan, table: Table) -> int:
    """Returns a table's row count at the first target, from the base backup and the log."""
    last = _logged_keys(source, before, table)
    count = sum(last.values())
    for image in _images_of(source, table):
        count += image.rows - len(source.rows.find(image, last, lambda row: b""))
    return count


def _possible_keys(source: RestoreSource, before: TargetScan, table: Table) -> Iterator[bytes]:
    """Yields a superset of the keys that a table had at the first target."""
    for image in _images_of(source, table):
        yield from source.rows.keys(image)
    yield from _logged_keys(source, before, table)


def _images_of(source: RestoreSource, table: Table) -> list[TableImage]:
    return [image for image in source.plan.image.tables if image.table_id == table.table_id]


def _logged_keys(source: RestoreSource, before: TargetScan, table: Table) -> dict[bytes, bool]:
    """Maps each key written between the base backup and the first target to whether it has a row then."""
    last: dict[bytes, bool] = {}
    with rejecting_malformed_effects():
        for _, _, _, payload in source.read(narrow_plan(source, before, [table.table_id])):
            for effect in decode_for_tables(payload, (table.table_id,)).effects if payload else ():
                if effect[0] in (PUT_ROW, DELETE_ROW) and effect[1] == table.table_id:
                    last[effect[2]] = effect[0] == PUT_ROW
    return last
