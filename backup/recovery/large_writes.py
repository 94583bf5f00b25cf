"""Finds the queries that changed or deleted unusually many rows, for `rethinkdb.activity`.

Each origin is reported once per day, by its largest query, so that a frequent job does not hide a single mistake.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

import msgspec

from rewinddb.backup.recovery.query_scan import (
    CHANGED,
    DELETED,
    ROW_KINDS,
    count_rows,
    table_name,
    total_rows,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import UNKNOWN, OriginReaderState, QueryEffects
from rewinddb.model.scratch_databases import is_scratch

MIN_ROWS: Final = 20  # rows that a query must change or delete to count as large
MAX_PER_DAY: Final = 20
MAX_REPORTED: Final = 50
IDLE_ENTRIES: Final = 4096  # a query counts as finished after this many entries without a write
DAY_MS: Final = 86_400_000


class LargeWriteRow(msgspec.Struct, frozen=True):
    """A `LargeWrite` as `rethinkdb.activity` shows it."""

    query: str
    time: str
    user: str
    address: str
    text: str
    tables: list[str]
    times: int
    inserted: int
    changed: int
    deleted: int


class LargeWrite(msgspec.Struct, array_like=True):
    """The writes of one query.

    Attributes:
        tables: name -> rows inserted, changed and deleted.
        times: number of large queries of its origin on that day.
    """

    query: str
    time_ms: int
    user: str
    address: str
    text: str
    tables: dict[str, list[int]] = {}
    last_index: int = 0
    times: int = 1

    @property
    def rows(self) -> int:
        """The number of existing rows that were changed or deleted."""
        return sum(counts[CHANGED] + counts[DELETED] for counts in self.tables.values())

    def as_row(self) -> LargeWriteRow:
        origin, counts = (self.user, self.address, self.text), total_rows(self.tables.values())
        return LargeWriteRow(self.query, format_time(self.time_ms), *origin, list(self.tables), self.times, *counts)


class LargeWrites(msgspec.Struct):
    """The large writes up to some log entry.

    Attributes:
        origins: the state of the `OriginReader`.
        running: multi-row queries that may continue, by query ID.
        days: Unix day -> its largest writes.
    """

    origins: OriginReaderState = (0, {}, {})
    running: dict[str, LargeWrite] = {}
    days: dict[int, list[LargeWrite]] = {}

    def within(self, from_ms: int, to_ms: int) -> list[LargeWriteRow]:
        """Returns the largest writes in a time range, largest first."""
        days = range(from_ms // DAY_MS, (to_ms - 1) // DAY_MS + 1)
        found = [
            write
            for day, writes in self.days.items()
            if day in days
            for write in writes
            if from_ms <= write.time_ms < to_ms
        ]
        return [write.as_row() for write in sorted(found, key=attrgetter("rows"), reverse=True)[:MAX_REPORTED]]


class LargeWriteDetector:
    """Updates `LargeWrites` entry by entry. The caller maintains its `origins`."""

    def __init__(self, state: LargeWrites) -> None:
        self._state = state

    def read(self, log_index: int, time_ms: int, queries: Sequence[QueryEffects], catalog: Catalog) -> None:
        """Processes the next entry. `catalog` is the catalog after it."""
        state = self._state
        for part in queries:
            if part.origin == UNKNOWN:
                continue  # older logs record neither the query nor which rows were new
            if part.query.entry == log_index and len(part.effects) == 1 and part.effects[0][0] in ROW_KINDS:
                continue  # the common case; a query that continues is picked up at its next write
            name = str(part.query)
            write = state.running.get(name)
            if write is None:
                write = state.running[name] = LargeWrite(name, time_ms, *part.origin)
                if part.query.entry != log_index:  # its first row was skipped; assume that it was like this one
                    _add(write.tables, part._replace(effects=part.effects[:1]), catalog)
            write.last_index = log_index
            was_large = write.rows >= MIN_ROWS
            _add(write.tables, part, catalog)
            if write.rows >= MIN_ROWS:
                _record(state.days.setdefault(write.time_ms // DAY_MS, []), write, was_large)
        if log_index % IDLE_ENTRIES == 0:
            over = log_index - IDLE_ENTRIES
            state.running = {name: write for name, write in state.running.items() if write.last_index > over}


def _add(tables: dict[str, list[int]], part: QueryEffects, catalog: Catalog) -> None:
    """Adds a query's rows in one entry, except those of unknown tables and unfinished restores."""
    visible = {
        table_id: str(table_name(catalog, table))
        for table_id in {effect[1] for effect in part.effects if effect[0] in ROW_KINDS}
        if (table := catalog.tables.get(table_id)) and not is_scratch(catalog.databases_by_uuid[table.database])
    }
    for table_id, counts in count_rows(part, visible.__contains__).items():
        tables[visible[table_id]] = total_rows([counts, tables.get(visible[table_id], (0, 0, 0))])


def _record(of_day: list[LargeWrite], write: LargeWrite, was_large: bool) -> None:
    """Adds a query to the largest of its day, or merges it with the existing record of its origin."""
    for at, other in enumerate(of_day):
        if (other.user, other.text) == (write.user, write.text):
            times = other.times + (not was_large)
            of_day[at] = write if write.query == other.query or write.rows > other.rows else other
            of_day[at].times = times
            return
    of_day.append(write)
    if len(of_day) > MAX_PER_DAY:
        of_day.remove(min(of_day, key=attrgetter("rows")))
