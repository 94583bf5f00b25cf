"""Reference counting alone frees a feed and its connection: the garbage collector does not see frozen objects."""

import gc
from collections import Counter

import pytest
from rethinkdb import r

from tests.reql.feeds.kit import CONTINUE, QUERIES, STOP, Server, T

FEEDS = QUERIES | {
    "index": T.get_all(1, index="a").filter({"id": 1}).changes(),
    "or": T.filter((r.row["a"] == 1) | (r.row["id"] == 1)).changes(),
    "routed later": T.changes().filter(r.row["new_val"]["id"] == 1).merge(lambda change: {"x": 1}),
    "ranking": T.order_by(index="a").pluck("a").limit(3).changes(include_initial=True)["new_val"],
    "squash": T.changes(squash=True),
    "squash, timed": T.changes(squash=5),
    "initial": T.has_fields("a").changes(include_initial=True),
    "expanded": T.changes().concat_map(lambda change: r.range(3000)),
    "fold": T.changes().fold(0, lambda count, _: count + 1, emit=lambda count, change, _: [count]),
    "join": T.changes()["new_val"].eq_join("a", T).zip(),
    "subquery": T.changes().merge(lambda change: {"row": T.get(2)}),
    "ending": T.changes().limit(1),
    "failing": T.changes().map(lambda change: change["new_val"]["missing"]),
    "system": r.db("rethinkdb").table("table_config").changes(),
}
ENDINGS = {
    "stop": lambda server, driver: driver.send(1, STOP),
    "disconnect": lambda server, driver: None,
    "kill": lambda server, driver: [server.clients.kill(one.query_id) for one in server.clients.running()],
    "abort": lambda server, driver: (server.world.feeds.fail_all(), server.world.deliver()),
}


def subscribe_and_leave(server, query, end):
    drivers = [server.connect() for _ in range(3)]
    for driver in drivers:
        driver.open_feed(1, query, max_batch_rows=4)
    for driver in drivers[:2]:
        driver.send(1, CONTINUE)
    server.write(T.get(1).update({"n": r.row["n"].default(0) + 1}))
    drivers[0].send(1, CONTINUE)
    for driver in drivers:
        end(server, driver)
        driver.connection.connection_lost(None)


@pytest.mark.parametrize("name", FEEDS)
def test_ended_feed_leaves_no_garbage(name):
    server = Server()
    server.write(T.index_create("a"))
    server.write(T.index_wait())
    subscribe_and_leave(server, FEEDS[name], ENDINGS["stop"])  # compiles the queries
    gc.disable()
    try:
        for ending, end in ENDINGS.items():
            gc.collect(0)
            subscribe_and_leave(server, FEEDS[name], end)
            gc.set_debug(gc.DEBUG_SAVEALL)
            gc.collect(0)
            assert not Counter(type(one).__name__ for one in gc.garbage), ending
            assert server.world.feeds.open_count == 0
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
