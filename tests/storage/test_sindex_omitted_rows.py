"""An index lists the rows that it omits, and builds a list that is not marked as complete."""

import random
from contextlib import closing

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.index_function import (
    COMPOUND_ABSENT,
    COMPOUND_OTHER,
    OMITTED,
    OMITTED_MISSING,
    OMITTED_NULL,
    OMITTED_OTHER,
)
from rewinddb.model.log.effect import Kind
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage import rocks
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.layout import omitted_key, prefix_end, sindex_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.sindex import PRESENT, primary_key_of
from tests.reql.conftest import SmallWorld

T = r.table("t")
TABLE_ID, INDEX_ID = 1, 2
KINDS = {b"": OMITTED_MISSING, b'"a":null,': OMITTED_NULL, b'"a":{},': OMITTED_OTHER, b'"a":1,': None}
OMITTED_END = OMITTED + b"\6"


def omitted(store):
    entries, keys = store.scan_index_chunk(INDEX_ID, OMITTED_MISSING, OMITTED_END, 1000)
    return sorted((key_from_bytes(key), entry[:2]) for entry, key in zip(entries, keys, strict=True))


def write(world, rng, model, count):
    for key in rng.sample(range(300), count):
        field = rng.choice(list(KINDS))
        model[key] = KINDS[field]
        world.apply((Kind.PUT_ROW, TABLE_ID, primary_key_bytes(key), b'{%b"id":%d}' % (field, key)))


def test_omitted_rows_are_outside_the_keys_of_the_index():
    world = SmallWorld()
    world.make_table("t", [{"id": 0}, {"id": 1, "a": None}, {"id": 2, "a": "x" * 2000}])
    world.run(T.index_create("a"))
    world.run(T.insert({"id": 3, "a": [None]}))
    store, prefix = world.machine.store, sindex_prefix(INDEX_ID)
    assert omitted(store) == [(0, OMITTED_MISSING), (1, OMITTED_NULL), (3, OMITTED_OTHER)]
    assert store.scan_index_chunk(INDEX_ID, None, None, 9)[1] == [primary_key_bytes(2)]
    entries = scan(world.machine.engine, prefix, prefix_end(prefix))
    assert [key_from_bytes(primary_key_of(*entry)) for entry in entries] == [2, 0, 1, 3]


@pytest.mark.slow
def test_omitted_rows_are_listed_again_without_their_marker(tmp_path):
    rng, model = random.Random(1), {}
    with closing(Machine(rocks.RocksEngine(tmp_path), index_function)) as machine:
        world = SmallWorld(machine)
        world.make_table("t", [])
        world.run(T.index_create("a"))
        world.run(T.index_wait())
        write(world, rng, model, 200)

    def earlier_function(table, index):
        return index_function(table, index)._replace(keys_or_omitted=None)

    with closing(Machine(rocks.RocksEngine(tmp_path), earlier_function)) as machine:
        assert not machine.builds.lacks_omitted_rows
        write(SmallWorld(machine), rng, model, 100)
        changes = WriteSet()
        changes.rows = {omitted_key(INDEX_ID): None}
        machine.engine.write(changes, machine.applied_index)

    with closing(Machine(rocks.RocksEngine(tmp_path), index_function)) as machine:
        world, earlier_view = SmallWorld(machine), machine.store.view()
        assert machine.store.index_ready(INDEX_ID) and machine.builds.lacks_omitted_rows
        while machine.build_step(0):
            write(world, rng, model, 30)
        assert omitted(machine.store) == sorted((key, kind) for key, kind in model.items() if kind)
        with pytest.raises(ReqlOpFailedError):
            omitted(earlier_view)


def listed(store, reverse=False, limit=1000):
    keys = store.scan_index_chunk(INDEX_ID, COMPOUND_ABSENT, OMITTED_END, limit, reverse)[1]
    return list(map(key_from_bytes, keys))


def test_compound_index_sorts_its_omitted_rows_by_their_components():
    long = "x" * 2000
    pairs = [{}, {"b": 1}, {"a": None, "b": 1}, {"a": 1}, {"a": 1, "b": None}, {"a": long + "a"}, {"a": long + "b"}]
    pairs += [{"a": 1, "b": {}}, {"a": [None], "b": 1}]
    world = SmallWorld()
    world.make_table("t", [{"id": -at} | pair for at, pair in enumerate(pairs)] + [{"id": 1, "a": 1, "b": 1}])
    world.run(T.index_create("pair", [r.row["a"], r.row["b"]]))
    world.run(T.index_wait())
    store, prefix, expected = world.machine.store, sindex_prefix(INDEX_ID), [-at for at in range(len(pairs))]
    assert (listed(store), listed(store, reverse=True), listed(store, limit=6)) == (
        expected,
        expected[::-1],
        expected[:6],
    )
    assert len(store.scan_index_chunk(INDEX_ID, COMPOUND_OTHER, OMITTED_END, 9)[0]) == 2
    entries = scan(world.machine.engine, prefix, prefix_end(prefix))
    assert sorted(key_from_bytes(primary_key_of(*entry)) for entry in entries) == sorted([1, *expected])
    world.run(T.delete())
    assert not list(scan(world.machine.engine, prefix, prefix_end(prefix)))


def test_only_compound_indexes_of_version_0_4_are_listed_again(tmp_path):
    with closing(Machine(rocks.RocksEngine(tmp_path), index_function)) as machine:
        world, prefix, changes = SmallWorld(machine), sindex_prefix(INDEX_ID), WriteSet()
        world.make_table("t", [{"id": 0, "a": 1}, {"id": 1, "a": 2}])
        world.run(T.index_create("pair", [r.row["a"], r.row["b"]]))
        world.run(T.index_create("b"))
        world.run(T.index_wait())
        changes.delete_range(prefix, prefix_end(prefix))
        changes.rows = {prefix + OMITTED_MISSING + primary_key_bytes(key): PRESENT for key in (0, 1)}
        changes.rows |= {omitted_key(INDEX_ID): PRESENT, omitted_key(INDEX_ID + 1): PRESENT}
        machine.engine.write(changes, machine.applied_index)

    with closing(Machine(rocks.RocksEngine(tmp_path), index_function)) as machine:
        assert len(machine.store.scan_index_chunk(INDEX_ID + 1, OMITTED_MISSING, OMITTED_END, 9)[0]) == 2
        with pytest.raises(ReqlOpFailedError):
            listed(machine.store)
        assert SmallWorld(machine).run(T.filter({"a": 2})["id"]) == [1]
        while machine.build_step(0):
            pass
        assert omitted(machine.store) == [(0, COMPOUND_ABSENT), (1, COMPOUND_ABSENT)]
