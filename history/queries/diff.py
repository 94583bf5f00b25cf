"""Compares two recovery targets: the rows inserted, deleted and changed in each table, with their keys.

States are compared, so a row that was changed and changed back is not counted. The log between the targets supplies the
keys, and only those are looked up at the first target. Digests are compared, and the rows of a page are read in a
second pass.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.condition_check import check_conditions
from rewinddb.backup.recovery.reading.erased_rows import count_visible
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.row_versions import TableFamily, VersionReader
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.spill import limited_result
from rewinddb.backup.recovery.reading.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.gap_report import format_gaps, scan_ahead_for_gaps
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.row_filter import NO_ROWS
from rewinddb.backup.vaults.planning.recovery_target import LogWalk
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.history.queries.past_access import PastAccess
from rewinddb.model.catalog import Table
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect_types import AlterTable, CreateTable, DropTable
from rewinddb.model.phased_progress import PhasedProgress
from rewinddb.model.row_conditions import Condition, RowMatcher, SimilarValue
from rewinddb.model.selection import TableName
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.context.historical_permissions import latest_successor

DIGEST_BYTES: Final = 16

INSERTED: Final = "inserted"
DELETED: Final = "deleted"
CHANGED: Final = "changed"


class DiffPage(Struct, frozen=True):
    """A page of a table's changed keys. `limit` is None for all; `rows` includes the old and new rows."""

    skip: int = 0
    limit: int | None = None
    rows: bool = False

    def includes(self, position: int) -> bool:
        return position >= self.skip and (self.limit is None or position < self.skip + self.limit)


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
    uncovered: list[str] | UnsetType = UNSET
    similar: list[SimilarValue] | UnsetType = UNSET
    restricted: bool | UnsetType = UNSET  # set if the user's permissions hide a selected table


@dataclass(slots=True)
class TableDiff:
    """The changes to one table.

    Attributes:
        before, after: its name at each target; None if it did not exist.
        keys: (encoded key, kind of change) for the requested page, sorted by key.
        more_keys: the number of keys after the page.
        rows: (old row, new row) for the keys, if requested.
    """

    before: TableName | None
    after: TableName | None
    inserted: int = 0
    deleted: int = 0
    changed: int = 0
    keys: list[tuple[bytes, str]] = field(default_factory=list)
    more_keys: int = 0
    rows: dict[bytes, tuple[bytes | None, bytes | None]] = field(default_factory=dict)

    @property
    def has_changes(self) -> bool:
        return bool(self.before != self.after or self.inserted or self.deleted or self.changed)

    def add(self, key: bytes, change: str, page: DiffPage) -> None:
        """Counts the next changed key."""
        position = self.inserted + self.deleted + self.changed
        if page.includes(position):
            self.keys.append((key, change))
        elif position >= page.skip:
            self.more_keys += 1
        self.inserted += change == INSERTED
        self.deleted += change == DELETED
        self.changed += change == CHANGED

    def report(self) -> TableReport:
        return TableReport(
            before=None if self.before is None else str(self.before),
            after=None if self.after is None else str(self.after),
            inserted=self.inserted,
            deleted=self.deleted,
            changed=self.changed,
            keys=[self._key_change(key, change) for key, change in self.keys],
            more_keys=self.more_keys,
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
        elif old[name] != new[name] or not order.equal(old[name], new[name]):  # in Python, True == 1
            yield (*path, name)


class DiffResult(Struct, frozen=True):
    """The result of a comparison.

    Attributes:
        tables: the changed tables, sorted by their later name.
        older_tables: number of changed tables that predate the local log and cannot be compared.
        not_in_step: replication gaps; see `gap_report`.
        uncovered: the tables whose rows have no field of the conditions.
        similar: the values that nearly meet one.
    """

    first: LogWalk
    second: LogWalk
    tables: tuple[TableDiff, ...]
    older_tables: int
    not_in_step: Sequence[GapReport]
    uncovered: Sequence[str] = ()
    similar: Collection[SimilarValue] = ()

    def report(self) -> DiffReport:
        return DiffReport(
            first=_position(self.first),
            second=_position(self.second),
            tables=[table.report() for table in self.tables],
            older_tables=self.older_tables,
            not_in_step=list(self.not_in_step) or UNSET,
            uncovered=list(self.uncovered) or UNSET,
            similar=sorted(self.similar) or UNSET,
        )


def _position(state: LogWalk) -> TargetPosition:
    return TargetPosition(state.log_index, format_time(state.time_ms) if state.time_ms else None)


class _Pair(NamedTuple):
    """A table's ID at each target, or 0 where it did not exist. A restore in place gives it a new ID."""

    old: int
    new: int
    diff: TableDiff

    @property
    def family(self) -> int:
        """A new table takes the place of an empty one, because a restore may have filled it before the first target."""
        return self.old or -self.new


def compare(
    history: History,
    first: StopPoint,
    second: StopPoint,
    names: Collection[TableName] = (),
    page: DiffPage = ALL_KEYS,
    scratch: Path | None = None,
    progress: Progress = lambda phase, done, total: None,
    access: PastAccess | None = None,
    where: Sequence[Condition] = (),
) -> DiffResult:
    """Compares two targets. `names` selects tables or databases by their name at either target; () selects all.

    With `where`, only rows count that meet a condition at one of the targets, and tables that it covers.
    `scratch` is the directory for temporary files, or None for the system's. Raises BadSetting if the second target
    precedes the first, NotFoundAtTarget, PastAccessDenied, or the errors of `plan_restore`.
    """
    contents, early = history.contents, history.plan(first)
    late = plan_restore([early.image], contents.segments, second, contents.marks)
    source, phases = history.source(late), PhasedProgress(progress, {"log": 6, "writes": 30, "rows": 64})
    reporting = replace(source, log=replace(history, progress=phases).log)
    before, after = scan_to_target(replace(reporting, plan=early)), scan_to_target(reporting)
    start, end = before.state, after.state
    if end.log_index < start.log_index:
        raise BadSetting("The second recovery target is before the first.")
    pairs = _pair_tables(before, after, names, access or PastAccess())
    written = {table_id for table_id, log_index in after.last_written.items() if log_index > start.log_index}
    changed = [pair for pair in pairs if pair.old != pair.new or pair.new in written]
    span, diffs = source.span(end.log_index), {pair.family: pair.diff for pair in changed}
    families = {pair.family: TableFamily.of(pair.family, pair.new, end.log_index) for pair in changed if pair.new}
    first_index, dropped = start.log_index + 1, diffs.keys() - families.keys()
    matchers, uncovered, similar = None, list[str](), set[SimilarValue]()
    if where:
        tables = {
            one: [str(name) for name in (pair.diff.before, pair.diff.after) if name]
            for pair in pairs
            for one in pair[:2]
            if one
        }
        checked = check_conditions(where, span, tables, first_index, scratch, lambda *_: None).require_all()
        matchers, uncovered = checked.matchers(tables, similar), checked.uncovered
    keep = bytes if where else _digest
    for row in VersionReader(span, families, first_index, keep=keep, scratch=scratch, progress=phases):
        was, now = row.before, row.last()
        if was != now and (matchers is None or any(map(matchers[abs(row.family)].matches, (was, now)))):
            diffs[row.family].add(row.key, INSERTED if was is None else DELETED if now is None else CHANGED, page)
    for table_id, rows in _count_rows(source.span(start.log_index), dropped, scratch, matchers).items():
        diffs[table_id].deleted = rows
    if page.rows and (keys := {key for diff in diffs.values() for key, _ in diff.keys}):
        listed = {number: family for number, family in families.items() if diffs[number].keys}
        shown = {(number, key) for number, diff in diffs.items() for key, _ in diff.keys}
        reader = VersionReader(span, listed, first_index, keys, scratch=scratch)
        values = ((row[:2], (row.before, row.last())) for row in reader if row[:2] in shown)
        for (number, key), both in limited_result(values, "Request a smaller page.").items():
            diffs[number].rows[key] = both
    older = 0 if span.base.knows_tables else _count_older_tables(span, start.log_index, written)
    found = sorted((one.diff for one in pairs if one.diff.has_changes), key=lambda diff: str(diff.after or diff.before))
    scan_ahead_for_gaps(end.replication_gaps, source.log, end.log_index, end.time_ms)
    named = {pair.new or pair.old: str(pair.diff.after or pair.diff.before) for pair in pairs}
    times = (start.time_ms if first.time_ms is None else first.time_ms, second.time_ms or end.time_ms)
    gaps = format_gaps(end.replication_gaps, named, *times)
    return DiffResult(start, end, tuple(found), older, gaps, uncovered, similar)


def _pair_tables(
    before: TargetScan, after: TargetScan, names: Collection[TableName], access: PastAccess
) -> list[_Pair]:
    """Pairs each table with itself or its successor, except those that the user may not read in one of the states."""
    old, new = ({table.uuid: table for table in select_tables(state, ())} for state in (before, after))
    catalog = after.state.catalog
    for uuid in sorted(old.keys() - new.keys()):
        successor = latest_successor(catalog, uuid)
        if successor in new and successor not in old and new[successor].primary_key == old[uuid].primary_key:
            old[successor] = old.pop(uuid)
    by_name: dict[TableName, set[str]] = {}
    for state, tables in ((before, old), (after, new)):
        for uuid, table in tables.items():
            for name in (named := state.table_name(table), TableName(named.database)):
                by_name.setdefault(name, set()).add(uuid)
    select_tables(after, [name for name in names if name not in by_name])  # raises with suggestions

    def is_allowed(uuid: str) -> bool:
        sides = ((before, old.get(uuid)), (after, new.get(uuid)))
        return all(
            access.allows(table.database, table.uuid, scan.table_name(table), scan.state.log_index)
            for scan, table in sides
            if table
        )

    requested: set[str] = set()
    selectors: list[TableName | None] = [*names] or [None]
    for selector in selectors:
        selected = {*old, *new} if selector is None else by_name.get(selector, set())
        allowed = set(filter(is_allowed, sorted(selected)))
        if selected and not allowed:
            raise access.refusal(selector)
        requested |= allowed

    def pair(was: Table | None, now: Table | None) -> _Pair:
        diff = TableDiff(before.table_name(was) if was else None, after.table_name(now) if now else None)
        return _Pair(was.table_id if was else 0, now.table_id if now else 0, diff)

    return [pair(old.get(uuid), new.get(uuid)) for uuid in sorted(requested)]


def _digest(row: bytes) -> bytes:
    return blake2b(row, digest_size=DIGEST_BYTES).digest()


def _count_rows(
    span: HistorySpan, table_ids: Collection[int], scratch: Path | None, matchers: Mapping[int, RowMatcher] | None
) -> Counter[int]:
    """Returns the number of rows of each table at the end of a span, or of those that `matchers` select."""
    if matchers is not None:
        rows = VersionReader(span, table_ids, span.base.log_index + 1, unwritten=bool, scratch=scratch)
        return Counter(row.family for row in rows if matchers[row.family].matches(row.last()))
    images = [image for image in span.base.tables if image.table_id in table_ids]
    counts = Counter({image.table_id: count_visible(span.rows, image) for image in images})
    for row in VersionReader(span, table_ids, span.base.log_index + 1, keep=_digest, scratch=scratch):
        counts[row.family] += (row.before is None) - (row.last() is None)
    return counts


def _count_older_tables(span: HistorySpan, first_index: int, written: Collection[int]) -> int:
    """Counts the tables that changed after an entry, but predate the log. `written` has those whose rows did."""
    walk = LogWalk(span.base, span.entries(NO_ROWS), expand_rows=False)
    known, altered = set(walk.catalog.tables), set(written)
    for entry in walk:
        known.update(one.table_id for one in CreateTable.among(entry.catalog_effects))
        if entry.log_index > first_index:
            altered.update(one.table_id for kind in (AlterTable, DropTable) for one in kind.among(entry.effects))
    return len(altered - known)
