"""Finds in the log the writes that an undo targets: by query ID, or all of a user or an address.

A query is known by its origin mark (model/log/origin). Writes without one are found only by their ID, and an
undo by user or address counts them.
"""

import sys
from collections import Counter
from collections.abc import Collection, Hashable, Sequence
from dataclasses import dataclass, field
from itertools import compress
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.condition_check import CheckedConditions
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan, ScannedEntry, overlaps
from rewinddb.backup.recovery.reading.row_writes import TouchedKeys, write_position
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.spill import SpilledNumbers
from rewinddb.backup.recovery.reading.summary_reader import SummaryReader
from rewinddb.backup.recovery.reading.sweeps import SweepFinder
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.history.queries.catalog_leftovers import CatalogLeftovers, Leftover
from rewinddb.history.queries.past_access import PastAccess
from rewinddb.history.queries.selected_writes import SelectedWrites
from rewinddb.history.queries.table_replacements import TableReplacements
from rewinddb.history.queries.undo_reports import UndoneQuery, UnselectedWrites
from rewinddb.history.queries.unselected_writes import Boundary, CountOlderWrites, ShapeFilter, UnselectedSearch
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.log.catalog_changes import DATABASE, INDEX, TABLE, WRITE_HOOK, CatalogChange
from rewinddb.model.log.clock_steps import SkewedRange
from rewinddb.model.log.effect_types import PutRows, RawEffect, SingleRowEffect
from rewinddb.model.log.origin import (
    EXPIRY_USER,
    UNMARKED,
    Attribution,
    Origin,
    OriginReader,
    QueryEffects,
    QueryId,
    UnknownOrigin,
    attribute,
    displayed,
    first_entry_for_origins,
)
from rewinddb.model.repair_selection import ResolvedSelection
from rewinddb.model.row_conditions import Condition, SimilarValue
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import SCHEMA
from rewinddb.model.tags import Tags, has_tags
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.messages import Event

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.query_columns import Column, QueryColumns

MAX_SUMMARIES: Final = 1000  # origins that are summarized
MAX_ADDRESSES: Final = 10_000  # that are counted for a listed ID
MAX_LISTED: Final = 20  # queries that are described one by one
OF_DATA: Final = (DATABASE, TABLE, INDEX, WRITE_HOOK, SCHEMA)
NO_WRITES: Final = UnselectedWrites(rows=0)

_POSITION: Final = itemgetter(0)  # of a numbered row
_TABLE_ID: Final = itemgetter(1)  # of a row effect; naming each effect would cost more than all else
_KEY: Final = itemgetter(2)


class NotInLog(RewindError):
    """The available log does not contain the requested writes, or the rows before them."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class UndoFilter:
    """Selects the writes to undo: by query ID, or by user, address and tags between two times.

    Attributes:
        address, tags, from_ms, to_ms: these also narrow the IDs in `names`.
        tables, keys: only writes to these tables or databases, and to these rows.
        table_uuids: the tables that have one of those names now, and those that they replaced.
        where: selects among the rows. That takes their histories, and gives the `SelectedWrites`.
        resumed: the entries and tables of an earlier attempt, which then decide in place of `tables`.
        owner: the queries must belong to this user.
        atomic_rows: the most writes of atomic queries that may be selected. 0 treats them as ordinary writes.
    """

    names: tuple[QueryId, ...] = ()
    user: str | None = None
    address: str | None = None
    from_ms: int = 0
    to_ms: int = sys.maxsize
    tables: frozenset[TableName] = frozenset()
    table_uuids: frozenset[str] = frozenset()
    keys: frozenset[bytes] = frozenset()
    owner: str | None = None
    atomic_rows: int = 0
    where: tuple[Condition, ...] = ()
    tags: Tags = field(default_factory=dict)
    resumed: ResolvedSelection | None = None

    @property
    def first_index(self) -> int:
        """The first entry that can be targeted; 0 for a filter by time."""
        return min((name.entry for name in self.names), default=0)


class WrittenTable(Struct, frozen=True):
    """A table that the targeted queries wrote to, as it was then. The first of them began at `first_index`."""

    uuid: str
    database_uuid: str
    name: TableName
    primary_key: str
    first_index: int = 0


class SoleWrites(Struct, frozen=True, kw_only=True):
    """The targeted writes are all that changed a table after the entry `before_index`.

    Attributes:
        rows: the number of written rows, or of writes if the rows are too many to tell apart.
        deletes: the number of deletions among the writes.
    """

    table_id: int
    before_index: int
    rows: int
    deletes: int


class TargetsFound(Event, tag="targets", frozen=True, kw_only=True):
    """What an undo will revert.

    Attributes:
        log_index: the last entry that was read.
        more_queries: the number of queries that are not in `queries`.
        changes: the number of targeted writes.
        unattributed: the IDs of writes that have no recorded origin.
        has_units: whether some of the writes belong to atomic queries.
        is_widened: whether the limits of an ID were ignored, because they divide an atomic query.
        divided: the IDs of the whole queries of which only some writes are targeted.
        unreachable: the IDs of the targeted queries that began before the available log.
        expired_tables: the IDs of the `tables` in which some of the writes are deletions by row expiry.
        unknown_origin: table UUID -> the writes that are not targeted, but may be of the filter's user or address.
        before, between, after: the writes of the same shapes that are not targeted.
        older: the request that completes `before` from a vault.
        sole: see `sole_writes`.
        leftovers, more_leftovers: the first changes of the selected queries that are no writes to rows, and remain.
        searched: the `tables`, and those in which the conditions select nothing.
        selected: what another attempt would resume from.
        checked, similar, refusal: what is known of the filter's conditions, or why they cannot be used.
        written_keys: those of the filter's keys that a targeted write has.
    """

    log_index: int
    queries: list[UndoneQuery]
    more_queries: int
    tables: dict[int, WrittenTable]
    changes: int
    unattributed: list[str]
    has_units: bool = False
    is_widened: bool = False
    divided: list[str] = []
    unreachable: list[str] = []
    expired_tables: list[int] = []
    unknown_origin: dict[str, int] = {}
    before: UnselectedWrites = NO_WRITES
    between: int = 0
    after: UnselectedWrites = NO_WRITES
    older: CountOlderWrites | UnsetType = UNSET
    sole: SoleWrites | UnsetType = UNSET
    leftovers: list[Leftover] = []
    more_leftovers: int = 0
    written_keys: frozenset[bytes] = frozenset()
    searched: dict[int, WrittenTable] = {}
    selected: ResolvedSelection | None = None
    checked: CheckedConditions | None = None
    similar: list[SimilarValue] = []
    refusal: str = ""


@dataclass(slots=True)
class TargetTotals:
    """The summary of one query ID, or of all queries of one origin."""

    query: str
    origin: Origin | UnknownOrigin
    first_ms: int
    newest: QueryId
    last_ms: int = 0
    queries: int = 0
    rows: int = 0
    addresses: set[str] = field(default_factory=set)

    def as_row(self) -> UndoneQuery:
        times = format_time(self.first_ms), format_time(self.last_ms)
        user, address, text = displayed(self.origin)
        if len(self.addresses) > 1:
            return UndoneQuery(self.query, *times, user, "", text, self.queries, self.rows, len(self.addresses))
        return UndoneQuery(self.query, *times, user, address, text, self.queries, self.rows)


class UndoTargets:
    """Collects the targeted writes. `positions` is in log order; see `write_position`.

    `among` narrows them to what the filter's conditions select, and `access` has the permissions of the undo's user.
    """

    def __init__(
        self,
        undo_filter: UndoFilter,
        corrections: Sequence[SkewedRange],
        scratch: Path | None = None,
        among: SelectedWrites | None = None,
        access: PastAccess | None = None,
    ) -> None:
        self._among = among
        self._access = access or PastAccess()
        self._resumed_ids = None if undo_filter.resumed is None else undo_filter.resumed.names.keys()
        self.positions = SpilledNumbers(scratch)
        self.units: dict[int, str] = {}  # position -> query ID, for the writes of atomic queries
        self._is_widened = False
        self._divided: set[QueryId] = set()
        self._unreachable: set[QueryId] = set()
        self._available = IndexRanges(())
        self._expired_tables: set[int] = set()
        self._unknown_origin: Counter[str] = Counter()
        self.touched = TouchedKeys()
        self.sweep_finder = SweepFinder(scratch)
        self.tables: dict[int, WrittenTable] = {}
        self.replacements = TableReplacements()
        self._summaries: dict[Hashable, TargetTotals] = {}
        self._more_queries = 0  # queries beyond MAX_SUMMARIES, which are only counted
        self._filter = undo_filter
        self._corrections = corrections
        self._singles: dict[QueryId, list[QueryId]] = {}  # query -> the IDs that name it
        for name in undo_filter.names:
            if not name.last:
                self._singles.setdefault(QueryId(name.entry, name.position), []).append(name)
        self._ranges = [name for name in undo_filter.names if name.last]
        self._origins: dict[QueryId, Hashable] = {}  # the origin or shape of the first query of each range
        has_period = undo_filter.from_ms > 0 or undo_filter.to_ms < sys.maxsize
        is_limited = undo_filter.address is not None or bool(undo_filter.tags) or has_period
        self._is_narrowed = bool(undo_filter.names) and is_limited
        self._period_entries = range(0)  # from the first to the latest entry in the period that an ID covers
        self._seen: set[Hashable] = set()  # IDs whose queries are in the log
        self._with_rows: set[Hashable] = set()  # IDs that wrote rows, whether or not the filter matches them
        self._packed: set[Hashable] = set()  # IDs that wrote packed rows
        self._selected: dict[int, bool] = {}  # cache: table ID -> whether the filter matches it
        self._shapes: set[tuple[str, str]] = set()  # of the summaries
        self._readable: dict[int, int] = {}
        self._similar = ShapeFilter(
            self._shapes,
            self.tables,
            undo_filter.address,
            undo_filter.keys,
            undo_filter.tags,
            undo_filter.owner,
            self._readable,
        )
        self._first: tuple[int, int, int] | None = None  # the fields of a `Boundary`
        self._last = (0, 0, 0)
        self._named = self._named_between = 0  # similar writes of selected queries: so far, and up to the last target
        self._between = 0
        self._before = self._after = NO_WRITES
        self._older: CountOlderWrites | None = None
        self._catalog_changes = CatalogLeftovers()
        self._leftovers: list[Leftover] = []
        self._written_keys: set[bytes] = set()

    def read(self, spans: Sequence[HistorySpan], last_index: int, progress: Progress) -> None:
        """Reads the log. Raises NotInLog unless every query ID refers to row writes."""
        origins, first = OriginReader(), first_entry_for_origins(self._filter.first_index)
        begin, changes = max(first, spans[0].base.log_index), self._catalog_changes
        for span in spans:
            self._available = span.log.ranges
            entries = SummaryReader(
                log=span.log,
                corrections=self._corrections,
                only=self._may_have_targets,
                needs=self._may_be_targets,
                tags=None if self._filter.names else self._filter.tags,
                users=None if self._filter.names or self._filter.user is None else [self._filter.user],
                progress=lambda log_index: progress("log", max(log_index - begin, 0), last_index - begin),
            ).read(span.base.log_index + 1, span.last_index)
            scan = QueryScan(
                span.base, entries, origins, self._corrections, first_index=first, before_effect=changes.before_effect
            )
            self.replacements.add_tables(scan.catalog)
            with rejecting_malformed_effects():
                for entry in scan:
                    if entry.catalog_effects:
                        self.replacements.add_entry(entry, scan.catalog)
                        self._selected.clear()
                    is_selected = self._match_entry(entry, scan.catalog)
                    if entry.catalog_effects:
                        changes.end_entry(entry.log_index, self._selects_change if is_selected else None)
        self._leftovers = changes.find(scan.catalog)
        for table in scan.catalog.tables.values() if self._filter.tags and self._filter.owner else ():
            if self._access.allows(*(subject := (table.database, table.uuid, table_name(scan.catalog, table)))):
                self._readable[table.table_id] = self._access.first_index(*subject)
        for name in self._filter.names:
            if name not in self._with_rows or (name.last and name in self._packed):
                raise self._not_found(name)

    def read_surroundings(self, log: Log, last_index: int, progress: Progress, *, is_whole: bool) -> None:
        """Counts the other writes of the targets' shapes. Unless the log `is_whole`, a vault has older entries."""
        if self._first is not None and self._shapes and self._filter.resumed is None:
            search = UnselectedSearch(self._similar, Boundary(*self._first), Boundary(*self._last), self._corrections)
            self._before, during, self._after = search.read(log, last_index, progress, is_whole=is_whole)
            self._between, self._older = max(during - self._named_between, 0), search.rest

    def _may_have_targets(self, run: KeyFilter) -> bool:
        undo_filter = self._filter
        if undo_filter.names:
            return any(
                name.entry <= run.last_index and run.oldest_query <= (name.last or name.entry)
                for name in undo_filter.names
            )
        return overlaps(run, undo_filter.from_ms, undo_filter.to_ms, self._corrections)

    def _may_be_targets(self, columns: QueryColumns) -> Column:
        """Marks the summarized queries that `_matching_ids` may select."""
        undo_filter = self._filter
        if not undo_filter.names:
            is_of_client = columns.has_client(undo_filter.user, undo_filter.address)
            return is_of_client & columns.during(undo_filter.from_ms, undo_filter.to_ms)
        began, is_marked = columns.first_entry, columns.began_in([name.entry for name in undo_filter.names])
        for name in self._ranges:
            is_covered = (began >= name.entry) & (began <= name.last)
            firsts = columns[(began == name.entry) & columns.is_query].records()
            origins = [one.origin for one in firsts if one.query[:2] == name[:2]]
            known: set[Hashable] = {*origins, *(one.shape for one in origins if name.has_all_addresses)}
            known |= {self._origins[name]} if name in self._origins else set()
            if known and is_covered.any():  # otherwise the origin is in an unsummarized entry
                shapes = [one for one in known if isinstance(one, tuple) and not isinstance(one, Origin)]
                is_covered &= columns.has_origin(one for one in known if isinstance(one, Origin)) | columns.has_shape(
                    shapes
                )
            is_marked |= is_covered
        return is_marked

    def summary(self, last_index: int) -> TargetsFound:
        summaries = list(self._summaries.values())
        return TargetsFound(
            log_index=last_index,
            queries=[summary.as_row() for summary in summaries[:MAX_LISTED]],
            more_queries=self._more_queries + sum(summary.queries for summary in summaries[MAX_LISTED:]),
            tables=self.tables,
            searched=self.tables,
            changes=len(self.positions),
            unattributed=[summary.query for summary in summaries if summary.origin == UNMARKED][:MAX_LISTED],
            has_units=bool(self.units),
            is_widened=self._is_widened,
            divided=list(map(str, sorted(self._divided))),
            unreachable=list(map(str, sorted(self._unreachable))),
            expired_tables=sorted(self._expired_tables),
            unknown_origin=dict(self._unknown_origin),
            before=self._before,
            between=self._between,
            after=self._after,
            older=self._older or UNSET,
            leftovers=self._leftovers[:MAX_LISTED],
            more_leftovers=len(self._leftovers[MAX_LISTED:]) + self._catalog_changes.untracked,
            written_keys=frozenset(self._written_keys),
        )

    def _match_entry(self, entry: ScannedEntry, catalog: Catalog) -> bool:
        """Collects the targeted writes of an entry. Returns whether it has a selected query with all its effects."""
        parts, time_ms, is_selected = entry.queries, entry.time_ms, False
        if self._filter.resumed is not None and entry.log_index > self._filter.resumed.last_index:
            return False
        matches = [self._matching_ids(part, entry, catalog) for part in parts]
        if not any(matches):
            return False
        position, earlier = write_position(entry.log_index, 0), len(self.positions)
        for number, (part, names) in enumerate(zip(parts, matches, strict=True)):
            rows, position = _numbered_rows(part, position)
            if not names:
                continue
            if self._filter.owner is not None:
                self._check_owner(part)
            if self._filter.names:
                self._seen.update(names)
                if part.effects and PutRows.includes(part.effects[0]):
                    self._packed.update(names)
            if self._is_narrowed and not self._is_within(part, entry, catalog):
                self._with_rows.update(names if rows else ())
                self._named += self._similar.count(part)
                continue
            is_selected |= not all(isinstance(one, QueryId) and (one.tables or one.key or one.entries) for one in names)
            matched, targeted = self._match_query(part, names, rows, entry, catalog)
            is_of_others = self._among is not None and not targeted
            if matched < len(rows) and len(self._divided) < MAX_LISTED and not is_of_others:
                self._divided.update(
                    name._replace(tables=(), key="", entries=()) for name in names if isinstance(name, QueryId)
                )
                if targeted and not self._filter.names:
                    self._divided.add(part.query)
            self.positions.extend(sorted(targeted))
            self._touch(targeted.values(), catalog, part.query)
            self._named += self._similar.count(part)
            if matched:  # the writes of other customers are not outside the period, so they call for no warning
                self._last, self._named_between = (entry.log_index, number, time_ms), self._named
                self._first = self._first or self._last
            if targeted and part.query.entry not in self._available and len(self._unreachable) < MAX_LISTED:
                self._unreachable.add(part.query)
            if displayed(part.origin).user == EXPIRY_USER:
                self._expired_tables.update(map(_TABLE_ID, targeted.values()))
        count = len(self.positions) - earlier
        has_others = len(parts) > 1 and count < len(entry.effects)  # a high key of theirs would end the sweep
        if count and not has_others and not any(part.is_atomic for part in parts):
            self.sweep_finder.add(entry.log_index, entry.effects, count)
        return is_selected

    def _match_query(
        self,
        part: QueryEffects,
        names: Sequence[Hashable],
        rows: list[tuple[int, RawEffect]],
        entry: ScannedEntry,
        catalog: Catalog,
    ) -> tuple[int, dict[int, RawEffect]]:
        """Returns the number of a query's writes that match apart from the conditions, and the targeted ones."""
        matched, targeted, among = set[int](), dict[int, RawEffect](), self._among
        for name in names:
            found = self._matching_rows(name, rows, entry.log_index, catalog)
            count = len(found)
            matched.update(map(_POSITION, found))
            if among is not None:
                found = [row for row in found if row[0] in among.met]
            if found and part.is_atomic and self._filter.atomic_rows:
                found = self._whole_unit(part.query, rows, count, catalog)
                matched.update(map(_POSITION, found))
            new = [position for position, _ in found if position not in targeted]  # IDs may overlap
            targeted.update(found)
            if reverted := new if among is None else [at for at in new if at in among.met and at not in among.moved]:
                self._summarize(name, part, entry.time_ms, len(reverted), entry.log_index)
        return len(matched), targeted

    def _selects_change(self, change: CatalogChange, uuid: str) -> bool:
        """Whether the filter's tables and keys include a change to the catalog."""
        tables, (database, _, table) = self._filter.tables, change.name.partition(".")
        names = TableName(database), TableName(database, table.partition(".")[0])
        is_named = uuid in self._filter.table_uuids or (change.what in OF_DATA and not tables.isdisjoint(names))
        return not (self._filter.keys or self._filter.where) and (not tables or is_named)

    def _is_within(self, part: QueryEffects, entry: ScannedEntry, catalog: Catalog) -> bool:
        """Whether writes that an ID covers have the filter's address, tags and period. Records divided queries."""
        undo_filter, entries = self._filter, self._period_entries
        if not has_tags(part.tags, undo_filter.tags):
            return False
        is_within = undo_filter.from_ms <= entry.time_ms <= undo_filter.to_ms
        attribution = attribute(part.origin, None, undo_filter.address)
        if attribution is Attribution.UNKNOWN and is_within:
            self._count_unknown(part, entry.log_index, catalog)
        if attribution is not Attribution.MATCH:
            return False
        if is_within:
            self._period_entries = entries = range(entries.start or entry.log_index, entry.log_index + 1)
        if (part.query.entry in entries) != is_within and len(self._divided) < MAX_LISTED:
            self._divided.add(part.query)
        return is_within

    def _whole_unit(
        self, query: QueryId, rows: list[tuple[int, RawEffect]], selected: int, catalog: Catalog
    ) -> list[tuple[int, RawEffect]]:
        """Selects all writes of an atomic query. Raises BadSetting if the filter's tables or keys exclude some."""
        if selected < len(rows):
            if len(self._matching_rows(None, rows, query.entry, catalog)) < len(rows):
                raise BadSetting(
                    f"Query {query} is atomic, and the given tables or keys select only a part of it.",
                    "Leave them out to undo all of it, or use `--no-atomic` to undo that part.",
                )
            self._is_widened = True
        self.units.update(dict.fromkeys((position for position, _ in rows), str(query)))
        if len(self.units) > self._filter.atomic_rows:
            raise too_large_for_one_entry(f"{self._filter.atomic_rows:,} rows", "atomic_rows")
        return rows

    def _matching_ids(self, part: QueryEffects, entry: ScannedEntry, catalog: Catalog) -> Sequence[Hashable]:
        """Returns the IDs that cover a query or, for a filter by user or address, its origin if that matches."""
        undo_filter = self._filter
        if undo_filter.names:
            names = self._singles.get(part.query, [])
            for name in self._ranges:
                origin = (
                    part.origin.shape if name.has_all_addresses and isinstance(part.origin, Origin) else part.origin
                )
                if part.query.entry == name.entry and part.query.position == name.position:
                    if isinstance(part.origin, UnknownOrigin) and part.origin.is_marked:
                        raise NotInLog(
                            f"The origin of query {part.query} is unknown, so the queries of {name} cannot be found.",
                            "`rewinddb writes` lists them one by one.",
                        )
                    if name.entries and name not in self._origins and entry.log_index > name.entries[0]:
                        raise NotInLog(
                            f"Query {part.query} began before the available log, so {name} cannot be resolved.",
                            "`rewinddb writes` with a later --since lists an ID without it.",
                        )
                    self._origins[name] = origin
                if self._origins.get(name) == origin and name.covers(part.query):
                    names = [*names, name]
            return names
        if not (undo_filter.from_ms <= entry.time_ms <= undo_filter.to_ms and has_tags(part.tags, undo_filter.tags)):
            return ()
        attribution = attribute(part.origin, undo_filter.user, undo_filter.address)
        if attribution is Attribution.UNKNOWN:
            self._count_unknown(part, entry.log_index, catalog)
        return (part.origin,) if attribution is Attribution.MATCH and displayed(part.origin).user else ()

    def _count_unknown(self, part: QueryEffects, log_index: int, catalog: Catalog) -> None:
        for _, effect in self._matching_rows(None, _numbered_rows(part, 0)[0], log_index, catalog):
            table = catalog.tables.get(_TABLE_ID(effect))
            self._unknown_origin["" if table is None else table.uuid] += 1

    def _check_owner(self, part: QueryEffects) -> None:
        attribution = attribute(part.origin, self._filter.owner)
        if attribution is Attribution.OTHER:
            raise BadSetting("Only `admin` may undo queries of others.")
        if attribution is Attribution.UNKNOWN:
            raise NotInLog(f"The user of query {part.query} is unknown.", "Only `admin` may undo it.")

    def _matching_rows(
        self, name: Hashable, rows: list[tuple[int, RawEffect]], log_index: int, catalog: Catalog
    ) -> list[tuple[int, RawEffect]]:
        """Filters a query's (position, effect) pairs by the limits of its ID and of the filter."""
        undo_filter = self._filter
        if isinstance(name, QueryId):
            if name.tables or name.key or name.entries:
                rows = [row for row in rows if name.includes(log_index, _TABLE_ID(row[1]), _KEY(row[1]))]
            if rows:
                self._with_rows.add(name)
        if undo_filter.keys:
            rows = [row for row in rows if _KEY(row[1]) in undo_filter.keys]
        if undo_filter.resumed is not None and self._resumed_ids is not None:
            is_within = log_index >= undo_filter.resumed.first_index
            return [row for row in rows if is_within and _TABLE_ID(row[1]) in self._resumed_ids]
        return [row for row in rows if self._has_table(_TABLE_ID(row[1]), catalog)] if undo_filter.tables else rows

    def _has_table(self, table_id: int, catalog: Catalog) -> bool:
        if table_id not in self._selected:
            table = catalog.tables.get(table_id)
            self._selected[table_id] = (
                table is None  # it may match; `_touch` reports that its rows are not known
                or table.uuid in self._filter.table_uuids
                or any(name in self._filter.tables for name in _names_of_table(catalog, table))
            )
        return self._selected[table_id]

    def _summarize(self, name: Hashable, part: QueryEffects, time_ms: int, rows: int, log_index: int) -> None:
        summary = self._summaries.get(name)
        is_new = summary is None or part.query.entry == log_index or part.query > summary.newest
        if summary is None:
            if len(self._summaries) >= MAX_SUMMARIES and not self._filter.names:
                self._more_queries += 1
                return
            query = str(name if isinstance(name, QueryId) else part.query)
            summary = self._summaries[name] = TargetTotals(query, part.origin, time_ms, part.query)
            if isinstance(part.origin, Origin) and all(part.origin.shape):
                self._shapes.add(part.origin.shape)
        summary.last_ms = time_ms
        summary.newest = max(summary.newest, part.query)
        summary.queries += is_new
        summary.rows += rows
        if len(summary.addresses) < MAX_ADDRESSES:
            summary.addresses.add(displayed(part.origin).address)

    def _touch(self, rows: Collection[RawEffect], catalog: Catalog, query: QueryId) -> None:
        self.touched.update(keys := list(map(_KEY, rows)))
        if self._filter.keys:
            self._written_keys.update(keys)
        for table_id in dict.fromkeys(map(_TABLE_ID, rows)):
            if table_id not in self.tables:
                table = catalog.tables.get(table_id)
                if table is None:
                    raise NotInLog(f"The rows before query {query} are not in the available history.")
                name = table_name(catalog, table)
                self.tables[table_id] = WrittenTable(table.uuid, table.database, name, table.primary_key, query.entry)

    def _not_found(self, name: QueryId) -> NotInLog:
        if name in self._seen:
            return NotInLog(
                f"Query {name} did not write rows that an undo can revert.",
                "`rewinddb undrop` restores dropped tables and databases, `rewinddb restore` any earlier state.",
            )
        return NotInLog(
            f"Query {name} was not found in the log.", "`rewinddb writes` lists the queries that can be undone."
        )


def _numbered_rows(part: QueryEffects, position: int) -> tuple[list[tuple[int, RawEffect]], int]:
    """Returns a query's writes with their positions from `position` on, except erased ones, and the next position."""
    kinds = SingleRowEffect.kinds
    writes: list[RawEffect] = [effect for effect in part.effects if effect[0] in kinds]
    is_visible = map(HIDDEN_KEY.__ne__, map(_KEY, writes))
    return list(compress(enumerate(writes, position), is_visible)), position + len(writes)


def _names_of_table(catalog: Catalog, table: Table) -> tuple[TableName, TableName]:
    """The names that select a table: its own, and that of its database."""
    database = catalog.databases_by_uuid[table.database].name
    return TableName(database, table.name), TableName(database)


class TooLarge(BadSetting):
    """An undo exceeds the limits of an atomic query."""


def too_large_for_one_entry(limit: str, setting: str) -> TooLarge:
    return TooLarge(
        f"An atomic undo, as atomic queries need it, may write {limit} at most (setting `limits.{setting}`).",
        "Undo fewer queries at a time, newest first, or use `--no-atomic`.",
    )
