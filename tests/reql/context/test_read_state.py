"""A query keeps one state while other queries write at each of its yield points and waits."""

from functools import partial
from operator import call

import pytest
from rethinkdb import r
from rethinkdb.ast import RqlQuery

from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Kind
from rewinddb.model.values.keys import primary_key_bytes
from tests.memory_engine import MemoryEngine
from tests.reql.conftest import LaggingWorld, SmallWorld

ROWS = 600
T, OTHER = r.table("t"), r.table("other")
BUSY = r.range(2000).filter(lambda n: n < 0).count()  # has yield points
BUMP = T.update({"n": r.row["n"] + 1})


def make_world(kind=SmallWorld):
    world = kind()
    world.make_table("t", [{"id": n, "n": 0} for n in range(ROWS)])
    world.make_table("other", [])
    world.run(T.index_create("n"))
    return world


def at_yields(world, *steps):
    """Runs the steps at the first yield point at which a query holds a state."""

    waiting = [steps]

    def maybe_yield():
        for step in waiting.pop() if waiting and world.data.states.unpinned else ():
            (world.run if isinstance(step, RqlQuery) else call)(step)

    world.fibers.maybe_yield = maybe_yield


def rest_of(response):
    items = list(response.items)
    while response.cursor is not None:
        response = response.cursor.next_batch()
        items += response.items
    return items


def test_query_that_is_not_overtaken_takes_no_view():
    world = make_world()
    world.machine.engine.view = None
    assert world.run(T.sum("id")) == sum(range(ROWS))
    assert world.run(T.get_all(1, 2).update({"n": 5}))["replaced"] == 2
    steps = r.expr([1, 2]).for_each(lambda key: r.branch(T.get(key).eq(None), [], T.get(key).update({"n": 6})))
    assert world.run(steps)["replaced"] == 2


def test_cursors_of_one_state_share_a_view_until_the_last_ends():
    world = make_world()
    responses = [world.start(T["n"], max_batch_rows=10) for _ in range(3)]
    world.run(BUMP)
    for response in responses:
        assert world.machine.store.open_views == 1
        assert rest_of(response) == [b"0"] * ROWS
    assert world.machine.store.open_views == 0


@pytest.mark.parametrize("profile", [False, True])
def test_state_ends_with_each_write_of_the_query(profile):
    world = make_world()
    at_yields(world, BUMP)
    query = r.expr([T.get(0)["n"], BUSY, T.sum("n"), OTHER.insert({})["inserted"], T.sum("n"), OTHER.count()])
    assert world.run(query, profile=profile) == [0, 0, 0, 1, ROWS, 1]


def test_write_that_changes_nothing_also_ends_the_state():
    """Otherwise the query would not find the row whose key it could not take."""
    world = make_world()
    at_yields(world, OTHER.insert({"id": 1, "by": "other"}))
    query = r.expr([OTHER.get(1), BUSY, OTHER.insert({"id": 1})["errors"], OTHER.get(1)["by"]])
    assert world.run(query) == [None, 0, 1, "other"]


def test_first_step_of_for_each_shares_the_state_of_its_sequence():
    world = make_world()
    at_yields(world, BUMP)
    steps = T.limit(2).for_each(lambda row: OTHER.insert({"id": row["id"], "seen": [row["n"], BUSY, T.get(0)["n"]]}))
    world.run(steps)
    assert world.run(OTHER["seen"]) == [[0, 0, 0], [0, 0, 1]]


@pytest.mark.parametrize("write", [T.update({"seen": 1}), T.replace(lambda row: row.merge({"seen": 1}))])
def test_write_changes_the_current_version_and_skips_deleted_rows(write):
    world = make_world()
    at_yields(world, BUMP, T.get(ROWS - 1).delete(), T.insert({"id": ROWS}))
    result = world.run(write)
    assert (result["replaced"], result["skipped"], result["errors"]) == (ROWS - 1, 1, 0)
    assert world.run(T.filter({"n": 1, "seen": 1}).count()) == ROWS - 1
    assert world.run(T.get_all(ROWS - 1, ROWS)) == [{"id": ROWS}]


def behind_a_soft_write():
    """Returns a world whose row 1 has an acknowledged write that is not applied, and a function that adds others."""
    world = make_world(LaggingWorld)
    write = partial(SmallWorld.start, world, durability="soft")
    write(T.get(1).update({"n": 1}, durability="soft"))
    return world, write


def test_get_of_another_row_does_not_wait_for_a_soft_write():
    world, _ = behind_a_soft_write()
    applied_index = world.log.applied_index
    assert SmallWorld.start(world, T.get(0)["n"]).items == [b"0"]
    assert world.log.applied_index == applied_index


def test_later_read_of_that_query_sees_the_soft_write_and_no_later_one():
    world, write = behind_a_soft_write()
    at_yields(world, *(partial(write, T.get(key).update({"n": 7}, durability="soft")) for key in (0, 1)))
    assert world.run(r.expr([T.get(0)["n"], BUSY, T.get(1)["n"], T.sum("n")])) == [0, 0, 1, 1]


def test_that_query_fails_if_the_soft_write_is_lost():
    world, _ = behind_a_soft_write()
    at_yields(world, world.data.drop)
    with pytest.raises(ReqlOpFailedError, match="could not apply"):
        world.run(r.expr([T.get(0)["n"], BUSY, T.get(1)["n"]]))


def erase(world, table_name, key):
    table = world.machine.catalog.databases["test"].tables[table_name]
    erasure = Erasure(
        id="e", name=table_name, cluster_id="00", log_index=0, tables=((table.table_id, table.uuid),),
        keys=KeyDigests.of("secret", []),
    )  # fmt: skip
    world.apply(
        ERASURE_LIST.put(world.machine.catalog, "e", erasure), (Kind.DELETE_ROW, table.table_id, primary_key_bytes(key))
    )


@pytest.mark.parametrize("query", [T, T.order_by(index="n")], ids=["table", "index"])
def test_erasure_ends_only_the_cursors_of_its_table(query):
    world = make_world()
    response = world.start(query, max_batch_rows=10)
    erase(world, "other", 1)
    assert len(rest_of(response)) == ROWS

    world = make_world()
    response = world.start(query, max_batch_rows=10)
    erase(world, "t", ROWS - 1)
    with pytest.raises(ReqlOpFailedError, match=r"Rows of table `test.t` were erased"):
        rest_of(response)


@pytest.mark.parametrize("exists", [False, True])
def test_table_that_got_its_name_later_is_refused(exists):
    """In the query's state, it may be the half-filled table of a restore."""
    world = make_world()
    rename = OTHER.config().update({"name": "new"}) if exists else r.table_create("new")
    at_yields(world, rename, r.table("new").insert({}))
    with pytest.raises(ReqlOpFailedError, match=r"`test.new` was created or replaced after the query began"):
        world.run(r.expr([T.count(), BUSY, r.table("new").count()]))


@pytest.mark.parametrize("is_same_state", [False, True])
def test_cursor_survives_only_an_engine_with_its_state(is_same_state):
    world = make_world()
    response, engine = world.start(T, max_batch_rows=10), MemoryEngine()
    if not is_same_state:
        world.run(BUMP)
    engine._table, engine.applied_index = world.machine.engine._table.copy(), world.machine.applied_index
    world.machine.switch(engine)
    if is_same_state:
        assert len(rest_of(response)) == ROWS
    else:
        with pytest.raises(ReqlOpFailedError, match="replaced its storage files"):
            rest_of(response)
    assert world.machine.store.open_views == 0


def test_filter_scans_a_state_from_before_its_index_was_ready():
    world = make_world()
    world.run(T.index_drop("n"))
    world.machine.index_function, compile_index = None, world.machine.index_function
    world.run(T.index_create("n"))

    def build():
        world.machine.index_function = compile_index
        while world.machine.build_step():
            pass

    at_yields(world, T.get(0).update({"n": 1}), build)
    assert world.run(r.expr([T.get(0)["n"], BUSY, T.filter({"n": 0}).count()])) == [0, 0, ROWS]
    assert world.run(T.get_all(1, index="n").count()) == 1
