"""A query releases its subscriptions and snapshots however it ends."""

import gc
from contextlib import suppress

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.responses import Interrupted
from rewinddb.reql.feeds.channel import ChangeLink
from tests.reql.feeds.draining import open_and_drain, write_and_drain
from tests.reql.feeds.kit import FeedWorld, Server, T

INITIAL = T.changes(include_initial=True)
ENDING = {
    "error in the first batch": INITIAL.map(lambda change: change["missing"]),
    "error in a later batch": INITIAL.map(lambda change: r.branch(change["new_val"]["id"] < 500, 1, r.error("x"))),
    "terminal": INITIAL.count(),
    "unused": INITIAL.type_of(),
    "limit": INITIAL.limit(400),
    "second input fails": INITIAL.union(r.table("missing")),
    "unused in a function": T.map(lambda row: T.get(row["id"]).changes().type_of()).limit(400),
    "system table": r.db("rethinkdb").table("db_config").changes().count(),
    "limit feed": T.order_by(index="id").limit(3).changes().type_of(),
    "write with a snapshot": T.insert(T.map(lambda row: r.branch(row["id"] < 500, {}, r.error("x")))),
}


@pytest.fixture
def world():
    world = FeedWorld()
    world.run(T.insert([{"id": n} for n in range(9, 600)]))
    return world


def held(world):
    return (
        world.feeds.open_count,
        world.machine.store.open_views + len(world.data.states.unpinned),
        len(world.machine.watched),
    )


@pytest.mark.sampled
@pytest.mark.parametrize("profile", [False, True])
@pytest.mark.parametrize("name", ENDING)
def test_query_that_ends_holds_nothing(world, name, profile):
    with suppress(ReqlError):
        world.run(ENDING[name], max_batch_rows=100, profile=profile)
    assert held(world) == (0, 0, 0)


def test_closed_cursor_holds_nothing(world):
    cursor = world.start(INITIAL, max_batch_rows=8).cursor
    world.run(T.get(9).delete())
    assert held(world) == (1, 1, 1)
    cursor.close()
    assert held(world) == (0, 0, 0)


@pytest.mark.parametrize("query", [INITIAL, T.order_by(index="id").limit(300).changes()], ids=["range", "limit"])
def test_query_that_is_interrupted_before_its_first_response_holds_nothing(world, query):
    def interrupt():
        if world.feeds.open_count:
            raise Interrupted("stop")

    world.fibers.maybe_yield = interrupt
    with pytest.raises(Interrupted):
        world.start(query)
    assert held(world) == (0, 0, 0)


@pytest.mark.slow
def test_limit_feed_keeps_no_change_that_it_has_read():
    def links():
        return sum(one.__class__ is ChangeLink for one in gc.get_objects())

    server = Server()
    driver, _ = open_and_drain(server, T.order_by(index="id").limit(1).changes())
    before = links()
    for n in range(50):
        assert len(write_and_drain(server, driver, T.get(0).update({"n": n}))) == 1
    assert links() - before < 5
