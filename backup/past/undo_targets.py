"""Finds in the log the writes that an undo targets: by query ID, or all of a user or an address.

A query is known by its origin mark (model/origin). Writes without one are found only by their ID.
"""

from __future__ import annotations

import mmap
from array import array
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.entries import sound_effects
from rewinddb.backup.past.history import KnownSpan
from rewinddb.backup.past.table_lineage import TableLineage
from rewinddb.backup.selection import TableName, parse_name
from rewinddb.backup.vaults.timeline import Step, Walk, format_time
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.clock_steps import Wrong, right_ms
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.origin import CHAPTER_ENTRIES, UNKNOWN, Origin, OriginReader, QueryEffects, QueryName

ROW_KINDS: Final = (PUT_ROW, DELETE_ROW)
MARKS: Final = 1 << 24  # slots in the `Touched` filter; a million rows fill 6 % of them
ENTRY_ROWS: Final = 1 << 24  # more than an entry can write
MOST_KNOWN: Final = 1000  # origins that are summarized
MOST_LISTED: Final = 20  # queries that are described one by one
PROGRESS_EVERY: Final = 1000  # entries


class NotInLog(RewindError):
    """The log that is known does not hold what is asked for."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class UndoFilter:
    """Selects the writes to undo: by query ID, or by user and/or address between two times.

    Attributes:
        tables, keys: only writes to these tables or databases, and to these rows.
        table_uuids: the tables that have one of those names now, and those that they replaced.
        owner: the queries must belong to this user.
    """

    names: tuple[QueryName, ...] = ()
    user: str | None = None
    address: str | None = None
    from_ms: int = 0
    to_ms: int = 0
    tables: Collection[TableName] = ()
    table_uuids: Collection[str] = ()
    keys: Collection[bytes] = ()
    owner: str | None = None

    @classmethod
    def parse(cls, job: Mapping[str, Any]) -> UndoFilter:
        """Parses the fields of a job. Raises BadSetting."""
        return cls(
            tuple(QueryName.parse(name) for name in job["queries"]),
            job["user"],
            job["address"],
            job["from_ms"],
            job["to_ms"],
            frozenset(map(parse_name, job.get("tables", ()))),
            frozenset(job.get("table_uuids", ())),
            frozenset(map(bytes.fromhex, job.get("keys", ()))),
            job.get("owner"),
        )

    @property
    def first_index(self) -> int:
        """The first entry that can be targeted; 0 for a filter by time."""
        return min((name.entry for name in self.names), default=0)


class Touched:
    """A fixed-size filter of the touched keys, with false positives but no false negatives."""

    def __init__(self) -> None:
        self._marks = mmap.mmap(-1, MARKS)  # zeroed page by page, as it is used

    def add(self, key: bytes) -> None:
        self._marks[hash(key) % MARKS] = 1

    def may_have(self, key: bytes) -> bool:
        """Always true for a key that was added."""
        return self._marks[hash(key) % MARKS] == 1


@dataclass(slots=True)
class Summary:
    """The summary of one query ID, or of all queries of one origin."""

    query: str
    origin: Origin
    first_ms: int
    newest: QueryName
    last_ms: int = 0
    queries: int = 0
    rows: int = 0

    def as_plain(self) -> dict[str, Any]:
        user, address, text = self.origin
        return {
            "query": self.query,
            "time": format_time(self.first_ms),
            "until": format_time(self.last_ms),
            "user": user,
            "address": address,
            "text": text,
            "queries": self.queries,
            "rows": self.rows,
        }


class UndoTargets:
    """Collects the targeted writes. `places` holds their positions (see `place_of`) in log order."""

    def __init__(self, criteria: UndoFilter, wrong: Sequence[Wrong]) -> None:
        self.places = array("Q")
        self.touched = Touched()
        self.tables: dict[int, dict[str, Any]] = {}  # as of the time of the writes
        self.lineage = TableLineage()
        self._summaries: dict[Hashable, Summary] = {}
        self._more_queries = 0  # queries beyond MOST_KNOWN, which are only counted
        self._criteria = criteria
        self._wrong = wrong
        self._singles: dict[QueryName, list[QueryName]] = {}  # query -> the IDs that name it
        for name in criteria.names:
            if not name.last:
                self._singles.setdefault(QueryName(name.entry, name.place), []).append(name)
        self._ranges = [name for name in criteria.names if name.last]
        self._origins: dict[QueryName, Origin] = {}  # of the first query of each range
        self._seen: set[Hashable] = set()  # IDs whose queries are in the log
        self._with_rows: set[Hashable] = set()  # IDs that wrote rows, whether or not the filter matches them
        self._packed: set[Hashable] = set()  # IDs that wrote packed rows
        self._selected: dict[int, bool] = {}  # cache: table ID -> whether the filter matches it

    def read(self, spans: Iterable[KnownSpan], last_index: int, progress: Progress) -> None:
        """Reads the log. Raises NotInLog unless every query ID refers to row writes."""
        origins, first = OriginReader(), max(self._criteria.first_index - CHAPTER_ENTRIES, 0)
        for span in spans:
            walk = Walk(span.plan, span.read(span.plan), unpacks=False)
            self.lineage.note_tables(walk.catalog)
            with sound_effects():
                for step in walk:
                    if step.catalog_effects:
                        self.lineage.note_entry(step, walk.catalog)
                        self._selected.clear()
                    if step.log_index >= first:
                        self._look(step, origins.read(step.log_index, step.effects), walk.catalog)
                    if step.log_index % PROGRESS_EVERY == 0:
                        progress("log", step.log_index - first, last_index - first)
        for name in self._criteria.names:
            if name not in self._with_rows or (name.last and name in self._packed):
                raise self._not_found(name)

    def as_plain(self) -> dict[str, Any]:
        """The summary for the server."""
        known = list(self._summaries.values())
        return {
            "queries": [summary.as_plain() for summary in known[:MOST_LISTED]],
            "more_queries": self._more_queries + sum(summary.queries for summary in known[MOST_LISTED:]),
            "tables": self.tables,
            "changes": len(self.places),
            "unattributed": [summary.query for summary in known if summary.origin == UNKNOWN][:MOST_LISTED],
        }

    def _look(self, step: Step, parts: Sequence[QueryEffects], catalog: Catalog) -> None:
        time_ms = right_ms(self._wrong, step.log_index, step.time_ms) if self._wrong else step.time_ms
        matches = [self._names_of(part, time_ms) for part in parts]
        if not any(matches):
            return
        position = place_of(step.log_index, 0)
        for part, names in zip(parts, matches, strict=True):
            rows = list(enumerate((effect for effect in part.effects if effect[0] in ROW_KINDS), position))
            position += len(rows)
            if names and self._criteria.owner not in (None, part.origin.user):
                raise BadSetting("Only `admin` may undo queries of others.")
            if self._criteria.names:
                self._seen.update(names)
                if part.effects and part.effects[0][0] == PUT_ROWS:
                    self._packed.update(names)
            targeted: dict[int, Effect] = {}
            for name in names:
                found = self._rows_of(name, rows, step.log_index, catalog)
                if new := [(at, effect) for at, effect in found if at not in targeted]:  # IDs may overlap
                    self._summarize(name, part, time_ms, len(new), step.log_index)
                    targeted.update(new)
            self.places.extend(sorted(targeted))
            self._touch(targeted.values(), catalog, part.query)

    def _names_of(self, part: QueryEffects, time_ms: int) -> Sequence[Hashable]:
        """Returns the IDs that cover a query or, for a filter by user or address, its origin if that matches."""
        criteria = self._criteria
        if criteria.names:
            names = self._singles.get(part.query, [])
            for name in self._ranges:
                if part.query[:2] == name[:2]:
                    self._origins[name] = part.origin
                if self._origins.get(name) == part.origin and name.covers(part.query):
                    names = [*names, name]
            return names
        origin = part.origin
        is_match = (
            criteria.from_ms <= time_ms <= criteria.to_ms
            and criteria.user in (None, origin.user)
            and criteria.address in (None, origin.address)
        )
        return (origin,) if is_match and origin.user else ()

    def _rows_of(
        self, name: Hashable, rows: list[tuple[int, Effect]], log_index: int, catalog: Catalog
    ) -> list[tuple[int, Effect]]:
        """Filters a query's (position, effect) pairs by the limits of its ID and of the filter."""
        criteria = self._criteria
        if isinstance(name, QueryName):
            if name.tables or name.key or name.entries:
                rows = [row for row in rows if name.includes(log_index, row[1][1], row[1][2])]
            if rows:
                self._with_rows.add(name)
        if criteria.keys:
            rows = [row for row in rows if row[1][2] in criteria.keys]
        return [row for row in rows if self._has_table(row[1][1], catalog)] if criteria.tables else rows

    def _has_table(self, table_id: int, catalog: Catalog) -> bool:
        if table_id not in self._selected:
            table = catalog.tables.get(table_id)
            self._selected[table_id] = (
                table is None  # it may match; `_touch` reports that its rows are not known
                or table.uuid in self._criteria.table_uuids
                or any(name in self._criteria.tables for name in _names_of_table(catalog, table))
            )
        return self._selected[table_id]

    def _summarize(self, name: Hashable, part: QueryEffects, time_ms: int, rows: int, log_index: int) -> None:
        summary = self._summaries.get(name)
        is_new = summary is None or part.query.entry == log_index or part.query > summary.newest
        if summary is None:
            if len(self._summaries) >= MOST_KNOWN and not self._criteria.names:
                self._more_queries += 1
                return
            query = str(name if isinstance(name, QueryName) else part.query)
            summary = self._summaries[name] = Summary(query, part.origin, time_ms, part.query)
        summary.last_ms = time_ms
        summary.newest = max(summary.newest, part.query)
        summary.queries += is_new
        summary.rows += rows

    def _touch(self, rows: Iterable[Effect], catalog: Catalog, query: QueryName) -> None:
        for effect in rows:
            self.touched.add(effect[2])
            known = self.tables.get(effect[1])
            if known is None:
                table = catalog.tables.get(effect[1])
                if table is None:
                    raise NotInLog(f"The rows that there were before query {query} are not known.")
                self.tables[effect[1]] = known = {
                    "uuid": table.uuid,
                    "database": table.database,
                    "name": str(_names_of_table(catalog, table)[0]),
                    "primary_key": table.primary_key,
                    "rows": 0,
                }
            known["rows"] += 1

    def _not_found(self, name: QueryName) -> NotInLog:
        if name in self._seen:
            return NotInLog(
                f"Query {name} did not write rows that an undo can revert.",
                "`rewinddb undrop` restores dropped tables and databases, `rewinddb restore` any earlier state.",
            )
        return NotInLog(f"The log knows of no query {name}.", "`rewinddb writes` lists those that can be undone.")


def _names_of_table(catalog: Catalog, table: Table) -> tuple[TableName, TableName]:
    """The names that select a table: its own, and that of its database."""
    database = catalog.databases_by_uuid[table.database].name
    return TableName(database, table.name), TableName(database)


def place_of(log_index: int, number: int) -> int:
    """Returns the global position of the `number`th row effect of an entry."""
    return log_index * ENTRY_ROWS + number
