"""A random history of concurrent queries, and random questions about who wrote what in it."""

import random
from collections.abc import Iterator
from copy import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.vaults.format.access import VaultRef, parse_access
from rewinddb.history.queries.activity import FindActivity, find_activity
from rewinddb.history.queries.row_histories import ReadRowHistories, read_row_histories
from rewinddb.history.queries.undo_targets import UndoFilter
from rewinddb.history.queries.write_search import FindWrites, WritesFilter, find_writes
from rewinddb.model.erasure import ErasedTable, Erasure, KeyDigests
from rewinddb.model.errors import RewindError
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.clock_steps import ClockStep
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.log.origin import OriginMarks, QueryId, WritingQuery, catalog_mark
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import as_json
from tests.backup.scripted_history import (
    RecordingPipe,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_packed,
    put_row,
    rename_table,
)

KEYS = 300
USERS = ("anna", "bob", "")
ADDRESSES = ("10.0.0.1", "10.0.0.2")
NAMES = ("orders", "notes", "items")


class RandomTraffic(ScriptedHistory):
    """Has loops, pauses, queries of several entries and tables, renames, drops, erasures and a clock step."""

    def __init__(self, folder: Path, seed: int, entries: int) -> None:
        super().__init__(folder)
        self.rng = rng = random.Random(seed)
        self.tables = {"orders": 1, "notes": 2}
        self.erasures: list[Erasure] = []
        self.clock_steps: list[ClockStep] = []
        self._running: list[WritingQuery] = []
        self._next_id = 3
        steps = (self._queries, self._system, self._catalog, self._unsummarized, self.write)
        events = {3: self._loop, 5: self._step_clock, 6: self._loop, 8: self._erase}
        for tenth in range(1, 11):
            for _ in range(entries // 10):
                self.later_ms += rng.choices((-1000, -900, 4000, 59_000), (5, 10, 5, 1))[0]
                rng.choices(steps, (200, 6, 3, 2, 1))[0]()
            if tenth in events and rng.random() < 0.7:
                events[tenth]()

    def _query(self) -> WritingQuery:
        rng = self.rng
        text = f"query {rng.randrange(3)}" if rng.random() < 0.7 else f"save({{{rng.choice('aaabcdefgh')}}})"
        return WritingQuery(rng.choices(USERS, (9, 2, 1))[0], rng.choice(ADDRESSES), text)

    def _table(self) -> int:
        return self.rng.choice(list(self.tables.values()))

    def _rows(self, query: WritingQuery) -> list[Effect]:
        rng, rows = self.rng, []
        for _ in range(rng.choices((1, 2), (9, 1))[0]):
            table_id = self._table() if query.text == "query 0" else min(self.tables.values())
            keys = rng.sample(range(KEYS), rng.choices((1, 2, 12, 21), (30, 6, 1, 1))[0])
            deletes = rng.random() < 0.2
            rows += [delete_row(table_id, key) if deletes else put_row(table_id, key, "1" * 99) for key in keys]
        return rows

    def _queries(self, *others: Effect) -> None:
        rng, marks, effects = self.rng, OriginMarks(), []
        for _ in range(rng.choice((1, 1, 1, 6))):
            query = rng.choice(self._running[-30:]) if self._running and rng.random() < 0.1 else self._query()
            first, *rest = self._rows(query)
            mark = marks.mark(query, int(len(first) == 4 and rng.random() < 0.3))
            query.began(self.last_index + 1, len(effects))
            effects += [(*first, mark), *rest]
            self._running.append(query)
        self.write(*effects, *others)

    def _loop(self) -> None:
        rng, table_id, pause_ms = self.rng, self._table(), self.rng.choice((0, 4900))
        for _ in range(rng.choice((99, 100, 250))):
            self.later_ms += pause_ms - 1000
            self.marks = OriginMarks()
            keys = rng.sample(range(KEYS), rng.choices((1, 2), (400, 1))[0])
            self.by(WritingQuery("bob", ADDRESSES[0], "loop"), *(delete_row(table_id, key) for key in keys))

    def _system(self) -> None:
        query = self.rng.choice([self._query(), *[WritingQuery("admin", "", "configure")] * 5])
        self.write(catalog_mark(query), PutSystem("vaults", "main", {"name": "main", "at": self.last_index}))

    def _catalog(self) -> None:
        name, mark = self.rng.choice(NAMES), catalog_mark(WritingQuery("admin", "", "alter"))
        if name not in self.tables and self.rng.random() < 0.5:
            self.tables[name] = self.tables.pop(self.rng.choice(list(self.tables)))
            self.write(mark, rename_table(self.tables[name], name))
        elif name not in self.tables:
            self.tables[name], self._next_id = self._next_id, self._next_id + 1
            self.write(mark, make_table(self.tables[name], name))
        elif len(self.tables) > 1:
            self.write(mark, drop_table(self.tables.pop(name)))

    def _unsummarized(self) -> None:
        match self.rng.randrange(3):
            case 0:
                self.write(put_packed(self._table(), 1, 2, 3))
            case 1:
                self.write(put_row(self._table(), 1))
            case 2:
                self._queries(PutSystem("notes", "job", {"at": self.last_index}))

    def _step_clock(self) -> None:
        by_ms = self.rng.choice((-200_000, 200_000))
        self.clock_steps.append(ClockStep(1, self.last_index - 20, self.last_index, by_ms))
        self.later_ms += by_ms

    def _erase(self) -> None:
        """The entry of an erasure has only the keys of rows that still existed. Earlier releases list no hashes."""
        table_id, numbers = min(self.tables.values()), self.rng.sample(range(KEYS), 2)
        log_index = self.write(*(delete_row(table_id, number) for number in numbers[: self.rng.choice((1, 2, 2))]))
        keys, tables = KeyDigests.of("secret", map(primary_key_bytes, numbers)), ((table_id, f"t{table_id}"),)
        hashes = tuple(key_hash(table_id, primary_key_bytes(number)) for number in numbers)
        hashed = (ErasedTable(table_id=table_id, key_hashes=hashes, is_cleared=False),) * self.rng.choice((0, 1, 1))
        self.erasures.append(
            Erasure(id="e", name="", cluster_id="", log_index=log_index, tables=tables, keys=keys, hashed=hashed)
        )

    def store_with(self, *, has_vault: bool) -> HistorySource:
        """With a vault, the local log has only the last third."""
        first, vault = 1, None
        if has_vault:
            first, vault = self.last_index * 2 // 3, VaultRef(parse_access(self.access))
            ends = [0, *sorted(self.rng.sample(range(1, first), 6)), first + 20]
            self.ship(*((before + 1, last) for before, last in pairwise(ends)))
            self.image(1)
            self.image(first // 2)
        log = replace(self.place(first), erasures=tuple(self.erasures), clock_steps=tuple(self.clock_steps))
        return HistorySource(vault=vault, log=log, now_ms=log.now_ms)

    def answers(self, source: HistorySource, seed: int, rounds: int) -> Iterator[tuple[object, Any]]:
        """Yields random requests, each with its result or error."""
        rng = random.Random(seed)

        def perhaps(*values: Any) -> Any:
            return rng.choice(values) if rng.random() < 0.3 else None

        for _ in range(rounds):
            period = sorted((perhaps(*self.times) or 0, perhaps(*self.times) or max(self.times) + 1))
            table, key = perhaps(*(TableName("shop", name) for name in NAMES)), primary_key_bytes(rng.randrange(KEYS))
            mode = rng.choice(("folds", "folds", "is_each", "largest", "", "", "only_drops"))
            writes_filter = WritesFilter(
                *period,
                tables=(table,) if table else (),
                readable=perhaps(frozenset({"t1", "t3"}), frozenset({"t2"})),
                user=perhaps(*USERS),
                address=perhaps(*ADDRESSES),
                key=perhaps(key) if table else None,
                **({mode: True} if mode else {}),
            )
            writes = find_writes(FindWrites(filter=writes_filter, source=source), RecordingPipe())
            yield writes_filter, as_json(writes)
            by_user = UndoFilter(user="bob", from_ms=period[0] + 1000, to_ms=period[1])
            by_id = [UndoFilter((QueryId.parse(row.query),)) for row in writes.writes]
            undo_filter = perhaps(by_user, replace(by_user, keys=frozenset({key}))) or rng.choice(by_id or [by_user])
            yield undo_filter, self._undo(source, undo_filter)
        for step_ms in (60_000, 7000):
            times = {"from_ms": rng.randrange(100_000), "to_ms": max(self.times), "step_ms": step_ms}
            yield times, as_json(find_activity(FindActivity(**times, source=source), RecordingPipe()))
        for name in ("shop", *(f"shop.{name}" for name in NAMES)):
            try:
                yield name, source.plan(f"before-drop:{name}").plan.last_index
            except RewindError as error:
                yield name, error.message

    def _undo(self, source: HistorySource, undo_filter: UndoFilter) -> object:
        pipe = RecordingPipe(self.folder / "scratch")
        try:
            read_row_histories(ReadRowHistories(filter=undo_filter, scratch=pipe.scratch, source=source), pipe)
        except RewindError as error:
            return error.message
        return pipe.sent("targets"), pipe.rows
