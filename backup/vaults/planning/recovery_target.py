"""Parses recovery targets (`latest`, `index:N`, a time, `before-drop:DB.TABLE`, `image:NAME`) and resolves them.

Ambiguous targets are errors: a time without a zone, a local time that a daylight saving change skips or repeats, and a
table that was never dropped.
"""

import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import BaseState, ImageManifest
from rewinddb.backup.vaults.format.plan import LATEST, LogGap, ReplayPlan, StopPoint
from rewinddb.backup.vaults.format.row_filter import NO_ROWS, RowFilter
from rewinddb.backup.vaults.format.vault_contents import HistoryListing
from rewinddb.backup.vaults.planning.clock_jumps import resolve_time
from rewinddb.backup.vaults.planning.replication_gaps import ReplicationGaps
from rewinddb.backup.vaults.planning.restorable import plan_target
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import BadSetting, Corrupt, RewindError, UnfitArchive
from rewinddb.model.log.effect import Effect, decode, decode_stored, written_tables
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateTable,
    DropDatabase,
    DropTable,
    RenameDatabase,
    RowEffect,
    named,
)
from rewinddb.model.log.origin import OriginReader, QueryId
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.text.digits import parse_digits
from rewinddb.model.text.formatting import format_time, parse_duration_ms
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.storage.catalog_documents import is_obsolete

TARGET_FORMS: Final = (
    "latest, index:N, image:NAME, before-drop:DB.TABLE[@N], a time such as 2026-03-01T12:00:00Z or "
    '"2026-03-01 12:00 Europe/Berlin", or a time ago such as -10m or -1h30m.'
)
MAX_TIME_MS: Final = 253_402_300_799_999  # end of the year 9999
_DAY_IN_ZONE: Final = re.compile(r"^(\d{4}-?\d\d-?\d\d)(Z|[+-]\d\d:?\d\d)$")
_NAMED_ZONE: Final = re.compile(r"(.{1,100}?)\s+([A-Za-z][A-Za-z0-9_+-]*(?:/[A-Za-z0-9_+-]+)*)\Z")
MAX_DROP_INTERVAL_MS: Final = 60_000  # the longest pause between table drops that empty a database together


class NeverDropped(RewindError):
    """The log contains no drop of the table or database."""

    is_of_source = True


class RecoveryTarget(Struct, frozen=True):
    """A parsed recovery target. Exactly one kind of target is set; `text` is for display."""

    text: str
    newest: bool = False
    index: int | None = None
    time_ms: int | None = None
    before_drop: TableName | None = None
    drop_index: int | None = None  # log index of the drop; None for the most recent drop
    image: str | None = None
    is_relative: bool = False  # the time was given relative to now

    @property
    def absolute_text(self) -> str:
        """The target as text, with a relative time made absolute."""
        return self.text if self.time_ms is None else format_time(self.time_ms)


LATEST_TARGET: Final = RecoveryTarget(LATEST, newest=True)


def parse_recovery_target(text: str, now_ms: int) -> RecoveryTarget:
    """Parses a recovery target. Relative times count back from `now_ms`. Raises BadSetting."""
    text = text.strip()
    if text in (LATEST, "now", "newest"):
        return LATEST_TARGET
    kind, colon, rest = text.partition(":")
    if colon and kind == "index":
        index = parse_digits(rest)
        if index is None:
            raise BadSetting(f"{text!r} has no log index after `index:`.")
        return RecoveryTarget(text, index=index)
    if colon and kind == "image":
        return RecoveryTarget(text, image=rest)
    if colon and kind == "before-drop":
        name, at, digits = rest.partition("@")
        index = parse_digits(digits)
        if at and index is None:
            raise BadSetting(f"{text!r} has no log index after `@`.", "`rewinddb undrop NAME --list` shows them.")
        return RecoveryTarget(text, before_drop=parse_name(name), drop_index=index)
    offset = text.removeprefix("now")
    if offset.startswith("-") and (ago_ms := parse_duration_ms(offset[1:])) is not None:
        return RecoveryTarget(text, time_ms=check_time_range(now_ms - ago_ms), is_relative=True)
    return RecoveryTarget(text, time_ms=check_time_range(parse_time_ms(text)))


def describe_target(text: str) -> str:
    name = text.removeprefix("image:")
    return text if name == text else f"base backup {name}"


def check_time_range(time_ms: int) -> int:
    """Returns the time, or raises BadSetting if it is outside the years 1970 to 9999."""
    if not 0 <= time_ms <= MAX_TIME_MS:
        raise BadSetting("The recovery target is before 1970 or after 9999.")
    return time_ms


def parse_time_ms(text: str) -> int:
    """Parses an ISO 8601 time with an offset or zone name into Unix milliseconds. Raises BadSetting."""
    named = _NAMED_ZONE.match(text)
    written, zone_name = (named[1], named[2]) if named and named[2].upper() != "Z" else (text, None)
    try:
        time = datetime.fromisoformat(_DAY_IN_ZONE.sub(r"\1T00:00\2", written.replace(" Z", "Z")))
    except ValueError:
        raise BadSetting(f"{text!r} is not a recovery target.", f"Give {TARGET_FORMS}") from None
    if zone_name is not None:
        if time.tzinfo is not None:
            raise BadSetting(f"{text!r} has two time zones.")
        time = _in_zone(time, zone_name)
    if time.tzinfo is None:
        raise BadSetting(
            f"{text!r} has no time zone.", f"Write {written}Z for UTC, {written}+01:00, or {written} Europe/Berlin."
        )
    return (time - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(milliseconds=1)


def _in_zone(time: datetime, name: str) -> datetime:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # slow to import

    try:
        zone = UTC if name.upper() in ("UTC", "GMT") else ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise BadSetting(f"There is no time zone {name!r}.", "Use a name such as Europe/Berlin.") from None
    placed = time.replace(tzinfo=zone)
    # The two folds have different offsets both for a time that occurs twice and for one that is skipped. Only a skipped
    # one changes on a round trip through UTC: 02:30 comes back as 03:30.
    other = placed.replace(fold=1)
    if placed.utcoffset() == other.utcoffset():
        return placed
    if placed.astimezone(UTC).astimezone(zone).replace(tzinfo=None) != time:
        raise BadSetting(f"{time} does not exist in {name}: the clocks skip it.")
    raise BadSetting(
        f"{time} occurs twice in {name}, because the clocks are set back.",
        f"Choose one: {time.isoformat()}{_offset(placed)} or {time.isoformat()}{_offset(other)}.",
    )


def _offset(time: datetime) -> str:
    return time.isoformat()[-6:]


# --- reading the log while tracking the catalog


class DecodedEntry(Struct, frozen=True):
    """A decoded log entry. `catalog_effects` is the subset of `effects` that changed the catalog."""

    log_index: int
    raft_term: int
    time_ms: int
    effects: list[Effect]
    catalog_effects: list[Effect]


class _AssumedCatalog:
    """Stands in for the unknown catalog at the start of a server's local log.

    It assumes the current databases and corrects that where the log contradicts it.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._present = set(catalog.databases_by_uuid)
        self._absent: set[str] = set()  # removed because another database had their name at the time

    def correct(self, effect: Effect) -> None:
        """Adjusts the catalog so that `effect` can be applied next."""
        effect = named(effect)
        if isinstance(effect, CreateTable | AlterTable):
            database = effect.database if isinstance(effect, CreateTable) else effect.changes.get("database", "")
            if database in self._absent:
                self._add(database)
        elif isinstance(effect, CreateDatabase | RenameDatabase):
            uuid, name = effect.uuid, effect.name
            if isinstance(effect, CreateDatabase):
                self._absent.discard(uuid)
                if uuid in self._present:
                    self._remove(uuid)
            elif uuid in self._absent:
                self._add(uuid)
            holder = self._catalog.databases.get(name)
            if holder is not None and holder.uuid != uuid and holder.uuid in self._present:
                if holder.tables:
                    self._catalog.apply(RenameDatabase(holder.uuid, holder.uuid))
                else:
                    self._remove(holder.uuid)
                    self._absent.add(holder.uuid)

    def _add(self, uuid: str) -> None:
        """Adds a database that must have existed. Its UUID serves as its name until the log supplies one."""
        self._absent.discard(uuid)
        self._catalog.apply(CreateDatabase(uuid, uuid))

    def _remove(self, uuid: str) -> None:
        self._present.discard(uuid)
        self._catalog.apply(DropDatabase(uuid))


class LogWalk:
    """Iterates over the log entries after a base state while tracking the catalog.

    With `expand_rows`, packed rows are expanded into one effect per row.

    Attributes:
        catalog: the catalog after the entry yielded last.
        before: callback that receives each catalog effect just before it is applied.
    """

    def __init__(self, base: BaseState, entries: Iterable[LogEntry], expand_rows: bool = True) -> None:
        self._decode = decode if expand_rows else decode_stored
        self.catalog = Catalog()
        for effect in base.catalog:
            self.catalog.apply(effect)
        self.replication_gaps = ReplicationGaps(self.catalog)
        self._assumed = None if base.knows_tables else _AssumedCatalog(self.catalog)
        self.log_index = base.log_index
        self.raft_term = base.raft_term
        self.time_ms = base.time_ms
        self.before: Callable[[int, Effect], None] = lambda log_index, effect: None
        self._entries = entries

    def __iter__(self) -> Iterator[DecodedEntry]:
        for log_index, raft_term, time_ms, payload in self._entries:
            try:
                effects = self._decode(payload).effects if payload else []
                changing = [
                    effect for effect in effects if not RowEffect.includes(effect) and self._apply(log_index, effect)
                ]
            except (Corrupt, LookupError, TypeError, ValueError, AttributeError) as error:
                raise UnfitArchive(f"Log entry {log_index} holds an invalid effect: {error!r}.") from error
            if changing:
                self.replication_gaps.note(time_ms, changing)
            self.log_index, self.raft_term, self.time_ms = log_index, raft_term, time_ms or self.time_ms
            yield DecodedEntry(log_index, raft_term, time_ms, effects, changing)

    def _apply(self, log_index: int, effect: Effect) -> bool:
        """Applies a catalog effect and returns whether it changed anything."""
        if self._assumed is not None:
            self._assumed.correct(effect)
        if is_obsolete(self.catalog, effect):
            return False
        self.before(log_index, effect)
        self.catalog.apply(effect)
        return True


@dataclass(frozen=True, slots=True)
class DroppedTable:
    """A table dropped by the entry `log_index`. With `may_follow_others`, the history begins in a series of drops."""

    log_index: int
    table_id: int
    uuid: str
    name: TableName
    may_follow_others: bool = False


class DropEntry(Struct, frozen=True):
    """A log entry that dropped tables or databases.

    `written` holds the affected databases that were modified since their previous drop.
    """

    log_index: int
    time_ms: int
    query: QueryId
    tables: tuple[DroppedTable, ...]
    databases: tuple[str, ...]
    written: frozenset[str]

    def concerns(self, name: TableName) -> bool:
        return str(name) in self.databases or self.drop_of(name) is not None

    def drop_of(self, name: TableName) -> DroppedTable | None:
        """Returns the drop of the named table, or of any table in the named database."""
        return next((drop for drop in self.tables if name in (drop.name, TableName(drop.name.database))), None)


def table_name(catalog: Catalog, table: Table) -> TableName:
    return TableName(catalog.database_name(table), table.name)


def dropped_by(catalog: Catalog, effect: Effect) -> list[Table]:
    if drop := DropTable.of(effect):
        return [catalog.tables[drop.table_id]]
    whole = DropDatabase.of(effect)
    return list(catalog.databases_by_uuid[whole.uuid].tables.values()) if whole else []


def find_drops(walk: LogWalk) -> Iterator[DropEntry]:
    """Yields the entries that drop something, in log order. Dropping a database also drops its tables."""
    found: list[DroppedTable] = []
    databases: list[str] = []
    written: set[str] = set()

    def before(log_index: int, effect: Effect) -> None:
        if drop := DropDatabase.of(effect):
            databases.append(walk.catalog.databases_by_uuid[drop.uuid].name)
        for table in dropped_by(walk.catalog, effect):
            found.append(DroppedTable(log_index, table.table_id, table.uuid, table_name(walk.catalog, table)))

    walk.before = before
    for step in walk:
        if found or databases:
            query = OriginReader().read(step.log_index, step.effects)[0].query
            affected = {*databases, *(drop.name.database for drop in found)}
            yield DropEntry(
                step.log_index, walk.time_ms, query, tuple(found), tuple(databases), frozenset(written & affected)
            )
            written -= affected
            found.clear()
            databases.clear()
        placed = {one.table_id for kind in (CreateTable, AlterTable) for one in kind.among(step.effects)}
        for table_id in written_tables(step.effects) | placed:
            if (table := walk.catalog.tables.get(table_id)) is not None:
                written.add(walk.catalog.databases_by_uuid[table.database].name)


# --- resolving a recovery target


def plan_recovery(
    contents: HistoryListing, target: RecoveryTarget, log: Log, requested: Collection[str] = ()
) -> ReplayPlan:
    """Plans a restore to a recovery target. Raises NeverDropped, UnfitArchive or the errors of `plan_restore`.

    `requested` limits it to some "db" and "db.table" names. For `image:`, it defaults to that backup's selection.
    """
    stop = resolve_stop(contents, target, log)
    if target.image is not None:
        image = find_image(contents, target.image)
        contents, requested = replace(contents, images=(image,)), requested or image.selection
    return plan_target(contents, stop, requested)


def resolve_stop(contents: HistoryListing, target: RecoveryTarget, log: Log) -> StopPoint:
    """Resolves a recovery target to a `StopPoint`, reading the log if necessary."""
    if target.before_drop is not None:
        return StopPoint(index=last_drop(contents, target.before_drop, log, target.drop_index).log_index - 1)
    if target.image is not None:
        return StopPoint(index=find_image(contents, target.image).log_index)
    if target.newest:
        return StopPoint(newest=True)
    return StopPoint(index=target.index) if target.time_ms is None else resolve_time(contents, target.time_ms, log)


def find_image(contents: HistoryListing, name: str) -> BaseState:
    """Returns the named base backup, or else its consolidation. Raises UnfitArchive if it is missing or damaged."""
    for image in contents.images:
        if image.image == name:
            return image
    for image in contents.images:
        is_child = isinstance(image, ImageManifest) and image.parent == name
        if is_child and f"-{image.log_index}-" in name:  # a synthetic backup is at a later index
            return image
    for damaged, reason in contents.damaged:
        if f"/{name}/" in damaged:
            raise UnfitArchive(reason)
    raise UnfitArchive(f"There is no base backup {name!r}.", "`rewinddb backups` lists them.")


def last_drop(contents: HistoryListing, name: TableName, log: Log, at: int | None = None) -> DroppedTable:
    """Finds the most recent drop of a table or database, or its drop in the entry `at`.

    For a database that was emptied table by table, returns the first drop of the series. The search runs backwards from
    the newest base backup, so a recent drop needs only the recent log. Raises NeverDropped, or LogGap if the drop may
    be in missing entries.
    """
    until = at
    newest = max([0, *(segment.last_index for segment in contents.segments), *(mark.index for mark in contents.marks)])
    later: set[str] = set()  # UUIDs of the tables in the next newer base backup
    others: set[str] = set()
    entries: list[DropEntry] = []  # those that affect `name`, newest first
    found: DroppedTable | None = None
    is_final = False
    images = [image for image in contents.images if image.is_whole_server and (at is None or image.log_index < at)]
    for image in sorted(images, key=lambda image: -image.log_index):
        end = min(log.ranges.reach(image.log_index), sys.maxsize if until is None else until)
        walk = LogWalk(image, log.read(image.log_index + 1, end, only=NO_ROWS), expand_rows=False)
        present = {table.uuid for table in walk.catalog.tables.values()}
        drops = list(find_drops(walk))
        # Row writes matter only between the drops of a database's tables, where they end a series. They are most of the
        # log, so the first pass skips them.
        if name.table is None and (own := [entry for entry in drops if entry.concerns(name)]):
            with_rows = log.read(image.log_index + 1, end, only=_rows_before(own))
            drops = list(find_drops(LogWalk(image, with_rows, expand_rows=False)))
        has_gap = end < (newest if until is None else min(until, newest))
        if has_gap and found is not None:
            break
        #     drop ── create ── backup ── (missing log) ── backup without the table
        #
        # The latest drop is in the gap. Searching further back would find the first one, and restore an older table of
        # the same name.
        if has_gap and _uuids_of(walk.catalog, name) - later:
            raise LogGap(
                f"The log lacks entries after {end}, in which {name} may have been dropped.",
                f"The state before them can be restored: `--to index:{end}`.",
            )
        later = present
        entries += [entry for entry in reversed(drops) if entry.concerns(name)]
        if at is not None and (not entries or entries[0].log_index != at):
            break
        found, is_final = _first_of_series(entries, name, image.time_ms, at is not None)
        if is_final:
            break
        others |= {str(drop.name) if name.table else drop.name.database for entry in drops for drop in entry.tables}
        until = image.log_index
    if found is not None:
        return replace(found, may_follow_others=not is_final)
    what = "database" if name.table is None else "table"
    if at is not None:
        raise NeverDropped(
            f"The log has no drop of the {what} {name} at index {at}{'' if name.table else ' that removed tables'}.",
            f"`rewinddb undrop {name} --list` shows its drops.",
        )
    raise NeverDropped(
        f"The log has no drop of the {what} {name}.",
        did_you_mean(str(name), others)
        or "Give a time or a log index at which it still existed; `rewinddb backups` lists what can be restored.",
    )


def _rows_before(drops: Sequence[DropEntry]) -> RowFilter:
    """Selects the row writes that can end a series of drops."""
    return RowFilter(
        lambda run: any(
            run.first_index <= one.log_index and one.time_ms - run.max_ms <= MAX_DROP_INTERVAL_MS for one in drops
        )
    )


def _first_of_series(
    entries: Sequence[DropEntry], name: TableName, since_ms: int, is_chosen: bool
) -> tuple[DroppedTable | None, bool]:
    """Returns the first drop of the series that removed a table or database, and whether the result is final.

    Drops of a database's tables form a series if one query made them, or if they are at most MAX_DROP_INTERVAL_MS apart
    and nothing else was written to the database between them. The result is final if no older entry can change it.

    Args:
        entries: newest first, reaching back to `since_ms`.
        is_chosen: the user named the first entry, so an older database of the same name must not be substituted for an
            empty one.
    """
    #     drop a ── a write ── drop b ── drop c ── drop of the empty database
    #                        ▲
    # The state just before the last drop has no tables, so `undrop` goes back to the mark. The write shows that the
    # database was still in use without `a`, which therefore stays dropped.
    first: DropEntry | None = None
    for entry in entries:
        drops_database = name.database in entry.databases
        if first is not None:
            is_close = name.database not in first.written and first.time_ms - entry.time_ms <= MAX_DROP_INTERVAL_MS
            if drops_database or not (entry.query == first.query or is_close):
                return first.drop_of(name), True
        elif is_chosen and drops_database and entry is not entries[0]:
            return None, True
        if (drop := entry.drop_of(name)) is not None:
            if name.table is not None or drops_database:
                return drop, True
            first = entry
    if first is None:
        return None, False
    is_over = name.database in first.written or first.time_ms - since_ms > MAX_DROP_INTERVAL_MS
    return first.drop_of(name), is_over and first.query.entry == first.log_index


def _uuids_of(catalog: Catalog, name: TableName) -> set[str]:
    """Returns the UUID of the named table, or those of all tables in the named database."""
    database = catalog.databases.get(name.database)
    tables = () if database is None else database.tables.values()
    return {table.uuid for table in tables if name.table in (None, table.name)}
