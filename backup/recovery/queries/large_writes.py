"""Finds the queries that changed or deleted unusually many rows, for `rethinkdb.activity`.

Each origin is reported once per day, by its largest query, so that a frequent job does not hide a single mistake.

A loop of single-row queries is reported as one write, under an ID that covers them all. Ordinary traffic can look the
same, so loops are ranked separately and never displace a large query.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.query_scan import CHANGED, DELETED, count_rows, total_rows
from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect_types import SingleRowEffect
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import UNMARKED, Origin, QueryEffects, displayed
from rewinddb.model.scratch_databases import is_scratch

MIN_ROWS: Final = 20  # rows that a query must change or delete to count as large
MIN_LOOP_ROWS: Final = 100  # the same for a loop
MAX_LOOP_PAUSE_MS: Final = 5000
MAX_LOOP_MS: Final = 600_000  # a longer one is split, so that steady traffic counts as many loops and thus as routine
ROUTINE_TIMES: Final = 3
MAX_PER_DAY: Final = 20
MAX_SHAPES: Final = 5000  # that are counted for a day that is still being read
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
    queries: int
    inserted: int
    changed: int
    deleted: int


class LargeWrite(msgspec.Struct):
    """The writes of one query, or of a loop.

    Attributes:
        tables: name -> rows inserted, changed and deleted.
        times: number of large queries of its origin on that day.
        queries, last_ms: the number of a loop's queries, and the time of its last one.
    """

    query: str
    time_ms: int
    user: str
    address: str
    text: str
    tables: dict[str, list[int]] = {}
    last_index: int = 0
    times: int = 1
    queries: int = 1
    last_ms: int = 0

    @property
    def rows(self) -> int:
        """The number of existing rows that were changed or deleted."""
        return sum(counts[CHANGED] + counts[DELETED] for counts in self.tables.values())

    def as_row(self) -> LargeWriteRow:
        origin, counts = (self.user, self.address, self.text), total_rows(self.tables.values())
        query = self.query if self.queries == 1 else f"{self.query}..{self.last_index}"
        time = format_time(self.time_ms)
        return LargeWriteRow(query, time, *origin, list(self.tables), self.times, self.queries, *counts)


ByShape = dict[tuple[str, str], LargeWrite]


class LargeWrites(msgspec.Struct):
    """The large writes up to some log entry.

    Attributes:
        running: multi-row queries that may continue, by query ID.
        days: Unix day -> its largest writes.
        open_loops: loops that may continue, by origin.
        loops: Unix day -> its largest loops.
    """

    running: dict[str, LargeWrite] = {}
    days: dict[int, ByShape] = {}
    open_loops: dict[tuple[str, str, str], LargeWrite] = {}
    loops: dict[int, ByShape] = {}

    def within(self, from_ms: int, to_ms: int) -> list[LargeWriteRow]:
        """Returns the largest queries in a time range, largest first, followed by the largest loops."""
        days = range(from_ms // DAY_MS, (to_ms - 1) // DAY_MS + 1)

        def largest(by_day: dict[int, ByShape]) -> list[LargeWriteRow]:
            found = (write for day, writes in by_day.items() if day in days for write in _largest(writes).values())
            ranked = sorted((write for write in found if from_ms <= write.time_ms < to_ms), key=_rank, reverse=True)
            return [write.as_row() for write in ranked[:MAX_REPORTED]]

        return largest(self.days) + largest(self.loops)


class LargeWriteDetector:
    """Updates `LargeWrites` entry by entry."""

    def __init__(self, state: LargeWrites) -> None:
        self._state = state

    def read(self, log_index: int, time_ms: int, queries: Sequence[QueryEffects], catalog: Catalog) -> None:
        """Processes the next entry. `catalog` is the catalog after it."""
        state = self._state
        for part in queries:
            if part.origin == UNMARKED:
                continue  # older logs record neither the query nor which rows were new
            if part.query.entry == log_index and len(part.effects) == 1 and SingleRowEffect.includes(part.effects[0]):
                if not part.new and isinstance(part.origin, Origin):
                    self._extend_loop(log_index, time_ms, part, part.origin, catalog)
                continue  # the common case; a query that continues is picked up at its next write
            origin = displayed(part.origin)
            state.open_loops.pop(origin, None)  # a loop's ID would also cover this query
            name = str(part.query)
            write = state.running.get(name)
            if write is None:
                write = state.running[name] = LargeWrite(name, time_ms, *origin)
                if part.query.entry != log_index:  # its first row was skipped; assume that it was like this one
                    _add(write.tables, part._replace(effects=part.effects[:1]), catalog)
            write.last_index = log_index
            was_large = write.rows >= MIN_ROWS
            _add(write.tables, part, catalog)
            if write.rows >= MIN_ROWS:
                _record(state.days, write, was_large)
        if log_index % IDLE_ENTRIES == 0:
            over = log_index - IDLE_ENTRIES
            state.running = {name: write for name, write in state.running.items() if write.last_index > over}
            paused_ms = time_ms - MAX_LOOP_PAUSE_MS
            state.open_loops = {origin: loop for origin, loop in state.open_loops.items() if loop.last_ms >= paused_ms}
            for by_day in (state.days, state.loops):
                for day, writes in by_day.items():
                    if day < time_ms // DAY_MS - 1:
                        by_day[day] = _largest(writes)

    def _extend_loop(self, log_index: int, time_ms: int, part: QueryEffects, origin: Origin, catalog: Catalog) -> None:
        """Counts a query that changed or deleted one row."""
        state = self._state
        loop = state.open_loops.get(origin)
        if loop is None or time_ms - loop.last_ms > MAX_LOOP_PAUSE_MS or time_ms - loop.time_ms > MAX_LOOP_MS:
            loop = state.open_loops[origin] = LargeWrite(str(part.query), time_ms, *origin, queries=0)
        loop.queries += 1
        loop.last_index, loop.last_ms = log_index, time_ms
        was_large = loop.rows >= MIN_LOOP_ROWS
        _add(loop.tables, part, catalog)
        if was_large or loop.rows >= MIN_LOOP_ROWS:
            _record(state.loops, loop, was_large)


def _rank(write: LargeWrite) -> tuple[bool, int]:
    """Routine loops rank last, however large they are."""
    return write.queries == 1 or write.times < ROUTINE_TIMES, write.rows


def _add(tables: dict[str, list[int]], part: QueryEffects, catalog: Catalog) -> None:
    """Adds a query's rows in one entry, except those of unknown tables and unfinished restores."""
    visible = {
        table_id: str(table_name(catalog, table))
        for table_id in {write.table_id for write in SingleRowEffect.among(part.effects)}
        if (table := catalog.tables.get(table_id)) and not is_scratch(catalog.databases_by_uuid[table.database])
    }
    for table_id, counts in count_rows(part, visible.__contains__).items():
        tables[visible[table_id]] = total_rows([counts, tables.get(visible[table_id], (0, 0, 0))])


def _largest(of_day: ByShape) -> ByShape:
    """Returns the writes that are reported for a day, in their order. Of equal ones, the later are kept."""
    if len(of_day) <= MAX_PER_DAY:
        return of_day
    kept = set(sorted(of_day, key=lambda shape: _rank(of_day[shape]))[-MAX_PER_DAY:])
    return {shape: write for shape, write in of_day.items() if shape in kept}


def _record(by_day: dict[int, ByShape], write: LargeWrite, was_large: bool) -> None:
    """Adds a query to those of its day, or merges it with the existing record of its shape."""
    day, shape = write.time_ms // DAY_MS, (write.user, write.text)
    of_day = by_day.setdefault(day, {})
    if (other := of_day.get(shape)) is not None:
        of_day[shape] = write if write.query == other.query or write.rows > other.rows else other
        of_day[shape].times = other.times + (not was_large)
        return
    of_day[shape] = write
    if len(of_day) > MAX_SHAPES:
        by_day[day] = _largest(of_day)
