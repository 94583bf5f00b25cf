"""Finds in the log who wrote what between two times. `write_groups` groups the queries and gives them their IDs."""

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Final

from msgspec import UNSET, Struct, UnsetType, structs

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan, ScannedEntry, count_rows, overlaps, total_rows
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.summary_reader import SummaryReader
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target, resolve_stop, table_name
from rewinddb.history.queries.matching_rows import MatchingRows, matching_rows
from rewinddb.history.queries.write_folding import FOLDABLE, MIN_LARGEST_ROWS, FoldedGroup, FoldingGrouper
from rewinddb.history.queries.write_groups import QueryForm, WriteGroup, WriteGrouper
from rewinddb.history.queries.write_variants import Statement, StatementVariants, statement_of
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import RewindError
from rewinddb.model.log.catalog_changes import DATABASE, DROPPED, INDEX, TABLE, CatalogChange
from rewinddb.model.log.clock_steps import SkewedRange
from rewinddb.model.log.effect import Effect, decode_stored, written_tables
from rewinddb.model.log.effect_types import AlterTable, CreateTable, PutRows, RenameDatabase, SingleRowEffect, named
from rewinddb.model.log.origin import (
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
from rewinddb.model.row_conditions import Condition, SimilarValue
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import IndexDefinition
from rewinddb.model.tags import Tags, has_tags
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.pipe import SimplePipe

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.query_columns import Column, QueryColumns
    from rewinddb.history.queries.write_series import SeriesCounter

LOOKAHEAD_ENTRIES: Final = 4096  # entries read after the time range, to find queries that continued

UNDOS: Final = "undos"  # an undo is listed by the rows that it writes; a dry run writes none
JOB_TABLES: Final = ("backups", "backup_tasks", "branches", "restores")  # a restored table has a line of its own


@dataclass(frozen=True, slots=True)
class WritesFilter:
    """A request to `rethinkdb.writes`.

    Attributes:
        after_index, last_index: the range of entries, for ends that are not given as times.
        tables: table and database names; empty for all.
        where: only the writes to rows that have met one of these conditions since the period began.
        table_uuids: tables that are selected whatever their name was at the time.
        readable: UUIDs of the tables that may be shown. None allows all, and catalog changes too.
        readable_since: by UUID, the entry before which a table's writes may not be shown.
        is_each: one group per query.
        largest: sort by rows instead of time.
        only_drops: list only drops of tables and databases.
        folds: see `write_folding` and `write_variants`.
        counts_jobs: count the changes to JOB_TABLES, in place of listing them.
        tags: only the queries with all of these. It requires `is_each`, because no ID selects by tags.
        shapes: only the row writes of these users and texts, whatever their variants.
    """

    from_ms: int
    to_ms: int
    tables: tuple[TableName, ...] = ()
    table_uuids: frozenset[str] = frozenset()
    readable: frozenset[str] | None = None
    user: str | None = None
    address: str | None = None
    key: bytes | None = None
    is_each: bool = False
    largest: bool = False
    limit: int = 1000
    only_drops: bool = False
    after_index: int = 0
    last_index: int = sys.maxsize
    folds: bool = False
    shapes: frozenset[tuple[str, str]] = frozenset()
    counts_jobs: bool = False
    readable_since: dict[str, int] = field(default_factory=dict)
    where: tuple[Condition, ...] = ()
    tags: Tags = field(default_factory=dict)

    @property
    def hides_rows(self) -> bool:
        return bool(self.tables) or self.key is not None or bool(self.where) or self.readable is not None

    def has_table(self, name: TableName) -> bool:
        return not self.tables or name in self.tables or TableName(name.database) in self.tables


class ChangeRow(Struct, frozen=True):
    """A `CatalogChange`. The server replaces `definition` by `bring_back`, the command that reverses a drop.

    For an index that is a query in JavaScript, and `bring_back_python` is the same in Python.
    """

    change: str
    what: str
    name: str
    log_index: int
    definition: IndexDefinition | UnsetType | None = UNSET
    bring_back: str | None = None
    bring_back_python: str | UnsetType = UNSET


class LargestQuery(Struct, frozen=True):
    query: str
    rows: int


class Variants(Struct, frozen=True):
    """All writes of a statement whose texts differ in their fields, including those that have their own lines."""

    text: str
    time: str
    until: str
    queries: int
    inserted: int
    changed: int
    deleted: int

    @classmethod
    def of(cls, statement: Statement) -> Variants:
        times = format_time(statement.first_ms), format_time(statement.last_ms)
        return cls(
            statement_of(statement.example_text), *times, statement.queries, *total_rows(statement.tables.values())
        )


class WriteRow(Struct, frozen=True, kw_only=True):
    """A `WriteGroup` as `rethinkdb.writes` shows it.

    Only a folded one has `addresses`, and perhaps `largest`. Only that of a single query has `tags`.
    """

    query: str
    time: str
    until: str
    user: str
    address: str
    text: str
    queries: int
    tables: list[str]
    inserted: int
    changed: int
    deleted: int
    changes: list[ChangeRow]
    addresses: int | UnsetType = UNSET
    largest: LargestQuery | UnsetType = UNSET
    variants: Variants | UnsetType = UNSET
    tags: Tags | UnsetType = UNSET


class WritesReport(Struct, frozen=True):
    since: str | None  # the start of the complete history, if that is later than requested
    writes: list[WriteRow]
    more: int  # groups that were omitted
    unknown: list[str] | UnsetType = UNSET  # requested names that do not exist, such as "table shop.produts"
    unknown_origin: int | UnsetType = UNSET  # omitted row writes that may be of the requested user or address
    jobs: dict[str, int] | UnsetType = UNSET  # the changes that were only counted, by system table
    uncovered: list[str] | UnsetType = UNSET  # the tables whose rows have no field of the conditions
    restricted: bool | UnsetType = UNSET  # set if the user's permissions hide a selected table
    similar: list[SimilarValue] | UnsetType = UNSET  # the values that nearly meet a condition


class FindWrites(SimpleHistoryRequest[WritesReport], tag="find_writes", frozen=True, kw_only=True):
    """Lists the queries that wrote in a time range. Fails with NoBaseImage if a table may predate the history.

    `since` and `until` are the ends that only the history can resolve, such as `index:N`, or "". The tables in `kept`
    may predate the history: the caller lists their drops from the catalog, and the report says which drops it may lack.
    """

    filter: WritesFilter
    since: str = ""
    until: str = ""
    kept: frozenset[str] = frozenset()


def find_writes(request: FindWrites, pipe: SimplePipe) -> WritesReport:
    writes_filter, history = request.filter, request.source.open()
    start = StopPoint(time_ms=writes_filter.from_ms)
    if request.since:
        start = resolve_stop(history.contents, parse_recovery_target(request.since, 0), history.log)
        writes_filter = replace(writes_filter, after_index=start.index or 0)
    if request.until:
        end = resolve_stop(history.contents, parse_recovery_target(request.until, 0), history.log)
        writes_filter = replace(writes_filter, last_index=end.index or 0)
    spans = history.spans(start)
    if first := spans[0].base.log_index:
        spans = history.spans_with_origins(first)
    read_from = first_entry_for_origins(first)
    found = WriteSearch(writes_filter, history.corrections, read_from)
    found.read(spans, pipe.step)
    if renamed := found.renamed_tables():  # renamed, then dropped, so the server does not know them
        writes_filter = replace(writes_filter, table_uuids=writes_filter.table_uuids | renamed)
        found = WriteSearch(writes_filter, history.corrections, read_from)
        found.read(spans, pipe.step)
    for name in () if spans[0].base.knows_tables else found.unknown_tables():
        if str(name) not in request.kept:
            raise NoBaseImage(f"Writes to {name} cannot be identified: the table may be older than this server's log.")
        complete_ms = [span.base.time_ms for span in spans if span.base.knows_tables]
        found.mark_incomplete_before(min(complete_ms, default=writes_filter.to_ms))
    rows = None
    if writes_filter.where:  # the first search has shown which tables and entries the period has
        rows = matching_rows(writes_filter.where, spans, *found.searched(), request.source.make_scratch(), pipe.step)
        found = WriteSearch(writes_filter, history.corrections, read_from, rows)
        found.read(spans, pipe.step)
    if shapes := found.notable_shapes():
        notable = WriteSearch(replace(writes_filter, shapes=shapes), history.corrections, read_from, rows)
        notable.read(spans, pipe.step)
        found.adopt(notable)
    report = found.report(spans[-1].log)
    if rows is None:
        return report
    return structs.replace(report, uncovered=rows.uncovered or UNSET, similar=sorted(rows.similar) or UNSET)


def describe_name(name: TableName) -> str:
    return f"{'database' if name.table is None else 'table'} {name}"


class WriteSearch:
    """Reads the log, and keeps what matches the filter. Rows before `first_index` matter only within its period."""

    def __init__(
        self,
        writes_filter: WritesFilter,
        corrections: Sequence[SkewedRange] = (),
        first_index: int = 0,
        rows: MatchingRows | None = None,
    ) -> None:
        self._rows, self._has_row = rows, None if rows is None else rows.has_row
        if writes_filter.key is not None:
            self._has_row = lambda table_id, key: key == writes_filter.key
        self._first_index = first_index
        self._filter = writes_filter
        self._corrections = corrections
        self._origins = OriginReader()
        limit = writes_filter.limit
        self._groups = FoldingGrouper(limit) if writes_filter.folds else WriteGrouper(limit, writes_filter.largest)
        self._variants: StatementVariants | None = None
        if isinstance(self._groups, FoldingGrouper) and not writes_filter.shapes:
            self._variants = StatementVariants(self._groups)
        self._series: SeriesCounter | None = None
        self._since_index = sys.maxsize  # the first entry in the requested time range
        self._end_index = sys.maxsize  # the first one after it, once that is known
        self._complete_since_ms = 0  # the time since which the log has no gap
        self._names: dict[int, TableName] = {}  # each table's last name
        self._selected_names: Counter[TableName | None] = Counter()  # of those in `table_uuids`
        self._unseen = set(writes_filter.tables)
        self._uuids: dict[int, str] = {}
        self._listed_tables: dict[int, bool] = {}
        self._hidden_by_name: set[int] = set()  # tables whose writes were hidden because of their name
        # The writer of each table's packed rows, which have no origin marks.
        self._bulk: dict[int, tuple[QueryId | None, Origin | UnknownOrigin]] = {}
        self._unknown_origin = 0
        self._jobs: Counter[str] = Counter()
        self._has_tags = False  # whether any write that was searched has some

    def read(self, spans: Iterable[HistorySpan], progress: Progress) -> None:
        """Reads the log of the spans, which are in order."""
        spans = list(spans)
        first, last = spans[0].base.log_index, spans[-1].last_index
        for span in reversed(spans):  # if the local log is truncated, only later base backups have the names
            self._record_names(image_catalog(span.base))
        is_over, ended = False, Catalog()
        for span in spans:
            is_needed = span.base.log_index > self._filter.after_index or not self._filter.after_index
            if not span.is_contiguous and not is_over and is_needed:
                self._complete_since_ms = span.base.time_ms
            span = span.with_known_tables(ended)
            entries = SummaryReader(
                log=span.log,
                corrections=self._corrections,
                only=self._needs_run,
                needs=self._needs_entries,
                on_records=self._process_records,
                keys=() if self._filter.key is None else (self._filter.key,),
                has_table=self._is_named,
                users=None if self._filter.user is None else (self._filter.user, ""),
                needs_all_times=True,
                tags=self._filter.tags,
                progress=lambda log_index: progress("log", log_index - first, last - first),
            ).read(span.base.log_index + 1, span.last_index)
            scan = QueryScan(span.base, entries, self._origins, self._corrections, describe_changes=True)
            self._record_names(scan.catalog)
            scanned = iter(scan)
            with rejecting_malformed_effects():
                for entry in scanned:
                    if entry.catalog_effects:
                        self._record_names(scan.catalog, _renamed_by(entry.catalog_effects, scan.catalog))
                    if entry.time_ms > self._filter.to_ms or entry.log_index > self._filter.last_index:
                        if not is_over:
                            self._end_index = entry.log_index
                            self._read_ahead(chain((entry,), scanned), last)
                        is_over, self._end_index = True, sys.maxsize
                        break
                    self._process_entry(entry)
            ended = scan.catalog

    def notable_shapes(self) -> frozenset[tuple[str, str]]:
        """Returns the variants that deserve their own lines, which a search for them alone has to supply."""
        return frozenset(() if self._variants is None else self._variants.notable_shapes())

    def adopt(self, notable: WriteSearch) -> None:
        assert isinstance(self._groups, FoldingGrouper) and isinstance(notable._groups, FoldingGrouper)
        self._groups.remove(notable._filter.shapes.__contains__)  # an example may be among them
        self._groups.adopt(notable._groups)

    def report(self, log: Log | None = None) -> WritesReport:
        """Reads the tags of the listed queries from `log`, since summaries lack them."""
        groups, more = self._groups.ranked()
        since = format_time(self._complete_since_ms) if self._complete_since_ms > self._filter.from_ms else None
        changed = {change.name for group in groups for _, change in group.changes.values()}
        unknown = sorted(describe_name(name) for name in self._unseen if str(name) not in changed)
        tags = read_tags(log, [one for one in groups if one.queries == 1]) if log and self._has_tags else {}
        rows = [structs.replace(self._row(group), tags=tags.get(group.query, UNSET)) for group in groups]
        for at, statement in self._variants.examples(groups) if self._variants else ():
            rows[at] = structs.replace(rows[at], variants=Variants.of(statement))
        return WritesReport(since, rows, more, unknown, self._unknown_origin or UNSET, dict(self._jobs) or UNSET)

    def _row(self, group: WriteGroup) -> WriteRow:
        inserted, changed, deleted = total_rows(group.tables.values())
        row = WriteRow(
            query=str(group.query_id(self._filter.key)),
            time=format_time(group.first_ms),
            until=format_time(group.last_ms),
            user=group.origin.user,
            address=group.origin.address,
            text=group.origin.text,
            queries=group.queries,
            tables=sorted({str(self._names[table_id]) for table_id in group.tables if table_id in self._names}),
            inserted=inserted,
            changed=changed,
            deleted=deleted,
            changes=[
                ChangeRow(change.change, change.what, change.name, log_index, change.definition)
                for log_index, change in group.changes.values()
            ],
        )
        if not isinstance(group, FoldedGroup):
            return row
        totals = group.totals
        largest = LargestQuery(str(group.with_limits(totals.largest, self._filter.key)), totals.largest_rows)
        address = min(totals.addresses) if len(totals.addresses) == 1 else ""
        shown = largest if largest.rows >= MIN_LARGEST_ROWS else UNSET
        return structs.replace(row, address=address, addresses=len(totals.addresses), largest=shown)

    def searched(self) -> tuple[dict[int, list[str]], int, dict[int, int]]:
        """Returns the names of the listed tables, the period's first entry, and the first that each table may show."""
        tables = {table_id: [str(name)] for table_id, name in self._names.items() if self._has_table(table_id)}
        readable = {table_id: self._filter.readable_since.get(self._uuids[table_id], 0) for table_id in tables}
        return tables, self._since_index, readable

    def renamed_tables(self) -> set[str]:
        """The UUIDs of tables whose writes were hidden under an earlier name, though their last name is requested."""
        names, writes_filter = self._names, self._filter
        return {
            self._uuids[one] for one in self._hidden_by_name if one in names and writes_filter.has_table(names[one])
        }

    def unknown_tables(self) -> list[TableName]:
        """Returns the requested tables whose names were never seen."""
        known = set(self._names.values())
        return [name for name in self._filter.tables if name.table and name not in known]

    def mark_incomplete_before(self, time_ms: int) -> None:
        self._complete_since_ms = max(self._complete_since_ms, time_ms)

    def _needs_run(self, run: KeyFilter) -> bool:
        self._has_tags |= bool(run.has_tags)
        return run.last_index >= self._first_index or (
            run.last_index > self._filter.after_index
            and overlaps(run, self._filter.from_ms, sys.maxsize, self._corrections)
        )

    def _needs_entries(self, columns: QueryColumns) -> Column:
        follows = self._follows_period(columns)
        return follows if self._rows is None else follows | columns.is_among(self._rows.log_indexes)

    def _follows_period(self, columns: QueryColumns) -> Column:
        """Marks the entries that `_read_ahead` needs."""
        is_later = (columns.time_ms > self._filter.to_ms) | (columns.log_index > self._filter.last_index)
        self._end_index = int(columns.log_index[is_later].min(initial=self._end_index))
        return (columns.log_index >= self._end_index) & (columns.log_index - LOOKAHEAD_ENTRIES <= self._end_index)

    def _process_records(self, columns: QueryColumns) -> None:
        """Does for summarized queries what `_process_entry` does."""
        from rewinddb.history.queries.write_series import SeriesCounter  # imports NumPy

        writes_filter, columns = self._filter, columns.between(0, self._end_index - 1)
        without_user = columns.has_client("") & (columns.log_index >= self._first_index)
        for record in columns[without_user].last_of_each().records():
            self._record_bulk_writer(columns.part(record))
        columns = columns[(columns.time_ms >= writes_filter.from_ms) & (columns.log_index > writes_filter.after_index)]
        self._since_index = int(columns.log_index.min(initial=self._since_index))
        if (client := (writes_filter.user, writes_filter.address)) != (None, None):
            columns = columns[columns.has_client(*client)]
        if writes_filter.shapes:
            columns = columns[columns.has_text(text for _, text in writes_filter.shapes)]
            columns = columns[columns.has_shape(writes_filter.shapes)]
        self._series = self._series or SeriesCounter(
            self._groups,
            self._variants,
            self._count_rows,
            is_each=writes_filter.is_each,
            hides=writes_filter.hides_rows,
        )
        self._series.add(columns, self._since_index)

    def _record_names(self, catalog: Catalog, tables: Iterable[Table] | None = None) -> None:
        """Records the current names of some tables, or of all."""
        for table in catalog.tables.values() if tables is None else tables:
            table_id = table.table_id
            if not is_scratch(catalog.databases_by_uuid[table.database]):
                name = table_name(catalog, table)
                if table.uuid in self._filter.table_uuids:
                    self._selected_names[self._names.get(table_id)] -= 1
                    self._selected_names[name] += 1
                self._names[table_id] = name
                if self._unseen and (self._filter.readable is None or table.uuid in self._filter.readable):
                    self._unseen -= {name, TableName(name.database)}
            self._uuids[table_id] = table.uuid
            self._listed_tables.pop(table_id, None)

    def _process_entry(self, entry: ScannedEntry) -> None:
        is_within = entry.time_ms >= self._filter.from_ms and entry.log_index > self._filter.after_index
        if is_within and entry.log_index < self._since_index:
            self._since_index = entry.log_index
        for part in entry.queries:
            form = QueryForm.ONE_ROW if len(part.effects) == 1 else QueryForm.MANY_ROWS
            if part.effects and (packed := PutRows.of(part.effects[0])):
                query, origin = self._bulk.get(packed.table_id, (None, UNMARKED))
                part = part._replace(query=query or part.query, origin=origin)
                form = QueryForm.PACKED if query is None else QueryForm.ALONE
            elif entry.catalog_effects or (not displayed(part.origin).user and entry.log_index >= self._first_index):
                self._record_bulk_writer(part)
            if not is_within or (self._filter.shapes and displayed(part.origin).shape not in self._filter.shapes):
                continue
            self._has_tags |= bool(part.tags)
            if self._filter.tags and not has_tags(part.tags, self._filter.tags):
                continue
            attribution = attribute(part.origin, self._filter.user, self._filter.address)
            if attribution is Attribution.MATCH:
                is_alone = self._filter.is_each or entry.catalog_effects or isinstance(part.origin, UnknownOrigin)
                self._count_query(part, entry, QueryForm.ALONE if is_alone else form)
            elif attribution is Attribution.UNKNOWN:
                self._unknown_origin += sum(map(sum, self._count_rows(part).values()))
        self._groups.trim()
        if self._variants is not None:
            self._variants.trim()

    def _read_ahead(self, later: Iterator[ScannedEntry], last_index: int) -> None:
        """Marks the groups whose queries wrote after the time range; all of them if too much log follows to check."""
        reached = 0
        with suppress(RewindError):  # the listing needs none of these entries, so damage only makes it conservative
            for entry in takewhile(lambda one: one.log_index - LOOKAHEAD_ENTRIES < self._end_index, later):
                for part in entry.queries:
                    self._groups.truncate(part.query, displayed(part.origin))
                reached = entry.log_index
        if reached < last_index:
            self._groups.truncate_all()

    def _record_bulk_writer(self, part: QueryEffects) -> None:
        """Records who writes a table's packed rows: the restore that created it, or the replication that wrote it."""
        for made in CreateTable.among(part.effects):
            self._bulk[made.table_id] = part.query, part.origin
        for table_id in written_tables(part.effects) if part.origin != UNMARKED else ():
            self._bulk[table_id] = None, part.origin

    def _count_query(self, part: QueryEffects, entry: ScannedEntry, form: QueryForm) -> None:
        writes_filter, log_index, time_ms = self._filter, entry.log_index, entry.time_ms
        counts, origin = self._count_rows(part), displayed(part.origin)
        if self._series is not None and part.query.entry < log_index:
            self._series.recall(part.query, origin)
        listed = [change for change in entry.changes if self._is_listed(change, origin)]
        if writes_filter.counts_jobs:
            self._jobs.update(change.what for change in listed if change.what in JOB_TABLES)
            listed = [change for change in listed if change.what not in JOB_TABLES]
        is_foldable = form in FOLDABLE and all(origin.shape)
        if self._filter.shapes and not is_foldable:
            return  # the first search has listed it
        is_absorbed = (
            is_foldable
            and counts
            and self._variants
            and self._variants.absorbs(part.query, origin, log_index, time_ms, counts)
        )
        if (counts or listed) and not is_absorbed:
            group = self._groups.add(part.query, origin, form, log_index, time_ms, counts, listed)
            group.is_truncated |= part.query.entry < self._since_index
        if writes_filter.hides_rows:
            rows = sum(map(SingleRowEffect.includes, part.effects))
            if sum(map(sum, counts.values())) < rows:
                self._groups.hide(part.query, origin, part.query.entry == log_index and not counts and not listed)

    def _count_rows(self, part: QueryEffects) -> dict[int, list[int]]:
        counts = {} if self._filter.only_drops else count_rows(part, self._has_table, self._has_row)
        if not (since := self._filter.readable_since):
            return counts
        return {one: rows for one, rows in counts.items() if part.query.entry >= since.get(self._uuids.get(one, ""), 0)}

    def _is_named(self, table_id: int) -> bool:
        writes_filter, name = self._filter, self._names.get(table_id)
        return (
            not writes_filter.tables
            or self._uuids.get(table_id) in writes_filter.table_uuids
            or (name is not None and writes_filter.has_table(name))
        )

    def _has_table(self, table_id: int) -> bool:
        if (cached := self._listed_tables.get(table_id)) is not None:
            return cached
        is_named, readable = self._is_named(table_id), self._filter.readable
        if not is_named and table_id in self._names:
            self._hidden_by_name.add(table_id)
        self._listed_tables[table_id] = has = is_named and (readable is None or self._uuids.get(table_id) in readable)
        return has

    def _is_listed(self, change: CatalogChange, origin: Origin) -> bool:
        """Whether a catalog change is listed. Of those that no user made, only drops are."""
        writes_filter = self._filter
        if writes_filter.readable is not None or self._has_row is not None or change.what == UNDOS:
            return False
        if not origin.user and (change.change != DROPPED or change.what not in (DATABASE, TABLE, INDEX)):
            return False
        parts = change.name.split(".")
        name = TableName(parts[0], parts[1] if len(parts) > 1 else None)
        if writes_filter.only_drops:
            return change.change == DROPPED and change.what in (DATABASE, TABLE) and writes_filter.has_table(name)
        return writes_filter.has_table(name) or self._selected_names[name] > 0


def read_tags(log: Log, groups: Sequence[WriteGroup]) -> dict[QueryId, Tags]:
    """Returns the tags of the first query of each group, where it has any."""
    firsts, queries = {group.first_index for group in groups}, {group.query for group in groups}
    indexes, found = IndexRanges((index, index) for index in firsts), dict[QueryId, Tags]()
    only = RowFilter(lambda run: bool(run.has_tags) and (indexes.after(run.first_index - 1) or 0) <= run.last_index)
    with rejecting_malformed_effects():
        for first, last in log.ranges.between(min(firsts, default=1), max(firsts, default=0)):
            for log_index, _, _, payload in log.read(first, last, only=only):
                if log_index in firsts and payload:
                    parts = OriginReader().read(log_index, decode_stored(payload).effects)
                    found |= {part.query: part.tags for part in parts if part.tags and part.query in queries}
    return found


def _renamed_by(effects: Iterable[Effect], catalog: Catalog) -> Iterator[Table]:
    """Yields the tables of `catalog` that these effects may have given a name."""
    for effect in effects:
        match named(effect):
            case CreateTable(table_id) | AlterTable(table_id) if table_id in catalog.tables:
                yield catalog.tables[table_id]
            case RenameDatabase(uuid) if uuid in catalog.databases_by_uuid:
                yield from catalog.databases_by_uuid[uuid].tables.values()
