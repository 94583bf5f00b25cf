"""Kept tables against a model, in small and in large catalog entries, with a restart or a crash after any entry."""

import random
from contextlib import closing
from dataclasses import dataclass, field

import pytest

from rewinddb.model.catalog import KeptTable
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import encode
from rewinddb.model.log.effect_types import DropTable, PutSystem, ReleaseTable, ReviveTable
from rewinddb.storage.checking import KeyScan
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import id_in_key
from rewinddb.storage.machine import LARGE_CATALOG_EFFECTS, Machine
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.salvage import copy_rows, incomplete_tables
from tests.storage.storage_log import NEW_DATABASE, SMALL, delete, index_function, new_index, new_table, put, row

PADDING = [PutSystem("padding", str(number), {}) for number in range(LARGE_CATALOG_EFFECTS + 1)]


@dataclass
class Storage:
    """A state machine and its log. `rows` has each row's number `n`, by table. A table's index has the next ID."""

    path: object
    log: list = field(default_factory=list)
    rows: dict = field(default_factory=dict)
    kept: set = field(default_factory=set)

    def open(self):
        self.machine = Machine(RocksEngine(self.path, SMALL), index_function)
        self.machine.apply(list(enumerate(self.log, 1)))

    def apply(self, *effects):
        self.log.append(encode(list(effects), 0))
        self.machine.apply([(len(self.log), self.log[-1])])

    def create(self):
        table_id = self.machine.catalog.next_id
        self.apply(new_table(table_id), new_index(table_id, table_id + 1, "n"))
        self.rows[table_id] = {}
        self.write(table_id, b"first", 7)
        return table_id

    def write(self, table_id, key, number):
        self.apply(delete(table_id, key) if number == 0 else put(table_id, key, n=number))
        if table_id not in self.kept:  # a write that was proposed before the drop changes nothing
            self.rows[table_id].pop(key, None) if number == 0 else self.rows[table_id].update({key: number})

    def keep(self, table_id):
        self.kept.add(table_id)
        return KeptTable(self.machine.catalog.tables[table_id], "test", len(self.log) + 1, 0, 1).keep_effect()

    def revive(self, table_id):
        self.kept.remove(table_id)
        return ReviveTable(*new_table(table_id)[1:])

    def remove(self, table_id):
        del self.rows[table_id]
        effect = (ReleaseTable if table_id in self.kept else DropTable)(table_id)
        self.kept.discard(table_id)
        return effect

    def check(self):
        machine, store = self.machine, self.machine.store
        while machine.build_step():
            pass
        assert (set(machine.catalog.kept), set(machine.catalog.stored_tables)) == (self.kept, set(self.rows))
        for table_id, rows in self.rows.items():
            assert store.stored_count(table_id) == len(rows)
            if table_id in self.kept:
                with pytest.raises(ReqlOpFailedError):
                    store.get(table_id, b"first")
                continue
            assert dict(store.scan(table_id)) == {key: row(n=number) for key, number in rows.items()}
            indexed = store.scan_index_chunk(table_id + 1, None, None, 100)[1]
            assert sorted(indexed) == sorted(key for key, number in rows.items() if number is not None)
        stored = {
            id_in_key(key)
            for letter in b"inry"
            for key, _ in scan(machine.engine, bytes([letter]), bytes([letter + 1]))
        }
        assert stored <= {*self.rows, *(table_id + 1 for table_id in self.rows)}, "a released table has left keys"


@pytest.fixture
def storage(tmp_path):
    storage = Storage(tmp_path / "rows")
    storage.open()
    storage.apply(NEW_DATABASE)
    yield storage
    storage.machine.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_kept_tables_agree_with_model(storage, tmp_path, seed):
    rng = random.Random(seed)
    for step in range(60):
        table_id = storage.create() if len(storage.rows) < 4 else rng.choice(sorted(storage.rows))
        for _ in range(rng.randrange(3)):
            storage.write(table_id, b"k%d" % rng.randrange(4), rng.choice([0, None, 1, 2]))
        if crashes := rng.random() < 0.2:  # it then replays the next entry on the state before it
            storage.machine.checkpoint(flushed := tmp_path / f"flushed-{step}")
        change = storage.revive if table_id in storage.kept else storage.keep
        storage.apply(rng.choice([change] * 4 + [storage.remove])(table_id), *rng.choice([[], PADDING]))
        if crashes or rng.random() < 0.2:
            storage.machine.close()
            storage.path = flushed if crashes else storage.path
            storage.open()
        if rng.random() < 0.5:  # otherwise the next drop may meet an index that is still being built
            storage.check()
    storage.check()


def test_drop_of_its_neighbors_spares_a_kept_table(storage):
    tables = [storage.create() for _ in range(21)]
    storage.apply(storage.keep(tables[10]))
    storage.apply(*(storage.remove(one) for one in tables if one != tables[10]), *PADDING)
    storage.apply(storage.revive(tables[10]))
    storage.check()
    assert storage.machine.store.count(tables[10]) == 1


def test_scrub_and_salvage_include_kept_tables(storage, tmp_path):
    table_id = storage.create()
    storage.apply(storage.keep(table_id))
    storage.machine.checkpoint(tmp_path / "checkpoint")
    with closing(RocksReader(tmp_path / "checkpoint", SMALL)) as reader:
        list((keys := KeyScan(with_digests=True)).read(reader))
    assert set(keys.digests) == {table_id}

    with CheckpointReader(tmp_path / "checkpoint") as damaged:
        assert incomplete_tables(damaged) == set()
        copy_rows(damaged, tmp_path / "salvaged", set(), lambda copied, total: None)
        damaged.counts[table_id] += 1
        assert incomplete_tables(damaged) == {table_id}
    storage.machine.close()
    storage.path = tmp_path / "salvaged"
    storage.open()
    storage.apply(storage.revive(table_id))
    storage.check()
