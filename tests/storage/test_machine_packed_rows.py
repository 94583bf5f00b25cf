"""Packed rows give the same state as single rows, for any existing rows and any interruption."""

from contextlib import suppress
from pathlib import Path

import pytest

from rewinddb.model.errors import Overloaded, Unfinished
from rewinddb.model.log.effect import PUT_ROWS, Effect, Kind, encode
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.storage import machine
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import Engine, WriteSet
from rewinddb.storage.machine import PART_BYTES, PART_ROWS, AppliedChange, Machine
from rewinddb.storage.rocks import RocksEngine
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash
from tests.storage.scans import index_entries, stored_rows
from tests.storage.storage_log import (
    NEW_DATABASE,
    SMALL,
    AppliedLog,
    delete,
    index_function,
    new_index,
    new_table,
    put,
    row,
)

MANY = 3 * PART_ROWS + 7


def keys_of(first: int, last: int) -> list[bytes]:
    return [b"%06d" % number for number in range(first, last)]


def rows_of(first: int, last: int) -> dict[bytes, bytes]:
    return {b"%06d" % number: row(id=number, n=number % 7) for number in range(first, last)}


def packed(table_id: int, rows: dict[bytes, bytes]) -> Effect:
    return (PUT_ROWS, table_id, pack_rows(list(rows), list(rows.values())))


class ExpiredClock:
    """A clock on which every time slice has expired."""

    now = 0.0

    def __call__(self) -> float:
        self.now += 1
        return self.now


def test_many_new_rows(log: AppliedLog) -> None:
    store = log.machine.store
    log.add(packed(1, rows_of(0, MANY)))
    log.add(packed(1, rows_of(MANY, MANY + 5)))
    assert dict(store.scan(1)) == rows_of(0, MANY + 5)
    assert store.count(1) == MANY + 5
    assert Machine(log.machine.engine).store.count(1) == MANY + 5


def test_rows_that_are_each_larger_than_a_part(log: AppliedLog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "PART_BYTES", 20)
    rows = {key: row(id=1, text="x" * 100) for key in keys_of(0, 5)}
    log.add(packed(1, rows))
    assert dict(log.machine.store.scan(1)) == rows and log.machine.store.count(1) == 5


@pytest.mark.slow
def test_rows_that_replace_others_are_not_counted_twice(log: AppliedLog) -> None:
    store = log.machine.store
    log.add(put(1, b"000003", id="old"), put(1, b"000004", id="old"), delete(1, b"000004"))
    log.add(packed(1, rows_of(0, MANY)))
    log.add(packed(1, rows_of(10, MANY + 10)))
    assert dict(store.scan(1)) == rows_of(0, MANY + 10) and store.count(1) == MANY + 10


def test_unwritten_rows_of_same_call_are_seen(log: AppliedLog) -> None:
    index = log.machine.applied_index
    entries = [[put(1, b"000003", id="old")], [packed(1, rows_of(0, 9))], [delete(1, b"000001")]]
    entries += [[packed(1, rows_of(1, 3))], [packed(1, rows_of(20, 30))]]
    log.machine.apply([(index + at, encode(effects, 1)) for at, effects in enumerate(entries, 1)])
    assert dict(log.machine.store.scan(1)) == rows_of(0, 9) | rows_of(20, 30)
    assert log.machine.store.count(1) == 19


def test_keys_in_any_order_and_twice(log: AppliedLog) -> None:
    keys = [b"b", b"a", b"b"]
    log.add((PUT_ROWS, 1, pack_rows(keys, [row(id=1), row(id=2), row(id=3)])))
    assert dict(log.machine.store.scan(1)) == {b"a": row(id=2), b"b": row(id=3)}
    assert log.machine.store.count(1) == 2


def test_secondary_indexes_are_updated(log: AppliedLog) -> None:
    log.add(new_index(1, 2, "n"))
    log.build()
    log.add(packed(1, rows_of(0, 20)))
    assert sorted(key for _, key in index_entries(log.machine.store, 2)) == keys_of(0, 20)


def test_watcher_gets_each_row(log: AppliedLog) -> None:
    received: list[AppliedChange] = []
    log.machine.watched.add(1)
    log.machine.on_changes = lambda log_index, time_ms, changes: received.extend(changes)
    log.add(packed(1, rows_of(0, 3)))
    assert received == [AppliedChange(1, key, None, text) for key, text in rows_of(0, 3).items()]


def test_rows_of_dropped_table_are_skipped(log: AppliedLog) -> None:
    log.add((Kind.DROP_TABLE, 1))
    before = state_hash(log.machine.store)
    log.add(packed(1, rows_of(0, 3)))
    assert state_hash(log.machine.store) == before and not stored_rows(log.machine, 1)


def test_large_rows_go_in_small_parts(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    log = AppliedLog(Machine(engine))
    log.add(NEW_DATABASE, new_table(1))
    written: list[int] = []
    write = engine.write

    def noted(changes: WriteSet, applied_index: int) -> None:
        written.append(sum(len(value or b"") for value in changes.rows.values()))
        write(changes, applied_index)

    monkeypatch.setattr(engine, "write", noted)
    rows = {key: row(text="x" * (PART_BYTES // 3)) for key in keys_of(0, 8)}
    entry = (2, encode([packed(1, rows)], 1))
    while log.machine.applied_index < 2:
        with suppress(Overloaded):  # its memtables are small
            log.machine.apply([entry])
    assert dict(log.machine.store.scan(1)) == rows
    assert max(written) <= PART_BYTES and len(written) >= 4


def test_apply_yields_and_index_advances_only_at_end(engine: Engine) -> None:
    machine = Machine(engine, index_function, ExpiredClock())
    log = AppliedLog(machine)
    log.add(NEW_DATABASE, new_table(1))
    machine.time_slice_s = 0.5
    entries = [(2, encode([packed(1, rows_of(0, MANY))], 1)), (3, encode([put(1, b"x", id="x")], 1))]
    yields = 0
    while machine.applied_index < 3:
        try:
            machine.apply(entries)
        except Unfinished:
            yields += 1
            assert machine.applied_index == 1
            assert machine.store.count(1) == len(list(machine.store.scan(1)))
            assert machine.build_step()
            with pytest.raises(Overloaded):
                machine.checkpoint(Path("nowhere"))
    assert yields >= 2
    assert dict(machine.store.scan(1)) == {**rows_of(0, MANY), b"x": row(id="x")}
    assert machine.store.count(1) == MANY + 1


def test_checkpoint_never_sees_partial_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A checkpoint on another thread waits for the lock while the entry is written in slices, then times out."""
    from concurrent.futures import ThreadPoolExecutor

    monkeypatch.setattr("rewinddb.storage.rocks.CHECKPOINT_WAIT_S", 0.01)
    engine = RocksEngine(tmp_path / "db", SMALL)
    machine = Machine(engine, index_function, ExpiredClock())
    AppliedLog(machine).add(NEW_DATABASE, new_table(1))
    machine.time_slice_s = 0.5
    entries = [(2, encode([packed(1, rows_of(0, MANY))], 1))]
    while not stored_rows(machine, 1):
        with pytest.raises(Unfinished):
            machine.apply(entries)
    with ThreadPoolExecutor(1) as other:
        with pytest.raises(Overloaded):
            other.submit(engine.checkpoint, tmp_path / "half").result()
        assert not (tmp_path / "half").exists()
        machine.time_slice_s = None
        machine.apply(entries)
        assert other.submit(engine.checkpoint, tmp_path / "whole").result() == 2
    with CheckpointReader(tmp_path / "whole") as image:
        assert image.count(1) == MANY
    machine.close()


def test_engine_switch_during_partial_entry(tmp_path: Path) -> None:
    """A snapshot does this. Checkpoints of the old engine are then unblocked."""
    from concurrent.futures import ThreadPoolExecutor

    machine = Machine(RocksEngine(tmp_path / "db", SMALL), index_function, ExpiredClock())
    AppliedLog(machine).add(NEW_DATABASE, new_table(1))
    machine.time_slice_s = 0.5
    while not stored_rows(machine, 1):
        with pytest.raises(Unfinished):
            machine.apply([(2, encode([packed(1, rows_of(0, MANY))], 1))])
    assert machine.has_partial_entry
    former = machine.switch(MemoryEngine())
    assert not machine.has_partial_entry and machine.applied_index == 0 and not machine.catalog.tables
    with ThreadPoolExecutor(1) as other:
        other.submit(former.checkpoint, tmp_path / "copy").result()
    former.close()
    AppliedLog(machine).add(NEW_DATABASE, new_table(1), put(1, b"a", id=1))
    assert machine.store.count(1) == 1


@pytest.mark.slow
@pytest.mark.parametrize("stops", range(1, 7))
def test_a_crash_between_two_parts_loses_and_doubles_nothing(tmp_path: Path, stops: int) -> None:
    """The engine may have flushed any number of parts, and the entry is replayed over them."""
    whole = Machine(MemoryEngine(), index_function)
    AppliedLog(whole).add(NEW_DATABASE, new_table(1))
    entries = [(2, encode([packed(1, rows_of(0, MANY))], 1)), (3, encode([packed(1, rows_of(5000, 5010))], 1))]
    whole.apply(entries)
    machine = Machine(RocksEngine(tmp_path / "db", SMALL), index_function, ExpiredClock())
    AppliedLog(machine).add(NEW_DATABASE, new_table(1))
    machine.time_slice_s = 0.5
    for _ in range(stops):
        try:
            machine.apply(entries)
        except Unfinished:
            machine.flush()
    machine.close()
    again = Machine(RocksEngine(tmp_path / "db", SMALL), index_function)
    again.apply(entries)
    assert state_hash(again.store) == state_hash(whole.store)
    again.close()
