"""Entries written in small parts: the resulting state, the notifications and each intermediate write."""

import random
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress

import pytest

from rewinddb.model.errors import Overloaded, Unfinished
from rewinddb.model.log.effect import PUT_ROWS, Effect, Kind, decode, encode
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.storage import machine as machine_module
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import AppliedChange, Machine, MachineListeners
from rewinddb.storage.replaced_rows import ReplacedRows
from tests.memory_engine import MemoryEngine
from tests.storage.scans import stored_rows
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, delete, index_function, new_index, new_table, put, row

TABLES = (1, 2, 3)
KEYS = [b"%02d" % number for number in range(24)]
Tables = dict[int, dict[bytes, bytes]]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "PART_ROWS", 4)
    monkeypatch.setattr(machine_module, "UNDIVIDED_EFFECTS", 2)


class Watched(MemoryEngine):
    """Records what a crash after each write would leave, and whether a checkpoint was possible then."""

    def __init__(self, stalls: random.Random | None = None) -> None:
        super().__init__()
        self.stalls = stalls
        self.holds = 0
        self.moments: list[tuple[MemoryEngine, bool]] = []
        self.reads: list[int] = []  # the number of keys in each read

    def write(self, changes: WriteSet, applied_index: int) -> None:
        if self.stalls is not None and self.stalls.random() < 0.2:
            raise Overloaded("stalled")
        assert applied_index >= self.applied_index
        super().write(changes, applied_index)
        left = MemoryEngine()
        left._table, left.applied_index = self._table.copy(), applied_index
        self.moments.append((left, not self.holds))

    @contextmanager
    def block_checkpoints(self) -> Iterator[None]:
        self.holds += 1
        try:
            yield
        except GeneratorExit:  # the lock was not released
            return
        self.holds -= 1

    def get(self, key: bytes) -> bytes | None:
        self.reads.append(1)
        return super().get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        self.reads.append(len(keys))
        return super().get_many(keys)


def packed(table_id: int, keys: Sequence[bytes], number: int = 0) -> Effect:
    return (PUT_ROWS, table_id, pack_rows(list(keys), [row(n=number)] * len(keys)))


def history(rng: random.Random) -> list[tuple[int, bytes]]:
    """Table 3 is dropped on the way."""
    entries = [[NEW_DATABASE, *map(new_table, TABLES)]]
    for number in range(24):
        if rng.random() < 0.35:
            first = rng.randrange(len(KEYS))
            entries.append([packed(rng.choice(TABLES), KEYS[first : first + rng.choice([0, 1, 2, 9])], number)])
            continue
        effects = []
        for _ in range(rng.choice([1, 2, 12])):
            table_id, key = rng.choice(TABLES), rng.choice(KEYS[: rng.choice([3, 24])])
            effects.append(delete(table_id, key) if rng.random() < 0.5 else put(table_id, key, n=rng.randrange(2)))
        if number > 15 and rng.random() < 0.4:
            effects.insert(rng.randint(0, len(effects)), (Kind.DROP_TABLE, 3))
        entries.append(effects)
    return [(index, encode(effects, 1000 + index)) for index, effects in enumerate(entries, 1)]


class Model:
    """For each entry: the tables after it, its changes to table 1, and the rows that it replaced."""

    def __init__(self, entries: list[tuple[int, bytes]]) -> None:
        self.states: list[Tables] = [{}]
        self.results: list[tuple[int, int, list[AppliedChange]]] = []
        self.replaced: dict[int, ReplacedRows] = {table_id: {} for table_id in TABLES}
        for index, payload in entries:
            tables = {table_id: dict(rows) for table_id, rows in self.states[-1].items()}
            changes = []
            for kind, table_id, *rest in decode(payload).effects:
                if kind == Kind.CREATE_TABLE:
                    tables[table_id] = {}
                elif kind == Kind.DROP_TABLE:
                    tables.pop(table_id, None)
                elif table_id in tables:
                    key, new = rest[0], rest[1] if kind == Kind.PUT_ROW else None
                    old = tables[table_id].pop(key, None)
                    if new is not None:
                        tables[table_id][key] = new
                    if old is not None:
                        self.replaced[table_id].setdefault((index, key), []).append(old)
                    if table_id == 1:
                        changes.append(AppliedChange(1, key, old, new))
            self.states.append(tables)
            if changes:
                self.results.append((index, 1000 + index, changes))


def tables_of(machine: Machine) -> Tables:
    """Checks that the counts match the rows."""
    found = {table_id: dict(stored_rows(machine, table_id)) for table_id in TABLES}
    counts = [machine.store._counts.get(table_id, 0) for table_id in TABLES]
    assert counts == [len(rows) for rows in found.values()]
    return {table_id: rows for table_id, rows in found.items() if rows or table_id in machine.catalog.tables}


@pytest.mark.parametrize("seed", range(8))
def test_parts_survive_stalls_crashes_and_checkpoints(seed: int) -> None:
    rng = random.Random(seed)
    entries, engine, results = history(rng), Watched(rng), list[object]()
    model = Model(entries)
    listeners = MachineListeners(on_changes=lambda *what: results.append(what))
    machine = Machine(engine, listeners=listeners, watched={1}, time_slice_s=rng.choice([None, 0.0]))
    given = 0
    while machine.applied_index < len(entries):
        given += rng.choice([1, 1, 6])
        with suppress(Overloaded):
            machine.apply(entries[:given])
            assert tables_of(machine) == model.states[min(given, len(entries))] and not engine.holds
        with closing(machine.store.view()) as view:
            for store in (machine.store, view):
                expected = model.states[store.applied_index]
                for table_id in expected.keys() & store.catalog.tables.keys():
                    assert dict(store.scan(table_id)) == expected[table_id]
                    assert store.get_many(table_id, KEYS) == list(map(expected[table_id].get, KEYS))
                    assert store.count(table_id) == len(expected[table_id])
    assert results == model.results
    assert [machine.store.replaced(table_id, 1) for table_id in TABLES] == [
        (1, rows) for rows in model.replaced.values()
    ]
    for left, can_be_copied in engine.moments:
        again = Machine(left)
        found = tables_of(again)
        assert not can_be_copied or found == model.states[left.applied_index]
        again.apply(entries[: left.applied_index + 1])
        assert tables_of(again) == model.states[left.applied_index]


def with_table() -> tuple[AppliedLog, Watched]:
    engine = Watched()
    log = AppliedLog(Machine(engine, index_function))
    log.add(NEW_DATABASE, new_table(1))
    return log, engine


@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize("there", [b"0", b"b", b"c", b"d", b"d\0"])
def test_packed_rows_use_bulk_path_unless_range_has_rows(there: bytes, is_staged: bool) -> None:
    log, engine = with_table()
    entries = [(2, encode([put(1, there, n=1)], 0)), (3, encode([packed(1, [b"b", b"d"])], 0))]
    engine.reads.clear()
    if not is_staged:
        log.machine.apply(entries[:1])
    log.machine.apply(entries)
    assert tables_of(log.machine) == {1: {there: row(n=1), b"b": row(n=0), b"d": row(n=0)}}
    assert (len(engine.reads) > 1) == (b"b" <= there <= b"d")


def test_duplicate_key_in_packed_rows_counts_once() -> None:
    log, _ = with_table()
    log.add(packed(1, [b"a", b"a", b"b"]))
    assert tables_of(log.machine) == {1: {b"a": row(n=0), b"b": row(n=0)}}


@pytest.mark.parametrize("part_rows", [4, 900])
@pytest.mark.parametrize("count", [1, len(KEYS)])
@pytest.mark.parametrize("in_one_entry", [False, True])
def test_rows_after_unwritten_drop_replace_nothing(
    in_one_entry: bool, count: int, part_rows: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine_module, "PART_ROWS", part_rows)
    log, _ = with_table()
    rows = [put(1, key, n=1) for key in KEYS[:count]]
    log.add(*rows)
    restarted = [(Kind.DROP_TABLE, 1), new_table(1)]
    entries = [restarted + rows] if in_one_entry else [restarted, rows]
    log.machine.apply([(index, encode(effects, 0)) for index, effects in enumerate(entries, 3)])
    assert tables_of(log.machine) == {1: dict.fromkeys(KEYS[:count], row(n=1))}


def test_only_changes_are_written_and_large_entry_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log, engine = with_table()
    log.add(new_table(2), put(1, b"a", n=1), put(2, b"a", n=1))
    written, write = list[tuple[int, int]](), engine.write

    def noted(changes: WriteSet, applied_index: int) -> None:
        written.append((applied_index, len(changes.rows)))
        write(changes, applied_index)

    monkeypatch.setattr(engine, "write", noted)
    log.machine.apply(log.entries)
    log.add(put(1, b"a", n=2))
    log.add(put(2, b"b", n=2))
    assert written == [(3, 1), (4, 2)], "a count is written only if it changed"
    large, small = [put(1, key, n=1) for key in KEYS[:5]], [put(1, b"a", n=3)]
    log.machine.apply([(index, encode(effects, 0)) for index, effects in enumerate([large, small, small], 5)])
    assert written[2:] == [(4, 5), (5, 2), (7, 1)]


def test_large_entry_prefetches_old_rows() -> None:
    log, engine = with_table()
    log.add(put(1, KEYS[0], n=1), put(1, KEYS[1], n=1))
    engine.reads.clear()
    log.add(delete(1, KEYS[0]), *(put(1, key, n=2) for key in KEYS[1:]), put(9, b"of no table", n=2))
    assert engine.reads == [len(KEYS)]


def test_packed_rows_are_time_sliced_and_small_entries_are_not() -> None:
    engine = Watched()
    machine = Machine(engine, clock=lambda: 100.0 + len(engine.moments), time_slice_s=1.5)  # a write takes a second
    log = AppliedLog(machine)
    log.add(NEW_DATABASE, new_table(1), new_table(2), *(put(2, key, n=1) for key in KEYS))
    counts = []
    while machine.applied_index < 2:
        with suppress(Unfinished):
            machine.apply([(2, encode([packed(1, KEYS)], 0))])
        counts.append((len(stored_rows(machine, 1)), machine.store.count(1)))
    assert counts == [(0, 0), (12, 0), (24, 0), (24, 24)], "unpacking takes its own time slice"


@pytest.mark.parametrize("seed", range(5))
def test_large_entry_is_time_sliced_and_invisible_until_it_is_complete(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine_module, "LARGE_EFFECTS", 10)
    monkeypatch.setattr(machine_module, "STEP_EFFECTS", 3)
    engine, reports = Watched(), []
    listeners = MachineListeners(lambda log_index, time_ms, changes: reports.append((log_index, len(changes))))
    log = AppliedLog(Machine(engine, index_function, listeners=listeners, watched={1}, time_slice_s=0.0))
    machine, store = log.machine, log.machine.store
    log.add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"))
    while machine.build_step():
        pass
    entries = [(2, encode([put(1, KEYS[0], n=1)], 0)), (3, encode([put(1, key, n=2) for key in KEYS], 0))]
    engine.stalls, engine.moments, seen = random.Random(seed), [], []

    while machine.applied_index < 3:
        with suppress(Overloaded):
            machine.apply(entries)
        view = store.view()
        for rows in (store, view):
            counts = (
                rows.count(1),
                len(rows.scan_rows(1, None, None, 99)[0]),
                len(rows.scan_index_chunk(2, None, None, 99)[0]),
            )
            seen.append((rows.applied_index, *counts))
        view.close()

    assert set(seen) <= {(1, 0, 0, 0), (2, 1, 1, 1), (3, 24, 24, 24)}
    assert seen.count((2, 1, 1, 1)) > 10
    assert (reports, engine.holds, machine.has_partial_entry) == ([(2, 1), (3, 24)], 0, False)
    for left, may_checkpoint in engine.moments:  # a crash after any write
        recovered = Machine(left, index_function)
        assert not may_checkpoint or recovered.store.count(1) == 1
        recovered.apply(entries)
        assert (recovered.store.count(1), len(recovered.store.scan_index_chunk(2, None, None, 99)[0])) == (24, 24)


def test_close_during_partial_entry_unblocks_checkpoints() -> None:
    log, engine = with_table()
    log.machine.time_slice_s = 0.0
    while not stored_rows(log.machine, 1):
        with pytest.raises(Unfinished):
            log.machine.apply([(2, encode([packed(1, KEYS)], 0))])
    assert engine.holds == 1
    log.machine.close()
    assert engine.holds == 0


def test_engine_switch_resets_all_state() -> None:
    log, _ = with_table()
    log.add(new_table(2), new_index(2, 3, "n"), put(1, b"a", n=1), put(2, b"a", n=1))
    log.build()
    log.add(put(1, b"a", n=2), new_index(2, 4, "n"))
    other, _ = with_table()
    other.add(put(1, b"b", n=1))
    machine = log.machine
    machine.switch(other.machine.engine)
    assert machine.store.replaced(1, 0) == Machine(machine.engine).store.replaced(1, 0) == (3, {})
    assert not machine.store.index_ready(3) and machine.builds.waiting == []
    log.add(put(2, b"late", n=1), delete(1, b"b"))
    assert tables_of(machine) == {1: {}}
