"""Programs close a feed once their write is answered, so what they wrote has to have reached them by then."""

import json

import pytest
from rethinkdb import r

from integration.cluster_kit import Cluster, wait_until
from integration.raw_driver import CONTINUE, RawDriver, encode
from integration.readers_kit import PROCESSES
from integration.test_cluster import command

FEED, WRITE = 1, 2
TABLE = r.table("rows")
FEEDS = {
    "all rows": TABLE.changes(),
    "one row": TABLE.get(0).changes(),
    "a filter": TABLE.filter(r.row["n"] > 0).changes(),
    "the first rows": TABLE.order_by(index="id").limit(3).changes(),
    "two tables": TABLE.union(r.table("others")).changes(),
}


def heard(driver):
    """The tokens of the responses of one read, and of those that have come meanwhile."""
    return [token for token, body in driver.heard() if json.loads(body)["r"]]


@pytest.fixture(scope="module")
def follower(tmp_path_factory):
    """A member of a cluster that does not lead."""
    cluster = Cluster(
        tmp_path_factory.mktemp("cluster"), "--cache-bytes", "67108864", "--readers", "1", is_proxied=False
    )
    try:
        yield cluster.grow(3).followers()[0]
    finally:
        cluster.close()


@pytest.mark.parametrize("durability", ["hard", "soft"])
@pytest.mark.parametrize("kind", FEEDS)
def test_a_change_is_told_before_its_write_is_answered(server, kind, durability):
    with server.connect() as conn:
        for name in ("rows", "others"):
            r.table_create(name).run(conn)
    check_order(RawDriver(server.port), RawDriver(server.port), FEEDS[kind], durability)


@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_so_it_is_at_a_member_that_does_not_lead(follower, durability):
    with follower.connect() as conn:
        r.expr(["rows", "others"]).set_difference(r.table_list()).for_each(lambda name: r.table_create(name)).run(conn)
    for feed in (*FEEDS.values(), r.table("rows", read_mode="outdated").changes()):
        check_order(RawDriver(follower.driver_port), RawDriver(follower.driver_port), feed, durability)


@pytest.mark.own_placement
@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_so_it_is_for_drivers_whose_server_led_when_they_came(follower, durability):
    """Every other one of them is in its reader."""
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
    """Writes over a connection with a feed, and looks what it and another one have been told by the answer."""
    try:
        same.ask(encode(TABLE.insert({"id": 0, "n": 1}, conflict="replace")))
        for driver in (same, other):
            assert driver.ask(encode(feed), FEED).startswith(b'{"t":3')
        for _ in range(20):
            for driver in (same, other):
                driver.say(FEED, CONTINUE)
            same.ask(b"[5]")
            other.ask(b"[5]")  # by now the feeds wait
            same.say(WRITE, encode(TABLE.get(0).update({"n": r.row["n"] + 1}), durability=durability))
            answers = []
            while WRITE not in answers:
                answers += heard(same)
            assert answers == [FEED, WRITE]
            other.socket.setblocking(False)
            assert heard(other) == [FEED]
            other.socket.setblocking(True)
    finally:
        same.close()
        other.close()
