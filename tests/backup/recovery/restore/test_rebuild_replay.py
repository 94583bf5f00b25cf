"""`LogReplay` leaves the keys and values that the state machine leaves when it applies each entry by itself."""

import json
import random
from contextlib import closing, suppress

import msgspec
import pytest

from rewinddb.backup.recovery.reading import write_batches
from rewinddb.backup.recovery.reading.erased_rows import hide_in_entries
from rewinddb.backup.recovery.restore import rebuild
from rewinddb.backup.recovery.restore.changed_keys import ChangedKeys
from rewinddb.backup.recovery.restore.rebuild import LogReplay
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.model.erasure import Erasure, ErasureList, KeyDigests
from rewinddb.model.errors import Corrupt, Overloaded
from rewinddb.model.log.effect import decode_stored, encode, payload_row_changes, row_changes
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateIndex,
    DeleteSystem,
    DropIndex,
    PutRow,
    PutSystem,
    SingleRowEffect,
)
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql import terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.layout import COUNTS_HIGH, COUNTS_LOW
from rewinddb.storage.machine import BARRIER_COLLECTION, Machine
from rewinddb.storage.rocks import APPLIED_KEY, FORMAT_KEY, RocksEngine
from tests.backup.random_history import FIELD_B, SETTINGS
from tests.backup.scripted_history import delete_row, drop_table, ignore_progress, make_table, put_packed, put_row
from tests.memory_engine import MemoryEngine

FIRST = [CreateDatabase("d", "shop"), make_table(1, "a"), make_table(2, "b"), CreateIndex(1, 3, "b", FIELD_B)]
ATOMIC_MARK = [[-1, "app", "10.0.0.1"], [-1, "r.do(...)"], 0, 0, 0, 1]
FIELDS = [{}, {"b": None}, {"b": 1}, {"b": 2}, {"b": "é"}, {"b": [1, 1, None]}, {"b": {}}, {"c": "x" * 300}]


def as_entries(batches):
    return [
        LogEntry(at, 1 + at // 50, at if effects else 0, encode(effects, at) if effects else b"")
        for at, effects in enumerate(batches, 1)
    ]


def random_write(rng, tables):
    table_id, number = rng.choice(tables), rng.randrange(rng.choice([5, 200]))
    row = json.dumps({"id": number, **rng.choice(FIELDS)}).encode()
    write = delete_row(table_id, number) if rng.random() < 0.3 else PutRow(table_id, primary_key_bytes(number), row)
    return (*write, *rng.choices([[], [0], [ATOMIC_MARK], [0, "of a later release"]], [30, 5, 30, 1])[0])


def random_batches(rng, count):
    """Also writes to tables that were dropped, or are not created yet."""
    yield FIRST
    tables, indexes = [1, 2], [(1, 3)]
    for new_id in range(4, count + 3):
        writes = [random_write(rng, [*tables * 9, new_id + 1]) for _ in range(rng.choice([1, 1, 1, 3, 20]))]
        table_id, document = rng.choice(tables), PutSystem(rng.choice(["a", BARRIER_COLLECTION]), "k", {"n": new_id})
        rare = [
            [],
            [document],
            [DeleteSystem("a", "k")],
            [document, *writes],
            [*writes, document],
            [put_packed(table_id, *sorted(rng.sample(range(200), 60)))],
            [AlterTable(table_id, {"name": f"n{new_id}", "schema": '{"required": ["id"]}'})],
            [AlterTable(table_id, {"unique_indexes": [one for owner, one in indexes if owner == table_id]})],
            [drop_table(rng.choice(tables[2:] or [new_id]))],
            [DropIndex(*rng.choice(indexes))],
            new_index := [CreateIndex(table_id, new_id, f"i{new_id}", {**FIELD_B, "multi": rng.random() < 0.5})],
            new_table := [make_table(new_id, f"n{new_id}")],
        ]
        yield (chosen := rng.choice(rare) if rng.random() < 0.15 else writes)
        tables += [new_id] * (chosen is new_table)
        indexes += [(table_id, new_id)] * (chosen is new_index)


def build_indexes(machine):
    machine.index_function = index_function
    while machine.build_step():
        pass


def contents(machine):
    """An empty table may or may not have a stored count."""
    return {
        key: value
        for key, value in scan(machine.engine, b"\0", b"\xff")
        if key not in (APPLIED_KEY, FORMAT_KEY) and not (COUNTS_LOW <= key < COUNTS_HIGH and not any(value))
    }


class StallingEngine(RocksEngine):
    rng = None

    def write(self, changes, applied_index):
        if self.rng and self.rng.random() < 0.1:
            raise Overloaded("behind with its compactions")
        super().write(changes, applied_index)


@pytest.mark.slow
@pytest.mark.parametrize("maintains_indexes", [False, True])
@pytest.mark.parametrize("seed", range(10))
def test_replay_equals_applying_each_entry(tmp_path, monkeypatch, seed, maintains_indexes):
    rng = random.Random(seed)
    monkeypatch.setattr("rewinddb.storage.rocks.STALL_RETRY_S", 0)
    keys = KeyDigests.of("secret", map(primary_key_bytes, (1, 2, 77)))
    erasure = Erasure(id="e", name="a", cluster_id="c", log_index=300, tables=((1, "t1"), (2, "t2")), keys=keys)
    entries = list(hide_in_entries(ErasureList([erasure]), as_entries(random_batches(rng, 600))))
    expected, done = Machine(MemoryEngine(), index_function), 0
    with closing(StallingEngine(tmp_path / "rows", SETTINGS)) as engine:
        for last in (*sorted(rng.sample(range(1, len(entries)), 7)), len(entries)):
            monkeypatch.setattr(rebuild, "MERGED_BYTES", rng.choice([1, 3000, 1 << 20]))
            monkeypatch.setattr(rebuild, "STEP_ROWS", rng.choice([1, 4, 256]))
            monkeypatch.setattr(write_batches, "BATCH_BYTES", rng.choice([1, 500, 1 << 20]))
            machine, changed = Machine(engine, index_function if maintains_indexes else None), ChangedKeys([1])
            replay, engine.rng = LogReplay(machine, None, last, ignore_progress, changed=changed), rng
            replay.apply(entries[rng.randint(0, done) : last])
            new, done, engine.rng = entries[done:last], last, None
            for entry in new:
                expected.apply([(entry.log_index, entry.payload)])
            build_indexes(machine)
            build_indexes(expected)
            assert contents(machine) == contents(expected)
            assert (machine.flush(), replay.log_index, replay.raft_term) == (last, last, new[-1].raft_term)
            assert (replay.entries, replay.time_ms) == (len(new), max(entry.time_ms for entry in new))
            assert changed.tables[1] == {key for one in new for _, key, _ in payload_row_changes(one.payload, [1])}


def damaged_payloads(rng):
    for _ in range(300):
        effects = [list(random_write(rng, [1, 2])) for _ in range(2)]
        batch = [1, 5, effects]
        payload = msgspec.msgpack.encode(batch)
        at = rng.randrange(len(payload))
        yield from (payload[: at + 1], payload + payload[at:], payload[:at] + rng.randbytes(1) + payload[at + 1 :])
        part = rng.choice([batch, effects, *effects])
        at = rng.randrange(len(part))
        part[at : at + 1] = rng.choice([[], *([one] for one in (None, True, 1.0, 1, 2, 3, -1, "YQ==", b"a", [], {}))])
        yield msgspec.msgpack.encode(batch)


@pytest.mark.parametrize("seed", range(5))
def test_damaged_entry_is_refused_or_read_as_by_the_state_machine(seed):
    refused = 0
    for payload in damaged_payloads(random.Random(seed)):
        expected = found = None
        with suppress(Corrupt):
            effects = decode_stored(payload).effects
            expected = list(row_changes(effects)), [one for one in effects if not SingleRowEffect.includes(one)]
        with suppress(Corrupt):
            [(_, _, writes, others)] = write_batches.write_batches([LogEntry(1, 1, 0, payload)])
            rows = [(one.table_id, one.key, one.row) for one in writes] + list(row_changes(others))
            found = rows, [one for one in others if not SingleRowEffect.includes(one)]
        assert found == expected, payload
        refused += found is None
    assert 600 < refused < 1100


def test_damaged_write_fails_the_replay_although_a_later_one_replaces_it():
    entries = as_entries([FIRST, [(*put_row(2, 1)[:3], None)], [put_row(2, 1)]])
    with pytest.raises(Corrupt, match="malformed effect PUT_ROW"):
        LogReplay(Machine(MemoryEngine()), None, 3, ignore_progress).apply(entries)


@pytest.mark.parametrize(("size", "most_rows"), [(1, 20), (1000, 3)])
def test_merged_rows_are_bounded_in_bytes(monkeypatch, size, most_rows):
    monkeypatch.setattr(rebuild, "MERGED_BYTES", 3000)
    monkeypatch.setattr(write_batches, "BATCH_BYTES", 1)
    machine, held = Machine(MemoryEngine()), []
    replay = LogReplay(machine, None, 101, lambda _, done, total: held.append(done - 1 - machine.store.count(2)))
    replay.apply(as_entries([FIRST, *([(*put_row(2, at, "9" * size), ATOMIC_MARK)] for at in range(100))]))
    assert most_rows // 2 < max(held) <= most_rows
    assert machine.store.count(2) == 100


def test_key_of_an_absent_row_is_not_stored_by_its_deletion(tmp_path):
    """An erasure's entry deletes a row that the restore has left out."""
    with closing(RocksEngine(tmp_path, SETTINGS)) as engine:
        LogReplay(Machine(engine), None, 2, ignore_progress).apply(as_entries([FIRST, [delete_row(2, "Erika")]]))
    assert not any(b"Erika" in path.read_bytes() for path in tmp_path.iterdir())


@pytest.mark.parametrize("step", [1, 7, 400])
def test_existing_keys_are_found_beyond_many_deleted_ones(tmp_path, step):
    keys, changes = [b"r%04d" % at for at in range(1000)], WriteSet()
    changes.rows = {key: None if 10 < at < 600 or at % 9 == 1 else b"" for at, key in enumerate(keys)}
    with closing(RocksEngine(tmp_path, SETTINGS)) as engine:
        engine.write(changes, 1)
        for some in (keys[::step], keys[20::step], keys[600::step]):
            assert engine.existing(some) == {key for key in some if changes.rows[key] is not None}


def test_damaged_block_does_not_count_as_absent_keys(tmp_path):
    changes = WriteSet()
    changes.rows = {b"r%04d" % at: bytes(1000) for at in range(200)}
    with closing(RocksEngine(tmp_path, SETTINGS)) as engine:
        engine.write(changes, 1)
        engine.flush()
        with next(tmp_path.glob("*.sst")).open("r+b") as file:
            file.seek(100_000)
            file.write(b"damage")
        with pytest.raises(Corrupt):
            engine.existing(list(changes.rows))
