"""Recognizes the queries of clients that drop a table, or delete or change much of one.

The leader counts rows as it proposes them, by runs of queries (`write_runs`). A finding is proposed directly after the
write that makes it true, so a later leader has it too. `server/alerts/accidents` decides which findings are reported.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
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
from rewinddb.server.data.write_runs import MAX_PAUSE_MS, Tally, WriteRun, WriteRuns

MIN_ROWS: Final = 1000
MIN_SHARE: Final = 0.25  # of the table's rows
DAY_MS: Final = 86_400_000
DROPPED: Final = "dropped"
MIN_STORED_ROWS: Final = 100  # of a run of batches in OPEN_RUNS
PROTECTED_BYTES: Final = 1 << 20  # of new versions; from here or MIN_ROWS on, a running query keeps its history
RECORD_GROWTH: Final = 1.25  # a finding is recorded again when its rows have grown by this factor

_VARYING: Final = re.compile(r"\b[0-9a-f]{6}(?=: )|\d+")  # the random label of an import, and any number


class DestructiveQuery(Document, frozen=True, kw_only=True):
    """What a run of queries has done to one table, or one query to an object that it dropped.

    Attributes:
        query: The ID of the query that began the run, or the log index of a drop.
        shape: A digest of the user, the text and the object's name, in which all numbers count as equal.
        total_rows: The rows that the object had before.
        action: `dropped`, `deleted`, `changed`, or `deleted or changed`.
        is_final: The queries so far are known to write no more, and all their rows were counted.
        is_reported: An earlier state of the run has been reported.
        selection: The ID that covers the `queries` of the run. Release 0.8.0 has no runs, and leaves it empty.
        last_batches: The IDs of the queries that ended the run with another text, which `selection` does not cover.
        addresses: The number of those from which they came, of which `address` is the first.
        uuid: That of a dropped table or database, which an undrop gives it again.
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
    selection: str = ""
    last_batches: Sequence[str] = ()
    queries: int = 1
    addresses: int = 1
    text: str = ""
    is_emptied: bool = False
    uuid: str = ""

    @property
    def key(self) -> str:
        return f"{self.query} {self.name}"

    @property
    def first_index(self) -> int:
        return QueryId.parse(self.selection or self.query).entry


FINDINGS: Final = Collection("destructive_queries", DestructiveQuery)  # those that await their report
OPEN_RUNS: Final = Collection(
    "open_write_runs", DestructiveQuery
)  # destructive or not, for the next leader to continue


def protected_entries(catalog: Catalog, since_ms: int) -> set[int]:
    """Returns the log indexes before which a checkpoint is needed for the accidents since a time."""
    return {
        *(one.first_index for one in PROTECTIONS.all(catalog).values() if one.time_ms >= since_ms),
        *(found.first_index for found in FINDINGS.all(catalog).values()),
        *(kept.log_index for kept in catalog.kept.values()),
    }


class DestructiveQueries:
    """Counts writes just before they are proposed. `newest_index` returns the log index of the last proposal."""

    def __init__(self, rows: LiveRows, now_ms: Callable[[], int], newest_index: Callable[[], int]) -> None:
        self.on_found: Callable[[Sequence[DestructiveQuery]], None] = lambda findings: None
        self.on_protected: Callable[[list[Effect]], None] = lambda effects: None
        self.running = RunningWrites()
        self._rows = rows
        self._now_ms = now_ms
        self.newest_index = newest_index
        self._unrecorded: dict[str, DestructiveQuery] = {}
        self._runs = WriteRuns()
        self._inherited: dict[str, DestructiveQuery] | None = None  # the open runs when this member became the leader
        self._inherited_ms = 0
        self._counted_index = 0  # the last proposal before the write that is being counted
        self._unplaced: list[ClientQuery] = []  # their only write so far awaits its place in the log

    def take_unrecorded(self) -> list[DestructiveQuery]:
        """Returns the findings that have grown a little since `on_found` got them. Call it once per second."""
        self._record_placed()
        findings, self._unrecorded = self._unrecorded, {}
        return list(findings.values())

    def expiry_effects(self) -> list[Effect]:
        """Ends the runs that no query can join any more. The leader calls it once per second."""
        for run in self._runs.expire(self._now_ms()):
            self.running.ended(run.founder.entry)
        kept = {*self._inherited_runs(), *map(_key, self._runs.values())}
        return [OPEN_RUNS.delete(key) for key in self._rows.catalog.documents(OPEN_RUNS.name) if key not in kept]

    def active_keys(self) -> set[str]:
        """Returns the `DestructiveQuery.key` of each run that has just written, and may thus go on."""
        now_ms = self._now_ms()
        return {_key(run) for run in self._runs.values() if run.is_active(now_ms)}

    def forget(self) -> None:
        """Call while this member does not lead."""
        self._runs, self._unplaced, self._inherited = WriteRuns(), [], None
        self.running.forget()

    def count_rows(self, query: WritingQuery | None, effects: Sequence[RawEffect]) -> bool:
        """Counts effects that change or delete existing rows. Returns whether `record` must follow their proposal."""
        if not isinstance(query, ClientQuery):
            return False
        if query.tallies is None:
            query.tallies = {}
        matters = False
        for table_id, group in groupby(effects, itemgetter(1)):
            rows, tally = list(group), query.tallies.get(table_id)
            is_in_run = (query.client[0], query.text, table_id) in self._runs.watched
            if tally is None:
                total_rows = self._rows.count(table_id)
                if total_rows < MIN_ROWS and rows[0][0] != DELETE_ROW and not is_in_run:
                    continue  # only emptying a small table is destructive
                tally = query.tallies[table_id] = Tally(table_id, total_rows)
            tally.add(rows)
            if is_in_run or tally.run or tally.is_large(query.text) or tally.written_bytes >= PROTECTED_BYTES:
                self._counted_index, matters = self.newest_index(), True
        return matters

    def record(self, query: WritingQuery | None, *, is_last: bool) -> None:
        """Adds the counted rows to their runs once they have been proposed, and makes findings of destructive runs."""
        assert isinstance(query, ClientQuery)
        if self._unplaced:
            self._record_placed()
        if query.entry:
            self._record_query(query, QueryId(query.entry, query.position), is_last=is_last)
        elif (newest := self.newest_index()) != self._counted_index:
            self._record_query(query, QueryId(newest), is_last=is_last)
        elif not is_last:  # a single row, in an entry that it shares with other queries
            self._unplaced.append(query)
        query.on_last_write = partial(self._record_end, query)

    def count_drops(self, query: WritingQuery | None, effects: Sequence[Effect]) -> DestructiveQuery | None:
        """Returns the finding for `record_drop`, if any. A client's change drops at most one table or database."""
        if not isinstance(query, ClientQuery):
            return None
        catalog = self._rows.catalog
        tables = [table for one in DropTable.among(effects) if (table := catalog.tables.get(one.table_id))]
        if not any(self._is_worth_keeping(table, self._rows.count(table.table_id)) for table in tables):
            return None
        is_database = any(map(DropDatabase.includes, effects))
        name = catalog.databases_by_uuid[tables[0].database].name if is_database else catalog.name_of(tables[0])
        (user, address), rows = query.client, sum(self._rows.count(table.table_id) for table in tables)
        return DestructiveQuery(
            query="",
            shape=_shape(user, query.text, name),
            user=user,
            address=address,
            time_ms=self._now_ms(),
            name=name,
            total_rows=rows,
            rows=rows,
            action=DROPPED,
            is_final=True,
            text=query.text,
            uuid=str(tables[0].database if is_database else tables[0].uuid),
        )

    def record_drop(self, found: DestructiveQuery) -> None:
        """Call once the drop has been proposed."""
        self.on_found([replace(found, query=str(self.newest_index()))])

    def _record_placed(self) -> None:
        queries, self._unplaced = self._unplaced, []
        for query in queries:
            if query.entry:
                self._record_query(query, QueryId(query.entry, query.position), is_last=False)
            elif self.newest_index() == self._counted_index:
                self._unplaced.append(query)

    def _record_end(self, query: ClientQuery) -> None:
        if query.entry:
            self._record_query(query, QueryId(query.entry, query.position), is_last=True)

    def _record_query(self, query: ClientQuery, query_id: QueryId, *, is_last: bool) -> None:
        now_ms = self._now_ms()
        tallies: dict[int, Tally] = query.tallies or {}
        for tally in tallies.values():
            ended = None if tally.run else self._runs.add_last_batch(query, query_id, tally, now_ms)
            if ended and _is_destructive(ended):
                self._record_run(ended)
            if tally.run is None and (joined := self._run_for(query, query_id, tally)) is not None:
                self._runs.join(joined, query, query_id, tally)
            if (run := tally.run) is None:
                if tally.written_bytes >= PROTECTED_BYTES:
                    self._protect(query_id.entry, has_ended=is_last)
            elif tally.keys or (is_last and not tally.is_finished):
                self._runs.add(query, tally, now_ms)
                if is_last and not tally.is_finished:
                    tally.is_finished, run.unfinished = True, run.unfinished - 1
                if run.rows >= MIN_ROWS or run.written_bytes >= PROTECTED_BYTES:
                    self._protect(run.founder.entry, has_ended=not run.unfinished and _is_trickle(run))
                if _is_destructive(run):
                    self._record_run(run)
                if run.rows >= max(MIN_STORED_ROWS, RECORD_GROWTH * run.stored_rows) and run.is_batched:
                    run.stored_rows = run.rows
                    self.on_protected([OPEN_RUNS.put(self._rows.catalog, _key(run), _finding(run))])

    def _run_for(self, query: ClientQuery, query_id: QueryId, tally: Tally) -> WriteRun | None:
        """Returns the run that a query joins or begins, if any."""
        now_ms, catalog, user = self._now_ms(), self._rows.catalog, query.client[0]
        if (run := self._runs.joined_by(query, tally, now_ms)) is not None:
            return run
        if not tally.is_large(query.text) or (table := catalog.tables.get(tally.table_id)) is None:
            return None
        key, name = (user, query.text, tally.table_id), catalog.name_of(table)
        is_worth_keeping = self._is_worth_keeping(table, tally.total_rows)
        run = WriteRun(key, name, tally.total_rows, now_ms, query_id, query_id, is_worth_keeping)
        for found in list(self._inherited_runs().values()):
            is_same_table = found.name == name and QueryId.parse(found.selection).tables in ((), key[2:])
            is_exhausted = found.is_emptied and found.rows == found.total_rows
            if (found.user, found.text) == (user, query.text) and is_same_table and not is_exhausted:
                del self._inherited_runs()[found.key]
                _resume(run, found)
        return run

    def _inherited_runs(self) -> dict[str, DestructiveQuery]:
        """Returns the runs of a former leader that a query may still continue."""
        if self._inherited is None:
            self._inherited, self._inherited_ms = dict(OPEN_RUNS.all(self._rows.catalog)), self._now_ms()
        elif self._now_ms() - self._inherited_ms >= MAX_PAUSE_MS:
            self._inherited.clear()
        return self._inherited

    def _record_run(self, run: WriteRun) -> None:
        found, (rows, queries) = _finding(run), run.recorded
        self._unrecorded[found.key] = found
        has_grown = run.rows >= min(RECORD_GROWTH * rows, run.total_rows) and run.rows != rows
        if has_grown or (found.is_final and run.queries == 1) or queries < 2 <= run.queries:
            run.recorded = run.rows, run.queries
            self.on_found([self._unrecorded.pop(found.key)])

    def _protect(self, first_index: int, *, has_ended: bool) -> None:
        if has_ended:
            self.running.ended(first_index)
        elif effects := self.running.wrote(self._rows.catalog, first_index, self._now_ms()):
            self.on_protected(effects)

    def _is_worth_keeping(self, table: Table, rows: int) -> bool:
        created_ms = record_of(self._rows.catalog, table).created_ms
        is_young = created_ms is not None and self._now_ms() - created_ms < DAY_MS
        return rows >= (MIN_ROWS if is_young else 1)


def _is_destructive(run: WriteRun) -> bool:
    return run.rows >= max(MIN_ROWS, MIN_SHARE * run.total_rows) or (run.is_emptied and run.is_worth_keeping)


def _is_trickle(run: WriteRun) -> bool:
    """Whether a run is too slow to become destructive within a day."""
    return run.distinct * DAY_MS < MIN_SHARE * run.total_rows * (run.last_ms - run.time_ms)


def _key(run: WriteRun) -> str:
    """Returns the `DestructiveQuery.key` of its findings."""
    return f"{run.founder} {run.name}"


def _resume(run: WriteRun, found: DestructiveQuery) -> None:
    selection = QueryId.parse(found.selection)
    run.founder, run.first = QueryId.parse(found.query), QueryId(selection.entry, selection.position)
    run.total_rows, run.time_ms, run.queries, run.distinct = found.total_rows, found.time_ms, found.queries, found.rows
    run.deleted, run.changed = (found.rows * (word in found.action) for word in ("deleted", "changed"))
    run.addresses = dict.fromkeys([found.address, *["(other)"] * (found.addresses > 1)])
    run.is_resumed, run.unfinished = True, 1  # the document lacks its newest rows, which its ID will cover


def _shape(user: str, text: str, name: str) -> str:
    """`events_2027_03_10` and `events_2027_03_11` are one table. The text omits a connection's default database."""
    return blake2b(repr((user, _VARYING.sub("#", text), _VARYING.sub("#", name))).encode(), digest_size=12).hexdigest()


def _finding(run: WriteRun) -> DestructiveQuery:
    user, text, _ = run.key
    actions = (word for word, rows in (("deleted", run.deleted), ("changed", run.changed)) if rows)
    return DestructiveQuery(
        query=str(run.founder),
        shape=_shape(user, text, run.name),
        user=user,
        address=next(iter(run.addresses)),
        time_ms=run.time_ms,
        name=run.name,
        total_rows=run.total_rows,
        rows=run.rows,
        action=" or ".join(actions),
        is_final=not (run.unfinished or run.is_resumed),
        selection=str(run.selection),
        last_batches=[str(query_id) for query_id, _ in run.last_batches.values()],
        queries=run.queries + len(run.last_batches),
        addresses=len(run.addresses),
        text=text,
        is_emptied=run.is_emptied,
    )
