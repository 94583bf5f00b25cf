"""Compares two recovery targets: the rows inserted, deleted and changed in each table, with their keys.

States are compared, so a row that was changed and changed back is not counted. The log between the targets supplies the
keys, and only those are looked up at the first target. Their digests are sorted on disk and compared in batches, so
memory is bounded whatever changed. The rows of a page are read in a second pass.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import blake2b
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.queries.past_access import PastAccess
from rewinddb.backup.recovery.reading.erased_rows import count_visible
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.image_rows import RowReducer
from rewinddb.backup.recovery.reading.key_sorter import KeySorter, RowWrite
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.spill import SpilledBytes, check_result_size
from rewinddb.backup.recovery.reading.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.gap_report import format_gaps, scan_ahead_for_gaps
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Entries, TransformedLog
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.backup.vaults.planning.recovery_target import LogWalk
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model import datum as d
from rewinddb.model import order
from rewinddb.model.catalog import Table
from rewinddb.model.effect import decode_stored, row_changes
from rewinddb.model.effect_types import AlterTable, CreateTable, DropTable
from rewinddb.model.errors import BadSetting
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.phased_progress import PhasedProgress
from rewinddb.model.selection import TableName

BATCH_KEYS: Final = 20_000  # looked up in the base backup at a time
SORT_BYTES: Final = 16 << 20
DIGEST_BYTES: Final = 16
KEYS_PER_REPORT: Final = 1000
REPORTED_BYTES: Final = 64 << 10  # of log between two reports; each part that is skipped is reported too
OLD, NEW = range(2)  # the sides of a `_Pair`

INSERTED: Final = "inserted"
DELETED: Final = "deleted"
CHANGED: Final = "changed"


@dataclass(frozen=True, slots=True)
class DiffPage:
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


@dataclass(frozen=True, slots=True)
class DiffResult:
    """The result of a comparison.

    Attributes:
        tables: the changed tables, sorted by their later name.
        older_tables: number of changed tables that predate the local log and cannot be compared.
        not_in_step: replication gaps; see `gap_report`.
    """

    first: LogWalk
    second: LogWalk
    tables: tuple[TableDiff, ...]
    older_tables: int
    not_in_step: Sequence[GapReport]

    def report(self) -> DiffReport:
        return DiffReport(
            first=_position(self.first),
            second=_position(self.second),
            tables=[table.report() for table in self.tables],
            older_tables=self.older_tables,
            not_in_step=list(self.not_in_step) or UNSET,
        )


def _position(state: LogWalk) -> TargetPosition:
    return TargetPosition(state.log_index, format_time(state.time_ms) if state.time_ms else None)


class _Pair(NamedTuple):
    """A table's ID at each target, or 0 where it did not exist. A restore in place gives it a new ID."""

    old: int
    new: int
    diff: TableDiff


def compare(
    history: History,
    first: StopPoint,
    second: StopPoint,
    names: Collection[TableName] = (),
    page: DiffPage = ALL_KEYS,
    scratch: Path | None = None,
    progress: Progress = lambda phase, done, total: None,
    access: PastAccess | None = None,
) -> DiffResult:
    """Compares two targets. `names` selects tables or databases by their name at either target; () selects all.

    `scratch` is the directory for temporary files, or None for the system's. Raises BadSetting if the second target
    precedes the first, NotFoundAtTarget, PastAccessDenied, or the errors of `plan_restore`.
    """
    contents, early = history.contents, history.plan(first)
    late = plan_restore([early.image], contents.segments, second, contents.marks)
    source = history.source(late)
    phases = PhasedProgress(progress, {"first": 3, "second": 3, "writes": 30, "rows": 64})
    before = scan_to_target(_reporting(replace(source, plan=early), partial(phases, "first")))
    after = scan_to_target(_reporting(source, partial(phases, "second")))
    start, end = before.state, after.state
    if end.log_index < start.log_index:
        raise BadSetting("The second recovery target is before the first.")
    pairs = _pair_tables(before, after, names, access or PastAccess())
    written = {table_id for table_id, log_index in after.last_written.items() if log_index > start.log_index}
    with TemporaryDirectory(prefix="diff-", dir=scratch) as folder, rejecting_malformed_effects():
        changed = [pair for pair in pairs if pair.old != pair.new or pair.new in written]
        comparison = _Comparison(source, start.log_index, changed, Path(folder), phases)
        older = comparison.count_changes(page, written)
        if page.rows:
            comparison.add_rows()
    found = sorted((one.diff for one in pairs if one.diff.has_changes), key=lambda diff: str(diff.after or diff.before))
    scan_ahead_for_gaps(end.replication_gaps, source.log, end.log_index, end.time_ms)
    named = {pair.new or pair.old: str(pair.diff.after or pair.diff.before) for pair in pairs}
    times = (start.time_ms if first.time_ms is None else first.time_ms, second.time_ms or end.time_ms)
    return DiffResult(start, end, tuple(found), older, format_gaps(end.replication_gaps, named, *times))


def _reporting(source: RestoreSource, report: Callable[[int, int], None]) -> RestoreSource:
    """Returns a source that reports how many of its plan's entries have been read."""
    base, total = source.plan.image.log_index, source.plan.last_index - source.plan.image.log_index

    def counted(entries: Entries) -> Iterator[LogEntry]:
        unreported = 0
        for entry in entries:
            if (unreported := unreported + len(entry.payload)) >= REPORTED_BYTES or not entry.payload:
                unreported = 0
                report(entry.log_index - base, total)
            yield entry

    return replace(source, log=TransformedLog(source.log, counted))


def _pair_tables(
    before: TargetScan, after: TargetScan, names: Collection[TableName], access: PastAccess
) -> list[_Pair]:
    """Pairs the tables of the two states by UUID, except those that the user may not read in one of them."""
    old, new = ({table.uuid: table for table in select_tables(state, ())} for state in (before, after))
    by_name: dict[TableName, set[str]] = {}
    for state, tables in ((before, old), (after, new)):
        for uuid, table in tables.items():
            for name in (named := state.table_name(table), TableName(named.database)):
                by_name.setdefault(name, set()).add(uuid)
    select_tables(after, [name for name in names if name not in by_name])  # raises with suggestions

    def is_allowed(uuid: str) -> bool:
        sides = ((before, old.get(uuid)), (after, new.get(uuid)))
        return all(
            access.allows(table.database, uuid, scan.table_name(table), scan.state.log_index)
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


class _Comparison:
    """Fills in the diffs of `pairs`. `source` leads to the second target, past the first at `first_index`."""

    def __init__(
        self, source: RestoreSource, first_index: int, pairs: Sequence[_Pair], folder: Path, progress: Progress
    ) -> None:
        self._progress = progress
        self._source = source
        self._first_index = first_index
        self._pairs = pairs
        self._folder = folder
        self._images: dict[int, TableImage] = {image.table_id: image for image in source.plan.image.tables}
        self._pair_of = {table_id: at for at, pair in enumerate(pairs) for table_id in pair[:2] if table_id}

    def count_changes(self, page: DiffPage, written: Collection[int]) -> int:
        """Returns the number of tables that changed, but predate the log. `written` has those whose rows did."""
        sorter = KeySorter(self._folder, SORT_BYTES)
        older = self._sort_writes(sorter, written)
        restored = [
            self._images.get(one) for pair in self._pairs if pair.new and pair.old != pair.new for one in pair[:2]
        ]
        listed, logged_count = sum(image.rows for image in restored if image), sorter.count

        def report() -> None:
            """Listing a key takes about a quarter of the time of comparing its row."""
            self._progress("rows", sorter.count - logged_count + 4 * sorter.taken, listed + 4 * (listed + logged_count))

        for at, (old, new, diff) in enumerate(self._pairs):
            if not new:
                diff.deleted = count_visible(self._source.rows, self._images[old]) if old in self._images else 0
            elif old != new:  # the log has no deletes for the rows that a restored table lacks
                for image in filter(None, map(self._images.get, (old, new))):
                    for key in self._source.rows.keys(image):
                        sorter.add((at, key, -image.table_id, None, 0, True))
                        if not sorter.count % KEYS_PER_REPORT:
                            report()
        for at, rows in groupby(sorter.rows(report), itemgetter(0)):
            pair = self._pairs[at]
            logged = ((key, found) for _, key, writes in rows if (found := _last_writes(pair, writes)) is not None)
            while batch := dict(islice(logged, BATCH_KEYS)):
                report()
                self._count_batch(pair, batch, page)
        return older

    def _sort_writes(self, sorter: KeySorter, written: Collection[int]) -> int:
        """Sorts the writes to the tables, with those after the first target marked. Returns as `count_changes`."""
        plan, pair_of = self._source.plan, self._pair_of
        entries = _reporting(self._source, partial(self._progress, "writes")).entries(rows_of(pair_of))
        walk = LogWalk(plan.image, entries, expand_rows=False)
        known, altered = set(walk.catalog.tables), set(written)
        position = 0
        for entry in walk:
            is_later = entry.log_index > self._first_index
            known.update(one.table_id for one in CreateTable.among(entry.catalog_effects))
            for table_id, key, row in row_changes(entry.effects, pair_of):
                position += 1
                sorter.add((pair_of[table_id], key, position, row and _digest(row), table_id, is_later))
            if is_later:
                altered.update(one.table_id for kind in (AlterTable, DropTable) for one in kind.among(entry.effects))
        return len(altered - known)

    def _count_batch(self, pair: _Pair, batch: dict[bytes, dict[int, bytes | None]], page: DiffPage) -> None:
        """Counts the changes of some keys, given the digests that the log has for each side."""
        if not pair.new:  # a dropped table: corrects the count of its base backup
            pair.diff.deleted += sum(logged[OLD] is not None for logged in batch.values())
            pair.diff.deleted -= len(self._find(pair.old, batch, _digest))
            return
        old, new = (
            self._find(table_id, {key for key, logged in batch.items() if side not in logged}, _digest)
            for side, table_id in enumerate(pair[:2])
        )
        for key, logged in batch.items():
            was, now = logged.get(OLD, old.get(key)), logged.get(NEW, new.get(key))
            if was != now:
                pair.diff.add(key, INSERTED if was is None else DELETED if now is None else CHANGED, page)

    def _find(self, table_id: int, keys: Collection[bytes], keep: RowReducer) -> dict[bytes, bytes]:
        image = self._images.get(table_id)
        return self._source.rows.find(image, keys, keep) if image is not None and keys else {}

    def add_rows(self) -> None:
        """Fills in the old and the new row for the keys of the page. Raises BadSetting if they are too large."""
        spilled = SpilledBytes(self._folder)
        handles: dict[tuple[int, int], dict[bytes, bytes | None]] = {}  # by side and table
        for pair in self._pairs:
            keys = dict.fromkeys(key for key, _ in pair.diff.keys)
            for side, table_id in enumerate(pair[:2]) if keys else ():
                handles.setdefault((side, table_id), {}).update(keys | self._find(table_id, keys, spilled.put))
        table_ids = {table_id for _, table_id in handles}
        only = rows_of(table_ids, {key for rows in handles.values() for key in rows})
        for log_index, _, _, payload in self._source.entries(only) if handles else ():
            for table_id, key, row in row_changes(decode_stored(payload).effects if payload else (), table_ids):
                for side in (NEW,) if log_index > self._first_index else (OLD, NEW):
                    if key in (rows := handles.get((side, table_id), {})):
                        rows[key] = row and spilled.put(row)
        check_result_size((one for rows in handles.values() for one in rows.values()), "Request a smaller page.")
        for old, new, diff in self._pairs:
            for key, _ in diff.keys:
                was, now = handles[OLD, old][key], handles[NEW, new][key]
                diff.rows[key] = (was and spilled.get(was), now and spilled.get(now))


def _last_writes(pair: _Pair, writes: Iterable[RowWrite]) -> dict[int, bytes | None] | None:
    """Returns the digest of a row at each side for which the log has a write, or None if it cannot have changed."""
    logged: dict[int, bytes | None] = {}
    may_differ = pair.old != pair.new
    for _, _, position, digest, table_id, is_later in writes:
        may_differ = may_differ or is_later
        if position > 0 and table_id == pair.old and not is_later:
            logged[OLD] = digest
        if position > 0 and table_id == pair.new:
            logged[NEW] = digest
    return logged if may_differ and (pair.new or logged) else None
