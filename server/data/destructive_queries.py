"""Recognizes the queries of clients that drop a table, or delete or change much of one.

The leader counts rows as it proposes them. A finding is proposed directly after the write that makes it true, so a
later leader has it too. `server/alerts/accidents` decides which findings are reported.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from itertools import groupby
from operator import itemgetter
from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.effect import DELETE_ROW, Effect
from rewinddb.model.effect_types import DropDatabase, DropTable, RawEffect
from rewinddb.model.origin import ClientQuery, QueryId, WritingQuery
from rewinddb.model.provenance import record_of
from rewinddb.server.data.ports import LiveRows
from rewinddb.server.data.protected_history import PROTECTIONS, RunningWrites

MIN_ROWS: Final = 1000
MIN_SHARE: Final = 0.25  # of the table's rows
MAX_KEYS: Final = 100_000  # 8 MB; a later row counts each time that it is written
DAY_MS: Final = 86_400_000
DROPPED: Final = "dropped"
PROTECTED_BYTES: Final = 1 << 20  # of new versions; from here or MIN_ROWS on, a running query keeps its history
RECORD_GROWTH: Final = 1.25  # a finding is recorded again when its rows have grown by this factor


class DestructiveQuery(Document, frozen=True, kw_only=True):
    """What one query has done to one table, or to a database that it dropped. It holds no data of rows.

    Attributes:
        query: The query's ID, or the log index of a drop.
        shape: A digest of the user and the query's text.
        total_rows: The rows that the object had before the query.
        action: `dropped`, `deleted`, `changed`, or `deleted or changed`.
        is_final: The query is known to write no more.
        is_reported: The query has been reported, and has continued since.
    """

    query: str
    shape: str
    user: str
    address: str
    time_ms: int
    name: str
    total_rows: int
    rows: int
    action: str
    is_final: bool
    is_reported: bool = False

    @property
    def key(self) -> str:
        return f"{self.query} {self.name}"

    @property
    def first_index(self) -> int:
        return QueryId.parse(self.query).entry


FINDINGS: Final = Collection("destructive_queries", DestructiveQuery)  # those that await their report


def protected_entries(catalog: Catalog, since_ms: int) -> set[int]:
    """Returns the log indexes before which a checkpoint is needed for the accidents since a time."""
    return {
        *(one.first_index for one in PROTECTIONS.all(catalog).values() if one.time_ms >= since_ms),
        *(found.first_index for found in FINDINGS.all(catalog).values()),
        *(kept.log_index for kept in catalog.kept.values()),
    }


@dataclass(slots=True)
class Tally:
    """The existing rows of one object that a query has written so far."""

    name: str
    total_rows: int
    time_ms: int
    deleted: int = 0
    changed: int = 0
    distinct: int = 0
    keys: set[int] = field(default_factory=set)  # hashes of the first ones, since a query may write a row many times
    written_bytes: int = 0
    recorded_rows: int = 0
    is_drop: bool = False

    @property
    def rows(self) -> int:
        return min(self.distinct, self.total_rows)

    @property
    def is_destructive(self) -> bool:
        return self.is_drop or self.rows >= max(MIN_ROWS, MIN_SHARE * self.total_rows)

    def add(self, effects: Sequence[RawEffect]) -> None:
        deleted = list(map(itemgetter(0), effects)).count(DELETE_ROW)
        self.deleted += deleted
        self.changed += len(effects) - deleted
        if not deleted:
            self.written_bytes += sum(map(len, map(itemgetter(3), effects)))
        fresh = set(map(hash, map(itemgetter(2), effects))) - self.keys
        self.distinct += len(fresh)
        if len(self.keys) < MAX_KEYS:
            self.keys |= fresh


class DestructiveQueries:
    """Counts writes just before they are proposed. `newest_index` returns the log index of the last proposal."""

    def __init__(self, rows: LiveRows, now_ms: Callable[[], int], newest_index: Callable[[], int]) -> None:
        self.on_found: Callable[[Sequence[DestructiveQuery]], None] = lambda findings: None
        self.on_protected: Callable[[list[Effect]], None] = lambda effects: None
        self.running = RunningWrites()
        self._rows = rows
        self._now_ms = now_ms
        self._newest_index = newest_index
        self._unrecorded: dict[str, DestructiveQuery] = {}

    def take_unrecorded(self) -> list[DestructiveQuery]:
        """Returns the findings that have grown a little since `on_found` got them."""
        findings, self._unrecorded = self._unrecorded, {}
        return list(findings.values())

    def count_rows(self, query: WritingQuery, effects: Sequence[RawEffect]) -> Sequence[Tally]:
        """Counts effects that change or delete existing rows. Returns the large tallies, destructive or not."""
        large = {}
        if isinstance(query, ClientQuery):
            for table_id, group in groupby(effects, itemgetter(1)):
                if (tally := self._tally(query, table_id)) is not None:
                    tally.add(list(group))
                    if tally.rows >= MIN_ROWS or tally.written_bytes >= PROTECTED_BYTES:
                        large[table_id] = tally
        return list(large.values())

    def count_drops(self, query: WritingQuery | None, effects: Sequence[Effect]) -> Sequence[Tally]:
        """Like `count_rows`, for a change of the catalog. A client's change drops at most one table or database."""
        if not isinstance(query, ClientQuery):
            return ()
        catalog = self._rows.catalog
        tables = [table for one in DropTable.among(effects) if (table := catalog.tables.get(one.table_id))]
        if not any(map(self._is_worth_keeping, tables)):
            return ()
        is_database = any(map(DropDatabase.includes, effects))
        name = catalog.databases_by_uuid[tables[0].database].name if is_database else catalog.name_of(tables[0])
        rows = sum(self._rows.count(table.table_id) for table in tables)
        return [Tally(name, rows, self._now_ms(), distinct=rows, is_drop=True)]

    def record(self, query: WritingQuery, tallies: Sequence[Tally], *, is_last: bool) -> None:
        """Makes findings of destructive tallies, once the counted effects have been proposed."""
        newest = QueryId(self._newest_index())
        if tallies and query.entry and isinstance(query, ClientQuery):
            self._protect(query, is_last=is_last)
        for tally in (one for one in tallies if one.is_destructive):
            query_id = newest if tally.is_drop or not query.entry else QueryId(query.entry, query.position)
            found = _finding(query, query_id, tally, is_final=is_last)
            self._unrecorded[found.key] = found
            if isinstance(query, ClientQuery):
                query.on_last_write = partial(self._record_final, found)
            due_rows = min(RECORD_GROWTH * tally.recorded_rows, tally.total_rows)
            if is_last or (tally.rows >= due_rows and tally.rows != tally.recorded_rows):
                tally.recorded_rows = tally.rows
                self.on_found([self._unrecorded.pop(found.key)])

    def _protect(self, query: ClientQuery, *, is_last: bool) -> None:
        if is_last:
            self.running.ended(query.entry)
        elif effects := self.running.wrote(self._rows.catalog, query.entry, self._now_ms()):
            self.on_protected(effects)
        query.on_last_write = query.on_last_write or partial(self.running.ended, query.entry)

    def _record_final(self, found: DestructiveQuery) -> None:
        self.running.ended(found.first_index)
        self._unrecorded.pop(found.key, None)
        self.on_found([replace(found, is_final=True)])

    def _is_worth_keeping(self, table: Table) -> bool:
        created_ms = record_of(self._rows.catalog, table).created_ms
        is_young = created_ms is not None and self._now_ms() - created_ms < DAY_MS
        return self._rows.count(table.table_id) >= (MIN_ROWS if is_young else 1)

    def _tally(self, query: ClientQuery, table_id: int) -> Tally | None:
        """Returns None for a table that is too small."""
        if query.tallies is None:
            query.tallies = {}
        if table_id not in query.tallies:
            catalog, rows = self._rows.catalog, self._rows.count(table_id)
            if rows < MIN_ROWS:
                return None
            query.tallies[table_id] = Tally(catalog.name_of(catalog.tables[table_id]), rows, self._now_ms())
        tally: Tally = query.tallies[table_id]
        return tally


def _finding(query: WritingQuery, query_id: QueryId, tally: Tally, *, is_final: bool) -> DestructiveQuery:
    user, address = query.client
    actions = (word for word, rows in (("deleted", tally.deleted), ("changed", tally.changed)) if rows)
    return DestructiveQuery(
        query=str(query_id),
        shape=blake2b(repr((user, query.text)).encode(), digest_size=12).hexdigest(),
        user=user,
        address=address,
        time_ms=tally.time_ms,
        name=tally.name,
        total_rows=tally.total_rows,
        rows=tally.rows,
        action=DROPPED if tally.is_drop else " or ".join(actions),
        is_final=is_final,
    )
