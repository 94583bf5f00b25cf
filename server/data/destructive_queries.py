"""Recognizes the queries of clients that drop a table, or delete or change much of one.

The leader counts rows as it proposes them, by runs of batches (`write_runs`) and loops of small queries
(`write_loops`). A finding is proposed directly after the write that makes it true, or for a loop within a second, so a
later leader has it too. `server/alerts/accidents` decides which findings are reported.

A finding below the thresholds of reports is *quiet*. Nobody is notified, but its history is protected like any other.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Final

from rewinddb.model.catalog import Catalog, KeptTable, Table
from rewinddb.model.documents import Collection, Document, Row, replace
from rewinddb.model.log.effect import DELETE_ROW, Effect
from rewinddb.model.log.effect_types import DropDatabase, DropTable, KeepTable, RawEffect
from rewinddb.model.log.origin import ClientQuery, QueryId, WritingQuery
from rewinddb.model.provenance import record_of
from rewinddb.server.data.ports import LiveRows
from rewinddb.server.data.protected_history import PROTECTIONS, RunningWrites
from rewinddb.server.data.write_loops import WriteLoop, WriteLoops
from rewinddb.server.data.write_news import LOOP_QUERIES, WriteNews
from rewinddb.server.data.write_runs import MAX_PAUSE_MS, MIN_QUERY_ROWS, PAUSE_MS, Counts, Tally, WriteRun

MIN_ROWS: Final = 1000
MIN_SHARE: Final = 0.25  # of the table's rows
DAY_MS: Final = 86_400_000
DROPPED: Final = "dropped"
MIN_STORED_ROWS: Final = 100  # of a run of batches in OPEN_RUNS
PROTECTED_BYTES: Final = 1 << 20  # of new versions; from here or MIN_ROWS on, a running query keeps its history
MIN_QUIET_ROWS: Final = 100  # from here on, MIN_SHARE of a table is protected
QUIET: Final = "quiet "  # begins the shape of a quiet finding, so that small work does not make larger work routine
MAX_RUNS: Final = 1000
MAX_STATEMENTS: Final = 10_000
MAX_TOTAL_KEYS: Final = 400_000  # of all runs
CYCLES: Final = 2  # further passes over its rows, after which a loop counts as steady traffic
RECORD_GROWTH: Final = 1.25  # a finding is recorded again when its rows have grown by this factor

_VARYING: Final = re.compile(r"\b[0-9a-f]{6}(?=: )|\d+")  # the random label of an import, and any number
_TRUNCATION: Final = re.compile(r'table\("[^"]*"\)\.delete\(\)$')
_LISTED_KEYS: Final = re.compile(r"(?<=\.get_all\()([^,()]+)(?:, \1)+")

Statement = tuple[str, str, int]
"""(user, query text with only one key in each `get_all`, table ID)"""


class DestructiveQuery(Document, frozen=True, kw_only=True):
    """What a run of queries has done to one table, or one query to an object that it dropped.

    Attributes:
        query: The ID of the query that began the run, or the log index of a drop.
        shape: A digest of the user, the text and the object's name, in which all numbers count as equal.
        total_rows: The rows that the object had before.
        action: `dropped`, `deleted`, `changed`, or `deleted or changed`.
        is_final: The queries so far are known to write no more, and all their rows were counted.
        is_reported: An earlier state of the run has been reported.
        selection: The ID that covers the `queries` of the run.
        last_batches: The IDs of the queries that ended the run with another text, which `selection` does not cover.
        addresses: The number of those from which they came, of which `address` is the first.
        uuid: That of a dropped table or database, which an undrop gives it again.
        is_steady: The run wrote many rows, but looks like ordinary traffic.
        may_include_correct, may_miss_wrong: The IDs may not match the accident; see `WriteRun`.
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
    selection: str
    last_batches: Sequence[str] = ()
    queries: int = 1
    addresses: int = 1
    text: str = ""
    is_emptied: bool = False
    uuid: str = ""
    inserted: int = 0
    is_steady: bool = False
    may_include_correct: bool = False
    may_miss_wrong: bool = False

    @property
    def key(self) -> str:
        return f"{self.query} {self.name}"

    @property
    def is_quiet(self) -> bool:
        return self.shape.startswith(QUIET)

    @property
    def first_index(self) -> int:
        return QueryId.parse(self.selection).entry


def _with_selection(stored: Row) -> Row:
    """Up to release 0.10.0 a drop has none, and in 0.8.0 no query has."""
    return stored if stored.get("selection") else stored | {"selection": stored["query"]}


FINDINGS: Final = Collection("destructive_queries", DestructiveQuery, _with_selection)  # those that await their report
OPEN_RUNS: Final = Collection(
    "open_write_runs", DestructiveQuery
)  # destructive or not, for the next leader to continue


def protected_entries(catalog: Catalog, since_ms: int) -> set[int]:
    """Returns the log indexes before which a checkpoint is needed for the accidents since a time."""
    return {
        *(one.first_index for one in PROTECTIONS.all(catalog).values() if one.time_ms >= since_ms),
        *(found.first_index for found in FINDINGS.all(catalog).values()),
    }


def is_accident(catalog: Catalog, kept: KeptTable) -> bool:
    """Whether the drop of a kept table was found to be destructive and not routine, or still awaits its report."""
    if any(found.first_index == kept.log_index for found in FINDINGS.all(catalog).values()):
        return True
    return any(one.covers(kept) for one in PROTECTIONS.all(catalog).values())


@dataclass(slots=True, kw_only=True)
class _Run(WriteRun):
    """A run, and what has been decided and stored about it."""

    user: str
    name: str
    is_worth_reporting: bool
    is_destructive: bool = False
    stored_rows: int = 0  # its rows when it was last stored for the next leader
    quiet_rows: int = 0  # its rows in the newest quiet finding
    recorded: DestructiveQuery | None = None  # the newest finding that was proposed at once
    judged: tuple[int, int, int] = (0, 0, 0)  # its rows, queries and unfinished batches in the newest finding

    @property
    def key(self) -> str:
        """The `DestructiveQuery.key` of its findings."""
        return f"{self.founder} {self.name}"


class DestructiveQueries:
    """Counts writes just before they are proposed. `newest_index` returns the log index of the last proposal."""

    def __init__(self, rows: LiveRows, now_ms: Callable[[], int], newest_index: Callable[[], int]) -> None:
        self.on_found: Callable[[Sequence[DestructiveQuery]], None] = lambda findings: None
        self.on_protected: Callable[[list[Effect]], None] = lambda effects: None
        self.running = RunningWrites()
        self.news = WriteNews[Statement](lambda statement: self._uses.get(statement, (0, 0))[0])
        self.loops = WriteLoops(rows, now_ms)
        self.loops.on_removed = self._release_loop
        self._rows = rows
        self._now_ms = now_ms
        self.newest_index = newest_index
        self._unrecorded: dict[str, DestructiveQuery] = {}
        self._runs: dict[Statement, dict[str, _Run]] = {}  # by text; they expire MAX_PAUSE_MS after their last batch
        self._uses: dict[Statement, tuple[int, int]] = {}  # the time of the last write, and the queries until then
        self._inherited: dict[str, DestructiveQuery] | None = None  # the open runs when this member became the leader
        self._inherited_ms = 0
        self._followed_ms = now_ms()  # when this member last did not lead
        self._counted_index = 0  # the last proposal before the write that is being counted
        self._unplaced: list[tuple[ClientQuery, bool]] = []  # with `is_last`; their write awaits its place in the log

    def take_unrecorded(self) -> list[DestructiveQuery]:
        """Returns the findings that have grown a little since `on_found` got them. Call it once per second."""
        self._record_placed()
        findings, self._unrecorded = self._unrecorded, {}
        return list(findings.values())

    def expiry_effects(self) -> list[Effect]:
        """Ends the runs that no query can join any more. The leader calls it once per second."""
        now_ms, keys = self._now_ms(), 0
        self._uses = {one: use for one, use in self._uses.items() if now_ms - use[0] < MAX_PAUSE_MS}
        for run in list(self._all_runs()):
            if not 0 <= now_ms - run.last_ms < MAX_PAUSE_MS:
                self._remove(run)
            for counts in (run.counts, *run.skipped.values()):
                if keys + len(counts.keys) > MAX_TOTAL_KEYS:
                    counts.keys.clear()
                keys += len(counts.keys)
        self._tick_loops()
        kept = {*self._inherited_runs(), *(run.key for run in self._all_runs())}
        kept.update(self._loop_finding(loop).key for loop in self.loops if loop.stored_rows)
        return [OPEN_RUNS.delete(key) for key in self._rows.catalog.documents(OPEN_RUNS.name) if key not in kept]

    def active_keys(self) -> set[str]:
        """Returns the `DestructiveQuery.key` of each run that has just written, and may thus go on."""
        now_ms = self._now_ms()
        loops = (loop for loop in self.loops if loop.found_rows and loop.is_open(now_ms) and not loop.is_cyclic)
        keys = {self._loop_finding(loop).key for loop in loops}
        return keys | {run.key for run in self._all_runs() if run.is_active(now_ms)}

    def forget(self) -> None:
        """Call while this member does not lead."""
        self._runs, self._uses, self._unplaced, self._inherited = {}, {}, [], None
        self._followed_ms = self._now_ms()
        self.running.forget()
        self.loops.clear()

    def count_last_row(self, query: WritingQuery, table_id: int, key: bytes, row: bytes | None) -> bool:
        """Counts a change or deletion that ends its query. Returns whether `record` must follow its proposal."""
        if is_due := self.loops.count_write(query, table_id, key, row):
            self._counted_index = self.newest_index()
        return is_due

    def count_rows(self, query: WritingQuery | None, effects: Sequence[RawEffect], new: int) -> bool:
        """Counts effects, of which the first `new` are inserts. Returns whether `record` must follow their proposal."""
        if not isinstance(query, ClientQuery):
            return False
        if query.tallies is None:
            query.tallies = {}
        matters, now_ms = False, self._now_ms()
        for table_id, counts in _counts_by_table(effects, new):
            statement = _statement(query.client[0], query.text, table_id)
            (used_ms, uses), rows = self._uses.pop(statement, (now_ms, 0)), self._rows.count(table_id)
            if (tally := query.tallies.get(table_id)) is None:
                uses *= now_ms - used_ms < MAX_PAUSE_MS
                tally = query.tallies[table_id] = Tally(rows, now_ms, uses, counts, counts, rows)
                counts.queries, uses = 1, uses + 1
            else:
                tally.counts.add(counts)
                if tally.fresh is not tally.counts:
                    tally.fresh.add(counts)
            # The table's size lacks writes that are not applied yet, and the query's own counts lack other workers'.
            tally.rows_left = min(rows - counts.deleted, tally.total_rows - tally.counts.deleted)
            if len(self._uses) >= MAX_STATEMENTS:
                del self._uses[next(iter(self._uses))]
            self._uses[statement] = now_ms, max(uses, 1)
            if tally.counts.rows >= MIN_QUERY_ROWS or (uses == LOOP_QUERIES and counts.rows):
                self.news.note(statement, now_ms)
            matters |= statement in self._runs or tally.run is not None or _may_begin_run(tally, query.text)
            matters |= tally.counts.written_bytes >= PROTECTED_BYTES
            matters |= self._count_in_loop(
                query, table_id, counts, tally, effects[:new] if counts.inserted else effects[new:]
            )
        if matters:
            self._counted_index = self.newest_index()
        return matters

    def record(self, query: WritingQuery | None, *, is_last: bool) -> None:
        """Adds the counted rows to their runs once they have been proposed, and makes findings of destructive runs."""
        assert query is not None
        while self.loops.due:
            self._record_loop(self.loops.due.pop(), query)
        if not isinstance(query, ClientQuery):
            return
        if self._unplaced:
            self._record_placed()
        if query.entry:
            self._record_query(query, QueryId(query.entry, query.position), is_last=is_last)
        elif (newest := self.newest_index()) != self._counted_index:
            self._record_query(query, QueryId(newest), is_last=is_last)
        else:  # a single row, in an entry that it shares with other queries
            self._unplaced.append((query, is_last))
        query.on_last_write = partial(self._record_end, query)

    def count_drops(self, query: WritingQuery | None, effects: Sequence[Effect]) -> DestructiveQuery | None:
        """Returns the finding for `record_drop`, if any. A client's change drops at most one table or database."""
        catalog, count, is_client = self._rows.catalog, self._rows.count, isinstance(query, ClientQuery)
        # The server's own jobs drop scratch tables too. Only those that users had, such as a replaced one, are kept.
        drops = DropTable.among(effects) if is_client else KeepTable.among(effects)
        tables = [table for one in drops if (table := catalog.tables.get(one.table_id))]
        if not any(table.indexes or table.write_hook or count(table.table_id) for table in tables):
            return None
        is_database = is_client and any(map(DropDatabase.includes, effects))
        name = catalog.databases_by_uuid[tables[0].database].name if is_database else catalog.name_of(tables[0])
        (user, address), text = (query.client, query.text) if isinstance(query, ClientQuery) else (("", ""), "")
        rows = sum(count(table.table_id) for table in tables)
        found = DestructiveQuery(
            query="",
            selection="",
            shape=_shape(user, text, name),
            user=user,
            address=address,
            time_ms=self._now_ms(),
            name=name,
            total_rows=rows,
            rows=rows,
            action=DROPPED,
            is_final=True,
            text=text,
            uuid=str(tables[0].database if is_database else tables[0].uuid),
        )
        is_reported = is_client and any(self._is_worth_reporting(table, count(table.table_id)) for table in tables)
        return found if is_reported else _quiet(found)

    def record_drop(self, found: DestructiveQuery) -> None:
        """Call once the drop has been proposed."""
        self.on_found([replace(found, query=(query_id := str(self.newest_index())), selection=query_id)])

    def _record_placed(self) -> None:
        queries, self._unplaced = self._unplaced, []
        for query, is_last in queries:
            if query.entry:
                self._record_query(query, QueryId(query.entry, query.position), is_last=is_last)
            elif self.newest_index() == self._counted_index:
                self._unplaced.append((query, is_last))

    def _record_end(self, query: ClientQuery) -> None:
        if query.entry:
            self._record_query(query, QueryId(query.entry, query.position), is_last=True)

    def _record_query(self, query: ClientQuery, query_id: QueryId, *, is_last: bool) -> None:
        now_ms = self._now_ms()
        tallies: dict[int, Tally] = query.tallies or {}
        for table_id, tally in tallies.items():
            runs = self._runs.get(_statement(query.client[0], query.text, table_id), {})
            is_reported = False
            for other in runs.values():
                if other.text != query.text:
                    is_last_batch = other.add_variant(query_id, query.connection, query.text, tally, now_ms)
                    is_reported |= is_last_batch and other.is_destructive
                elif tally.run is None and other.is_open(tally.total_rows, now_ms):
                    tally.run = other
                elif tally.run is not other:
                    other.has_neighbors = True
                if other is not tally.run:
                    self._judge(other)
            if is_reported and not tally.is_batch:
                continue
            run = self._run_of(query, query_id, table_id, tally)
            if run is None:
                if tally.counts.written_bytes >= PROTECTED_BYTES:
                    self._protect(query_id.entry, has_ended=is_last)
                continue
            if not tally.is_batch and _is_batch(tally, query.text):
                tally.is_batch = True
                run.add_batch(query.connection)
            run.add(query_id, query.connection, tally, now_ms)
            run.has_neighbors |= len(tallies) > 1 and bool(run.selection.tables)  # a range omits the other tables
            if is_last and tally.is_batch and not tally.is_finished:
                tally.is_finished, run.unfinished = True, run.unfinished - 1
            if run.counts.rows >= MIN_ROWS or run.counts.written_bytes >= PROTECTED_BYTES:
                self._protect(run.founder.entry, has_ended=not run.unfinished and _is_trickle(run))
            self._judge(run)

    def _run_of(self, query: ClientQuery, query_id: QueryId, table_id: int, tally: Tally) -> _Run | None:
        """Returns the run that a query has joined, or begins."""
        run = tally.run
        assert run is None or isinstance(run, _Run)
        # A query that is destructive by itself is reported without the steady traffic around it.
        stands_out = run is not None and _is_much(tally.counts.rows, tally.total_rows)
        if run is not None and not (stands_out and run.is_steady and not run.is_destructive):
            return run
        if not _may_begin_run(tally, query.text) or (table := self._rows.catalog.tables.get(table_id)) is None:
            return run
        rows = tally.total_rows
        run = _Run(
            table_id=table_id,
            text=query.text,
            total_rows=rows,
            time_ms=tally.time_ms,
            founder=query_id,
            selection=query_id,
            addresses={query.client[1]: None},
            fewest_rows=rows,
            last_ms=self._now_ms(),
            unseen=tally.predecessors,
            user=query.client[0],
            name=self._rows.catalog.name_of(table),
            is_worth_reporting=self._is_worth_reporting(table, rows),
        )
        tally.run, tally.fresh, tally.is_batch = run, tally.counts, False
        if not stands_out:
            self._resume(run, table)
            self._insert(run)
        return run

    def _resume(self, run: _Run, table: Table) -> None:
        """Lets a new run continue that of a former leader, which stores only those of MIN_STORED_ROWS."""
        for found in self._inherited_runs().values():
            stored = QueryId.parse(found.selection)
            is_same = (found.user, found.text, found.name) == (run.user, run.text, run.name)
            is_exhausted = found.is_emptied and found.rows >= found.total_rows
            if is_same and stored.tables in ((), (run.table_id,)) and not is_exhausted:
                del self._inherited_runs()[found.key]
                run.founder, run.selection = QueryId.parse(found.query), stored
                run.total_rows, run.time_ms, run.batches = found.total_rows, found.time_ms, found.queries
                deleted, changed = (0, found.rows) if "changed" in found.action else (found.rows, 0)
                run.counts = Counts(found.queries, found.inserted, deleted, changed, found.rows)
                run.addresses = dict.fromkeys([found.address, "(other)"] if found.addresses > 1 else [found.address])
                run.is_resumed, run.has_neighbors = True, found.may_miss_wrong
                run.unfinished = 1  # the document lacks its newest rows, which its ID will cover
                return
        is_older = (record_of(self._rows.catalog, table).created_ms or 0) < self._followed_ms
        run.has_neighbors |= is_older and run.time_ms - self._inherited_ms < PAUSE_MS  # it may have begun earlier

    def _all_runs(self) -> Iterator[_Run]:
        return (run for runs in self._runs.values() for run in runs.values())

    def _insert(self, run: _Run) -> None:
        if sum(map(len, self._runs.values())) >= MAX_RUNS:
            self._remove(min(self._all_runs(), key=attrgetter("counts.rows")))
        self._runs.setdefault(_statement(run.user, run.text, run.table_id), {})[run.text] = run

    def _remove(self, run: _Run) -> None:
        statement = _statement(run.user, run.text, run.table_id)
        del self._runs[statement][run.text]
        if not self._runs[statement]:
            del self._runs[statement]
        self.running.ended(run.founder.entry)

    def _inherited_runs(self) -> dict[str, DestructiveQuery]:
        """Returns the runs of a former leader that a query may still continue."""
        if self._inherited is None:
            self._inherited, self._inherited_ms = dict(OPEN_RUNS.all(self._rows.catalog)), self._now_ms()
        elif self._now_ms() - self._inherited_ms >= MAX_PAUSE_MS:
            self._inherited.clear()
        return self._inherited

    def _judge(self, run: _Run) -> None:
        """Stores a run that has grown for the next leader, and makes a finding of one that has written much."""
        rows, catalog = run.counts.rows, self._rows.catalog
        is_rewriting = run.counts.changed > 0 and run.is_steady
        run.is_destructive |= run.is_emptied and run.is_worth_reporting
        run.is_destructive |= _is_much(run.loss, run.total_rows) and not is_rewriting
        if rows >= max(MIN_STORED_ROWS, RECORD_GROWTH * run.stored_rows) and run.is_loop and not is_rewriting:
            run.stored_rows = rows
            self.on_protected([OPEN_RUNS.put(catalog, run.key, _finding(run))])
        if not (run.is_destructive or (run.is_steady and _is_much(rows, run.total_rows))):
            if run.recorded is None and _is_large(run) and rows >= RECORD_GROWTH * run.quiet_rows:
                run.quiet_rows = rows
                self._unrecorded[run.key] = _quiet(_finding(run))
            return
        found, before = _finding(run), run.recorded
        has_written = run.judged != (judged := (found.rows, found.queries, run.unfinished))
        run.judged = judged
        if before is None or _has_grown(found, before):
            run.recorded = found
            self._unrecorded.pop(run.key, None)
            self.on_found([found])
        elif has_written or FINDINGS.get(catalog, run.key):  # a new doubt alone is no reason for another report
            self._unrecorded[run.key] = found

    def _count_in_loop(
        self, query: ClientQuery, table_id: int, counts: Counts, tally: Tally, effects: Sequence[RawEffect]
    ) -> bool:
        """Passes on the rows of a query that is small so far. `effects` has those of `counts`."""
        if counts.inserted + tally.counts.rows >= MIN_QUERY_ROWS:
            self.loops.inserts[table_id] += counts.inserted
            return False
        is_due, is_first = False, counts.rows == tally.counts.rows
        for _, written_id, key, *row in effects:
            if written_id == table_id and counts.inserted:
                self.loops.count_insert(query, table_id, key)
            elif written_id == table_id:
                is_due |= self.loops.count_write(query, table_id, key, row[0] if row else None, is_first)
                is_first = False
        return is_due

    def _record_loop(self, loop: WriteLoop, query: WritingQuery) -> None:
        if loop.first_query is None:
            if loop.shape[:2] != (query.client[0], query.text):  # its own write was refused
                return
            loop.first_query = query
            if not query.entry and (newest := self.newest_index()) != self._counted_index:
                loop.founder = QueryId(newest)
            self._resume_loop(loop)
        self._judge_loop(loop)

    def _resume_loop(self, loop: WriteLoop) -> None:
        user, text, table_id = loop.shape
        for found in self._inherited_runs().values():
            if (found.user, found.text, QueryId.parse(found.selection).tables) == (user, text, (table_id,)):
                del self._inherited_runs()[found.key]
                loop.founder, loop.is_resumed = QueryId.parse(found.query), True
                loop.total_rows, loop.time_ms, loop.stored_rows = found.total_rows, found.time_ms, found.rows
                loop.queries, loop.writes = loop.queries + found.queries, loop.writes + found.rows
                loop.deleted += 0 if "changed" in found.action else found.rows
                loop.addresses = {found.address: None} | loop.addresses
                return

    def _tick_loops(self) -> None:
        now_ms, tables = self._now_ms(), self._rows.catalog.tables
        for loop in self.loops:
            if loop.shape[2] not in tables:
                self.loops.remove(loop)
                continue
            self._judge_loop(loop, is_tick=True)
            if not loop.is_open(now_ms):
                if not loop.found_rows and self._is_large_loop(loop):
                    self.on_found([_quiet(self._loop_finding(loop))])
                self.loops.remove(loop)
        self.loops.tick(tables.keys())

    def _judge_loop(self, loop: WriteLoop, *, is_tick: bool = False) -> None:
        """Protects a loop that has written much, and makes a finding of one that has covered much of its table."""
        if loop.founder is None and loop.first_query is not None and loop.first_query.entry:
            loop.founder = QueryId(loop.first_query.entry, loop.first_query.position)
        has_written = loop.note_progress(self._now_ms())
        if loop.founder is None or loop.is_cyclic or not (has_written or is_tick):
            return
        if not loop.found_rows and self.loops.is_steady(loop):
            self.loops.remove(loop, is_steady=True)
            return
        if loop.found_rows and loop.repeats > CYCLES * len(loop.keys):
            loop.is_cyclic = True
            self._release_loop(loop)
            self.on_found([replace(self._loop_finding(loop), is_steady=True)])
            return
        if self._is_covered(loop):
            return
        if has_written and (loop.rows >= MIN_ROWS or (loop.written_bytes >= PROTECTED_BYTES and loop.rows > 1)):
            self._protect(loop.founder.entry, has_ended=loop.is_trickle(MIN_SHARE))
        loss = loop.rows - self.loops.inserted_during(loop)
        is_destructive = loop.found_rows or _is_much(loss, loop.total_rows) or self._has_emptied(loop)
        if is_destructive and loop.rows > loop.found_rows * (1 if is_tick else RECORD_GROWTH):
            loop.found_rows = loop.rows
            self.news.note(_statement(*loop.shape), self._now_ms())
            self.on_found([self._loop_finding(loop)])
        if (
            is_tick
            and loop.rows >= max(MIN_STORED_ROWS, RECORD_GROWTH * loop.stored_rows)
            and self._is_large_loop(loop)
        ):
            loop.stored_rows, found = loop.rows, self._loop_finding(loop)
            self.on_protected([OPEN_RUNS.put(self._rows.catalog, found.key, found)])

    def _release_loop(self, loop: WriteLoop) -> None:
        if loop.founder is not None and not self._is_covered(loop):
            self.running.ended(loop.founder.entry)

    def _is_covered(self, loop: WriteLoop) -> bool:
        """Whether a run counts the same queries, such as those that write a batch row by row."""
        run = self._runs.get(_statement(*loop.shape), {}).get(loop.shape[1])
        return run is not None and (run.counts.rows >= loop.rows or run.founder == loop.founder)

    def _has_emptied(self, loop: WriteLoop) -> bool:
        table = self._rows.catalog.tables.get(table_id := loop.shape[2])
        if table is None or loop.deleted < max(loop.total_rows, MIN_QUERY_ROWS) or self.loops.is_refilled(table_id):
            return False
        return self._is_worth_reporting(table, loop.total_rows)

    def _is_large_loop(self, loop: WriteLoop) -> bool:
        """Like `_is_large`. A few single writes are not, even if they are large or most of their table."""
        if loop.founder is None or loop.is_trickle(MIN_SHARE) or self._is_covered(loop) or self.loops.is_steady(loop):
            return False
        is_share = loop.rows >= max(MIN_QUERY_ROWS if loop.deleted else MIN_QUIET_ROWS, MIN_SHARE * loop.total_rows)
        return is_share or loop.rows >= MIN_ROWS or (loop.written_bytes >= PROTECTED_BYTES and loop.rows > 1)

    def _loop_finding(self, loop: WriteLoop) -> DestructiveQuery:
        assert loop.founder is not None
        (user, text, table_id), catalog = loop.shape, self._rows.catalog
        loop.name = loop.name or catalog.name_of(catalog.tables[table_id])
        has_all_addresses = len(loop.addresses) > 1 or loop.is_resumed
        # The newest write may still wait for its entry.
        selection = QueryId(
            *loop.founder[:2], self.newest_index() + 1, (table_id,), has_all_addresses=has_all_addresses
        )
        counts = ("deleted", loop.deleted), ("changed", loop.writes - loop.deleted)
        return DestructiveQuery(
            query=str(loop.founder),
            shape=_shape(user, text, loop.name),
            user=user,
            address=next(iter(loop.addresses)),
            time_ms=loop.time_ms,
            name=loop.name,
            total_rows=loop.total_rows,
            rows=min(loop.rows, loop.total_rows + self.loops.inserted_during(loop)),
            action=" or ".join(word for word, rows in counts if rows),
            is_final=not loop.is_resumed,
            selection=str(selection),
            queries=loop.queries,
            addresses=len(loop.addresses),
            text=text,
            is_emptied=loop.deleted >= loop.total_rows,
            may_include_correct=has_all_addresses or loop.follows_traffic or loop.repeats > 0,
            may_miss_wrong=loop.follows_traffic or _statement(*loop.shape) in self._runs,
        )

    def _protect(self, first_index: int, *, has_ended: bool) -> None:
        if has_ended:
            self.running.ended(first_index)
        elif effects := self.running.wrote(self._rows.catalog, first_index, self._now_ms()):
            self.on_protected(effects)

    def _is_worth_reporting(self, table: Table, rows: int) -> bool:
        created_ms = record_of(self._rows.catalog, table).created_ms
        is_young = created_ms is not None and self._now_ms() - created_ms < DAY_MS
        return rows >= (MIN_ROWS if is_young else 1)


@lru_cache(maxsize=MAX_STATEMENTS)
def _statement(user: str, text: str, table_id: int) -> Statement:
    return user, _LISTED_KEYS.sub(r"\1", text), table_id


def _counts_by_table(effects: Sequence[RawEffect], new: int) -> Iterator[tuple[int, Counts]]:
    if new:
        for table_id, group in groupby(effects[:new], itemgetter(1)):
            yield table_id, Counts(inserted=len(list(group)))
    for table_id, group in groupby(effects[new:], itemgetter(1)):
        rows = list(group)
        deleted, keys = list(map(itemgetter(0), rows)).count(DELETE_ROW), set(map(hash, map(itemgetter(2), rows)))
        written_bytes = 0 if deleted else sum(map(len, map(itemgetter(3), rows)))
        yield table_id, Counts(0, 0, deleted, len(rows) - deleted, len(keys), written_bytes, keys=keys)


def _is_batch(tally: Tally, text: str) -> bool:
    """A `delete` without any condition counts however small its table is."""
    return tally.counts.rows >= MIN_QUERY_ROWS or (tally.is_emptying and bool(_TRUNCATION.search(text)))


def _may_begin_run(tally: Tally, text: str) -> bool:
    """In a tiny table, only deletions and changes of large rows count."""
    counts = tally.counts
    is_tiny = tally.total_rows < min(MIN_ROWS, MIN_QUIET_ROWS) and counts.written_bytes < PROTECTED_BYTES
    return (not is_tiny or counts.deleted > 0) and _is_batch(tally, text)


def _is_large(run: WriteRun) -> bool:
    """Whether a run is protected, even if it is not reported."""
    counts = run.counts
    is_share = counts.rows >= max(1 if counts.deleted else MIN_QUIET_ROWS, MIN_SHARE * run.total_rows)
    return is_share or counts.rows >= MIN_ROWS or counts.written_bytes >= PROTECTED_BYTES


def _quiet(found: DestructiveQuery) -> DestructiveQuery:
    return replace(found, shape=QUIET + found.shape, text="")


def _is_much(rows: int, total_rows: int) -> bool:
    return rows >= max(MIN_ROWS, MIN_SHARE * total_rows)


def _is_trickle(run: WriteRun) -> bool:
    """Whether a run is too slow to become destructive within a day."""
    return run.counts.rows * DAY_MS < MIN_SHARE * run.total_rows * (run.last_ms - run.time_ms)


def _has_grown(found: DestructiveQuery, before: DestructiveQuery) -> bool:
    """Whether a finding must reach the log at once, since another leader would misjudge the one before it."""
    is_larger = found.rows >= RECORD_GROWTH * before.rows or before.rows < found.total_rows <= found.rows
    has_ended = found.queries == 1 and found.is_final and not before.is_final
    return is_larger or has_ended or before.queries < 2 <= found.queries or found.is_steady != before.is_steady


def _shape(user: str, text: str, name: str) -> str:
    """`events_2027_03_10` and `events_2027_03_11` are one table. The text omits a connection's default database."""
    return blake2b(repr((user, _VARYING.sub("#", text), _VARYING.sub("#", name))).encode(), digest_size=12).hexdigest()


def _finding(run: _Run) -> DestructiveQuery:
    counts, last_batches = run.counts, run.last_batches.values()
    actions = (word for word, rows in (("deleted", counts.deleted), ("changed", counts.changed)) if rows)
    rows = counts.rows + sum(last.rows for _, last in last_batches)
    is_steady = run.is_steady and not run.is_destructive
    return DestructiveQuery(
        query=str(run.founder),
        # Steady traffic has a history of its own, so that it does not make an accident with its text routine.
        shape=_shape(run.user, f"{run.text} (steady)" if is_steady else run.text, run.name),
        user=run.user,
        address=next(iter(run.addresses)),
        time_ms=run.time_ms,
        name=run.name,
        total_rows=run.total_rows,
        rows=rows,
        action=" or ".join(actions),
        is_final=not run.unfinished,
        selection=str(run.selection),
        last_batches=[str(query_id) for query_id, _ in last_batches],
        queries=counts.queries + len(last_batches),
        addresses=len(run.addresses),
        text=run.text,
        is_emptied=run.is_emptied,
        inserted=counts.inserted,
        is_steady=is_steady,
        may_include_correct=run.may_include_correct,
        may_miss_wrong=run.may_miss_wrong,
    )
