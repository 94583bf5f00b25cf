"""Finds in the log who wrote what between two times. `write_lines` groups the queries and gives them their IDs."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any, Final

from rewinddb.backup.recovery.combined_log import with_local_fallback
from rewinddb.backup.recovery.history import HistorySpan, combined_spans, is_placeholder, with_known_tables
from rewinddb.backup.recovery.image_rows import image_catalog
from rewinddb.backup.recovery.local_log import LocalLogInfo, local_history
from rewinddb.backup.recovery.log_entries import LogEntry, rejecting_malformed_effects
from rewinddb.backup.recovery.sources import job_vault_history
from rewinddb.backup.recovery.write_groups import QueryShape, WriteGroup, WriteGrouper
from rewinddb.backup.vaults.plan import NoBaseImage, StopPoint
from rewinddb.backup.vaults.recovery_target import DecodedEntry, LogWalk
from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog_changes import DATABASE, DROPPED, INDEX, TABLE, CatalogChange, describe_change
from rewinddb.model.clock_steps import SkewedRange, corrected_ms, skewed_ranges
from rewinddb.model.effect import DELETE_ROW, PUT_ROWS, Effect, Kind, has_row_effects, packed_contents
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import UNKNOWN, WINDOW_BYTES, WINDOW_ENTRIES, Origin, OriginReader, QueryEffects, QueryId
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName, parse_name
from rewinddb.server.jobs.pipe import ServerPipe

PROGRESS_EVERY: Final = 1000  # entries
LOOK_AHEAD_ENTRIES: Final = 4096  # entries read after the time range, to find queries that continued

UNDOS: Final = "undos"  # an undo is listed by the rows that it writes; a dry run writes none

INSERTED, CHANGED, DELETED = range(3)


@dataclass(frozen=True, slots=True)
class WritesFilter:
    """A request to `rethinkdb.writes`.

    Attributes:
        tables: table and database names; empty for all.
        table_uuids: tables that are selected whatever their name was at the time.
        readable: UUIDs of the tables that may be shown. None allows all, and catalog changes too.
        is_each: one line per query.
        largest: sort by rows instead of time.
        only_drops: list only drops of tables and databases.
    """

    from_ms: int
    to_ms: int
    tables: Collection[TableName] = ()
    table_uuids: frozenset[str] = frozenset()
    readable: Collection[str] | None = None
    user: str | None = None
    address: str | None = None
    key: bytes | None = None
    is_each: bool = False
    largest: bool = False
    limit: int = 1000
    only_drops: bool = False

    @classmethod
    def parse(cls, job: Mapping[str, Any]) -> WritesFilter:
        """Parses the fields of a job. Raises BadSetting."""
        return cls(
            job["from_ms"],
            job["to_ms"],
            [parse_name(name) for name in job["tables"]],
            frozenset(job.get("table_uuids", ())),
            None if job.get("readable") is None else frozenset(job["readable"]),
            job["user"],
            job["address"],
            None if job["key"] is None else primary_key_bytes(job["key"][0]),
            job["each"],
            job["largest"],
            job["limit"],
            job.get("drops", False),
        )

    def has_table(self, name: TableName) -> bool:
        return not self.tables or name in self.tables or TableName(name.database) in self.tables


def find_writes(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: lists the queries that wrote in a time range.

    Fields: those of `WritesFilter`, with `key` as [key] or None and `each` for `is_each`; vault or None; log. Raises
    NoBaseImage if a requested table may be older than the known history.

    Returns:
        since: the start of the complete history, if that is later than requested.
        writes: the lines.
        more: the number of lines omitted.
    """
    writes_filter = WritesFilter.parse(job)
    info = LocalLogInfo.parse(job["log"])
    vault = with_local_fallback(job_vault_history(job), info)
    own = local_history(info)
    spans = combined_spans(vault, own, StopPoint(time_ms=writes_filter.from_ms))
    first = spans[0].plan.image.log_index
    if first:  # the origins of queries are defined up to CHAPTER_ENTRIES earlier
        spans = combined_spans(vault, own, StopPoint(index=max(first - WINDOW_ENTRIES, 0)))
    found = WriteSearch(writes_filter, skewed_ranges(info.clock_steps))
    found.read(spans, line)
    if renamed := found.renamed_tables():  # renamed, then dropped, so the server does not know them
        found = WriteSearch(
            replace(writes_filter, table_uuids=writes_filter.table_uuids | renamed), skewed_ranges(info.clock_steps)
        )
        found.read(spans, line)
    if is_placeholder(spans[0].plan.image) and (unknown := found.unknown_table()):
        raise NoBaseImage(f"Writes to {unknown} cannot be identified: the table may be older than this server's log.")
    return found.as_plain()


class WriteSearch:
    """Reads the log, and keeps what matches the filter."""

    def __init__(self, writes_filter: WritesFilter, corrections: Sequence[SkewedRange] = ()) -> None:
        self._filter = writes_filter
        self._corrections = corrections
        self._origins = OriginReader()
        self._groups = WriteGrouper(writes_filter.limit, writes_filter.largest)
        self._since_index = 0  # the first entry in the requested time range
        self._complete_since_ms = 0  # the time since which the log has no gap
        self._names: dict[int, TableName] = {}  # each table's last name
        self._uuids: dict[int, str] = {}
        self._listed_tables: dict[int, bool] = {}
        self._hidden_by_name: set[int] = set()  # tables whose writes were hidden because of their name
        # The writer of each table's packed rows, which have no origin marks.
        self._bulk: dict[int, tuple[QueryId | None, Origin]] = {}

    def read(self, spans: Iterable[HistorySpan], line: ServerPipe) -> None:
        """Reads the log of the spans, which are in order."""
        spans = list(spans)
        first, last = spans[0].plan.image.log_index, spans[-1].plan.last_index
        for span in reversed(spans):  # where a server's own log begins late, only later base backups have the names
            self._record_names(image_catalog(span.plan.image))
        is_over, ended = False, Catalog()
        for span in spans:
            if not span.is_contiguous and not is_over:
                self._complete_since_ms = span.plan.image.time_ms
            if is_placeholder(span.plan.image):
                span = with_known_tables(span, ended)
            walk = LogWalk(span.plan, self._skip_old_rows(span.read(span.plan)), expand_rows=False)
            changes: list[CatalogChange] = []

            def before(log_index: int, effect: Effect, walk: LogWalk = walk, changes: list[Any] = changes) -> None:
                change = describe_change(walk.catalog, effect)
                if change is not None:
                    changes.append(change)

            walk.before = before
            self._record_names(walk.catalog)
            steps = iter(walk)
            with rejecting_malformed_effects():
                for step in steps:
                    if step.catalog_effects:
                        self._record_names(walk.catalog)
                    if not self._process_entry(step, changes):
                        if not is_over:
                            self._look_ahead(step, steps, last)
                        is_over = True
                        break
                    changes.clear()
                    if step.log_index % PROGRESS_EVERY == 0:
                        line.step("log", step.log_index - first, last - first)
            ended = walk.catalog

    def as_plain(self) -> dict[str, Any]:
        """Returns the job's result."""
        groups, more = self._groups.ranked()
        since = format_time(self._complete_since_ms) if self._complete_since_ms > self._filter.from_ms else None
        return {"since": since, "writes": list(map(self._group_json, groups)), "more": more}

    def _group_json(self, group: WriteGroup) -> dict[str, Any]:
        counts = [sum(of_table[kind] for of_table in group.tables.values()) for kind in range(3)]
        return {
            "query": str(group.query_id(self._filter.key)),
            "time": format_time(group.first_ms),
            "until": format_time(group.last_ms),
            **group.origin._asdict(),
            "queries": group.queries,
            "tables": sorted({str(self._names[table_id]) for table_id in group.tables if table_id in self._names}),
            "inserted": counts[INSERTED],
            "changed": counts[CHANGED],
            "deleted": counts[DELETED],
            "changes": [{**change._asdict(), "log_index": log_index} for log_index, change in group.changes.values()],
        }

    def renamed_tables(self) -> set[str]:
        """The UUIDs of tables whose writes were hidden under an earlier name, though their last name is requested."""
        names, writes_filter = self._names, self._filter
        return {
            self._uuids[one] for one in self._hidden_by_name if one in names and writes_filter.has_table(names[one])
        }

    def unknown_table(self) -> TableName | None:
        """Returns a requested table whose name was never seen, if any."""
        known = set(self._names.values())
        return next((name for name in self._filter.tables if name.table and name not in known), None)

    def _skip_old_rows(self, entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
        """Yields the entries, with row payloads emptied in those too old to define the origins of later queries."""
        window: deque[LogEntry] = deque()
        size = 0
        entries = iter(entries)
        for entry in entries:
            window.append(entry)
            size += len(entry[3])
            if corrected_ms(self._corrections, entry[0], entry[2]) >= self._filter.from_ms and entry[3]:
                break
            while len(window) > WINDOW_ENTRIES or (size > WINDOW_BYTES and len(window) > 1):
                log_index, raft_term, time_ms, payload = window.popleft()
                size -= len(payload)
                yield log_index, raft_term, time_ms, b"" if payload and has_row_effects(payload) else payload
        yield from window
        yield from entries

    def _record_names(self, catalog: Catalog) -> None:
        for table_id, table in catalog.tables.items():
            database = catalog.databases_by_uuid[table.database]
            if not is_scratch(database):
                self._names[table_id] = TableName(database.name, table.name)
            self._uuids[table_id] = table.uuid
        self._listed_tables.clear()

    def _process_entry(self, step: DecodedEntry, changes: Sequence[CatalogChange]) -> bool:
        """Processes an entry. Returns False if it is after the time range."""
        writes_filter = self._filter
        time_ms = corrected_ms(self._corrections, step.log_index, step.time_ms) if self._corrections else step.time_ms
        if time_ms > writes_filter.to_ms:
            return False
        is_within = time_ms >= writes_filter.from_ms
        if is_within and not self._since_index:
            self._since_index = step.log_index
        for part in self._origins.read(step.log_index, step.effects):
            form = QueryShape.ONE_ROW if len(part.effects) == 1 else QueryShape.MANY_ROWS
            if part.effects and part.effects[0][0] == PUT_ROWS:
                query, origin = self._bulk.get(part.effects[0][1], (None, UNKNOWN))
                part = part._replace(query=query or part.query, origin=origin)
                form = QueryShape.PACKED if query is None else QueryShape.ALONE
            elif not part.origin.user or step.catalog_effects:
                self._record_bulk_writer(part)
            if is_within and self._has_origin(part.origin):
                is_alone = writes_filter.is_each or step.catalog_effects or part.origin == UNKNOWN
                listed = changes if step.catalog_effects else ()
                self._count_query(part, time_ms, step.log_index, listed, QueryShape.ALONE if is_alone else form)
        self._groups.trim()
        return True

    def _look_ahead(self, first: DecodedEntry, later: Iterator[DecodedEntry], last_index: int) -> None:
        """Marks the lines whose queries wrote after the time range; all of them if too much log follows to check."""
        reached = 0
        with suppress(RewindError):  # the listing needs none of these entries, so damage only makes it conservative
            for step in islice(chain((first,), later), LOOK_AHEAD_ENTRIES):
                for part in self._origins.read(step.log_index, step.effects):
                    self._groups.truncate(part.query, part.origin)
                reached = step.log_index
        if reached < last_index:
            self._groups.truncate_all()

    def _record_bulk_writer(self, part: QueryEffects) -> None:
        """Records who writes a table's packed rows: the restore that created it, or the replication that wrote it."""
        for effect in part.effects:
            if effect[0] == Kind.CREATE_TABLE:
                self._bulk[effect[1]] = part.query, part.origin
            elif effect[0] < Kind.CREATE_DATABASE and part.origin != UNKNOWN:
                self._bulk[effect[1]] = None, part.origin

    def _has_origin(self, origin: Origin) -> bool:
        writes_filter = self._filter
        return writes_filter.user in (None, origin.user) and writes_filter.address in (None, origin.address)

    def _count_query(
        self, part: QueryEffects, time_ms: int, log_index: int, changes: Sequence[CatalogChange], form: QueryShape
    ) -> None:
        """Counts what a query did in an entry."""
        writes_filter = self._filter
        counts = {} if writes_filter.only_drops else self._counts(part)
        listed = [change for change in changes if self._is_listed(change, part.origin)]
        if counts or listed:
            group = self._groups.group_for(part.query, part.origin, form, log_index, time_ms)
            group.count(log_index, time_ms, counts, listed)
            group.is_truncated |= part.query.entry < self._since_index
        if writes_filter.tables or writes_filter.key is not None or writes_filter.readable is not None:
            rows = sum(effect[0] < PUT_ROWS for effect in part.effects)
            if sum(map(sum, counts.values())) < rows:
                self._groups.hide(part.query, part.origin, part.query.entry == log_index and not counts and not listed)

    def _counts(self, part: QueryEffects) -> dict[int, list[int]]:
        """Counts a query's inserts, changes and deletes in an entry by table. Inserts are attributed to the first."""
        counts: dict[int, list[int]] = {}
        new, key, listed = part.new, self._filter.key, self._listed_tables
        for effect in part.effects:
            kind, table_id = effect[0], effect[1]
            if kind >= Kind.CREATE_DATABASE:
                continue
            if not (listed[table_id] if table_id in listed else self._has_table(table_id)):
                continue
            if kind == PUT_ROWS:
                keys = packed_contents(effect)[0]
                rows, column = len(keys) if key is None else keys.count(key), INSERTED
            else:
                rows = key is None or effect[2] == key
                column = DELETED if kind == DELETE_ROW else INSERTED if new else CHANGED
                new -= column == INSERTED
            if rows:
                counts.setdefault(table_id, [0, 0, 0])[column] += rows
        return counts

    def _has_table(self, table_id: int) -> bool:
        writes_filter, name, uuid = self._filter, self._names.get(table_id), self._uuids.get(table_id)
        is_named = (
            not writes_filter.tables
            or uuid in writes_filter.table_uuids
            or (name is not None and writes_filter.has_table(name))
        )
        if not is_named and name is not None:
            self._hidden_by_name.add(table_id)
        self._listed_tables[table_id] = has = is_named and (
            writes_filter.readable is None or uuid in writes_filter.readable
        )
        return has

    def _is_listed(self, change: CatalogChange, origin: Origin) -> bool:
        """Whether a catalog change is listed. Of those that no user made, only drops are."""
        writes_filter = self._filter
        if writes_filter.readable is not None or writes_filter.key is not None or change.what == UNDOS:
            return False
        if not origin.user and (change.change != DROPPED or change.what not in (DATABASE, TABLE, INDEX)):
            return False
        parts = change.name.split(".")
        name = TableName(parts[0], parts[1] if len(parts) > 1 else None)
        if writes_filter.only_drops:
            return change.change == DROPPED and change.what in (DATABASE, TABLE) and writes_filter.has_table(name)
        return writes_filter.has_table(name) or any(
            known == name and self._uuids[table_id] in writes_filter.table_uuids
            for table_id, known in self._names.items()
        )
