"""A view that uses the row cache returns what a plain view of the same state does."""

import random
from contextlib import closing

import pytest

from rewinddb.model.errors import Overloaded
from rewinddb.model.log.effect import Kind, encode
from rewinddb.storage import cached_views
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, delete, index_function, new_index, new_table, put

KEYS = [b"%03d" % number for number in range(200)]


class Holder:
    def __init__(self, store):
        self.rows, self.expected = store, dict(store.scan(1))
        store.states.hold(self)

    def read_from(self, rows):
        self.rows = rows


@pytest.mark.parametrize("seed", range(5))
def test_held_states_keep_their_rows(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(cached_views, "MAX_KEY_BYTES", 20_000)
    rng, holders, uses_cache = random.Random(seed), [], set()
    with closing(Machine(RocksEngine(tmp_path), index_function)) as machine:
        log, store = AppliedLog(machine), machine.store
        log.add(NEW_DATABASE, new_table(1))
        for step in range(2, 120):
            if rng.random() < 0.3:
                holders.append(Holder(store))
            if len(holders) > 4:
                store.states.release(holders.pop(rng.randrange(5)))
            keys = rng.sample(KEYS, rng.choice([1, 5, 50]))
            log.add(*(delete(1, key) if rng.random() < 0.3 else put(1, key, n=step) for key in keys))
            if step % 50 == 0:
                log.add(new_table(step), (Kind.DROP_TABLE, step))
            for holder in holders:
                keys = rng.sample(KEYS, 20)
                expected = list(map(holder.expected.get, keys))
                assert holder.rows.get_many(1, keys) == [holder.rows.get(1, key) for key in keys] == expected
                uses_cache.add(holder.rows.uses_cache)
        for holder in holders:
            store.states.release(holder)
        assert (uses_cache, store.open_views, store.written.versions) == ({False, True}, 0, {})


@pytest.mark.parametrize("document_is_first", [False, True])
def test_stall_shows_no_document_before_its_rows(tmp_path, monkeypatch, document_is_first):
    def stall(changes, applied_index):
        raise Overloaded("stalled")

    with closing(Machine(RocksEngine(tmp_path), index_function)) as machine:
        AppliedLog(machine).add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"))
        effects = [(Kind.PUT_SYSTEM, "jobs", "j", {"state": "done"}), put(1, b"a", n=1)]
        rename = [(Kind.RENAME_INDEX, 1, 2, "m")]
        entries = [(2, encode(effects if document_is_first else effects[::-1], 0)), (3, encode(rename, 0))]
        revision = machine.catalog.revision
        with monkeypatch.context() as patch, pytest.raises(Overloaded):
            patch.setattr(machine.engine, "write", stall)
            machine.apply(entries)
        assert (machine.catalog.revision, machine.store.count(1)) == (revision, 0)
        machine.apply(entries)
        assert (machine.catalog.documents("jobs"), machine.store.count(1)) == ({"j": {"state": "done"}}, 1)
        assert Machine(machine.engine).catalog.documents("jobs") == {"j": {"state": "done"}}
