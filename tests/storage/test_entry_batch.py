"""Index entries that are computed for many rows together equal those of a new build."""

import random

import pytest
from rethinkdb import r

from rewinddb.model.log.effect import Kind
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.layout import ready_key
from rewinddb.storage.sindex import LONG_KEYS
from tests.reql.conftest import SmallWorld
from tests.storage.scans import stored_entries

FUNCTIONS = {"a": r.row["a"], "pair": [r.row["a"], r.row["b"]]}
VALUES = [*range(5), "x", None, {"c": 1}, [1, 2], "y" * 2000, "z" * 20_000]


def make_table(world, name):
    world.make_table(name, [])
    add_indexes(world, name, "")
    return max(world.machine.catalog.tables)


def add_indexes(world, name, prefix):
    for index, function in FUNCTIONS.items():
        world.run(r.table(name).index_create(prefix + index, function))
    while world.machine.build_step():
        pass


def put(table_id, key, **fields):
    return Kind.PUT_ROW, table_id, primary_key_bytes(key), d.dumps({"id": key, **fields})


def random_run(rng, table_id):
    """Writes of one kind, to keys that other runs of the same entry may have too."""
    keys = [rng.randrange(300) for _ in range(rng.choice([1, 5, 40, 400]))]
    if rng.random() < 0.5:
        return [(Kind.DELETE_ROW, table_id, primary_key_bytes(key)) for key in keys]
    return [put(table_id, key, **{name: rng.choice(VALUES) for name in "ab" if rng.random() < 0.9}) for key in keys]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_entries_equal_those_of_a_build(seed):
    rng, world = random.Random(seed), SmallWorld()
    tables = {name: make_table(world, name) for name in "tu"}
    for _ in range(4):
        world.apply(*(effect for _ in range(6) for effect in random_run(rng, tables[rng.choice("tu")])))
    for name, table_id in tables.items():
        add_indexes(world, name, "new_")
        ids = {index.name: index.index_id for index in world.machine.catalog.tables[table_id].indexes.values()}
        for index in FUNCTIONS:
            assert stored_entries(world.machine, ids[index]) == stored_entries(world.machine, ids[f"new_{index}"])


def test_first_long_key_is_recorded():
    world = SmallWorld()
    table_id = make_table(world, "t")
    world.apply(*(put(table_id, key, a="y" * 2000 if key == 20 else 1) for key in range(50)))
    index = world.machine.catalog.tables[table_id].indexes["a"]
    assert world.machine.engine.get(ready_key(index.index_id)) == LONG_KEYS


def test_index_that_the_same_entry_drops_keeps_no_entries():
    world = SmallWorld()
    table_id = make_table(world, "t")
    indexes = world.machine.catalog.tables[table_id].indexes
    dropped, kept = indexes["a"].index_id, indexes["pair"].index_id
    world.apply(*(put(table_id, key, a=1, b=2) for key in range(40)), (Kind.DROP_INDEX, table_id, dropped))
    assert (len(stored_entries(world.machine, dropped)), len(stored_entries(world.machine, kept))) == (0, 40)
