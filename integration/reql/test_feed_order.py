"""A change reaches its feeds before the write is acknowledged, since applications then close their feeds."""

import json

import pytest
from rethinkdb import r

from integration.kit.cluster_logs import command
from integration.kit.clusters import Cluster
from integration.kit.raw_driver import CONTINUE, RawDriver, encode
from integration.kit.readers import PROCESSES
from integration.kit.waiting import wait_until

FEED, WRITE = 1, 2
TABLE = r.table("rows")
FEEDS = {
    "all rows": TABLE.changes(),
    "one row": TABLE.get(0).changes(),
    "a filter": TABLE.filter(r.row["n"] > 0).changes(),
    "the first rows": TABLE.order_by(index="id").limit(3).changes(),
    "two tables": TABLE.union(r.table("others")).changes(),
}


def tokens_received(driver):
    """Reads once, and returns the tokens of the nonempty responses."""
    return [token for token, body in driver.receive() if json.loads(body)["r"]]


@pytest.fixture(scope="module")
def follower(tmp_path_factory):
    """A follower in a cluster of three."""
    cluster = Cluster(
        tmp_path_factory.mktemp("cluster"),
        "--cache-bytes",
        "67108864",
        "--readers",
        "1",
        is_proxied=False,
    )
    try:
        yield cluster.grow(3).followers()[0]
    finally:
        cluster.close()


@pytest.mark.not_deployed("it compares arrival times on two connections, whose order a balancer does not keep")
@pytest.mark.parametrize("durability", ["hard", "soft"])
@pytest.mark.parametrize("kind", FEEDS)
def test_change_is_delivered_before_the_write_is_acknowledged(server, kind, durability):
    with server.connect() as conn:
        for name in ("rows", "others"):
            r.table_create(name).run(conn)
    check_order(RawDriver(server.port), RawDriver(server.port), FEEDS[kind], durability)


@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_order_holds_on_a_follower(follower, durability):
    with follower.connect() as conn:
        r.expr(["rows", "others"]).set_difference(r.table_list()).for_each(lambda name: r.table_create(name)).run(conn)
    for feed in (*FEEDS.values(), r.table("rows", read_mode="outdated").changes()):
        check_order(RawDriver(follower.driver_port), RawDriver(follower.driver_port), feed, durability)


@pytest.mark.own_placement
@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_order_holds_after_the_leader_steps_down(follower, durability):
    """Every other connection is served by the server's reader process."""
    command(follower, "member", "transfer-leadership", follower.name)
    with follower.connect() as conn:
        r.expr(["rows", "others"]).set_difference(r.table_list()).for_each(lambda name: r.table_create(name)).run(conn)
        reader = PROCESSES.filter(r.row["kind"] != "server")
        wait_until(lambda: reader.filter({"is_ready": True, "server": follower.name}).count().run(conn), "a reader")
        drivers = [RawDriver(follower.driver_port) for _ in range(6)]
        others = [member for member in command(follower, "member", "list") if member["name"] != follower.name]
        assert reader.filter({"server": follower.name})["connections"].sum().run(conn) >= 3
        command(follower, "member", "transfer-leadership", others[0]["name"])
    for same, other in zip(drivers[1::2], drivers[::2], strict=True):
        check_order(same, other, TABLE.changes(), durability)


def check_order(same, other, feed, durability):
    """Writes on a connection with a feed, and checks that both connections have the change by the response."""
    try:
        same.ask(encode(TABLE.insert({"id": 0, "n": 1}, conflict="replace")))
        for driver in (same, other):
            assert driver.ask(encode(feed), FEED).startswith(b'{"t":3')
        for _ in range(20):
            for driver in (same, other):
                driver.send(FEED, CONTINUE)
            same.ask(b"[5]")
            other.ask(b"[5]")  # by now the feeds wait
            same.send(WRITE, encode(TABLE.get(0).update({"n": r.row["n"] + 1}), durability=durability))
            tokens = []
            while WRITE not in tokens:
                tokens += tokens_received(same)
            assert tokens == [FEED, WRITE]
            other.socket.setblocking(False)  # noqa: FBT003
            assert tokens_received(other) == [FEED]
            other.socket.setblocking(True)  # noqa: FBT003
    finally:
        same.close()
        other.close()
