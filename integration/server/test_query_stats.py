"""`rethinkdb.query_stats` and `rewinddb queries` on real servers."""

import json

import pytest
from rethinkdb import errors, r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS, ROOT, wait_for_readers
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

STATS = SYSTEM.table("query_stats")
TABLE = r.table("t")
GET = 'r.table("t").get(...)'


def fill(conn):
    r.table_create("t").run(conn)
    TABLE.insert([{"id": n, "group": n % 10} for n in range(100)]).run(conn)
    STATS.delete().run(conn)


def calls(conn):
    return {(row["user"], row["query"]): row["calls"] for row in STATS.run(conn)}


def test_printed_advice_removes_the_scan(start):
    server = start()
    conn, address = server.connect(), ("-c", f"127.0.0.1:{server.port}")
    fill(conn)
    assert TABLE.filter({"group": 1}).count().run(conn) == 10
    run_cli("query", *address, run_cli("queries", *address).stdout.splitlines()[-1])
    TABLE.index_wait().run(conn)
    assert "would replace" not in run_cli("queries", *address).stdout
    run_cli("queries", "--reset", *address)
    assert TABLE.filter({"group": 2}).count().run(conn) == 10
    [row] = json.loads(run_cli("queries", "--json", *address).stdout)
    assert (row["calls"], row["index"], row["rows_read"], row["advice"]) == (1, "group", 10, None)
    assert 0 < row["max_sec"] == row["total_sec"]


def test_users_see_only_their_own_queries(start):
    server = start()
    admin = server.connect()
    fill(admin)
    TABLE.get(1).run(admin)
    for count in (3, 2):  # the second user of this name does not inherit the first one's
        SYSTEM.table("users").insert({"id": "app", "password": "p"}).run(admin)
        TABLE.grant("app", {"read": True}).run(admin)
        with server.connect(user="app", password="p") as app:
            for n in range(count):
                TABLE.get(n).run(app)
            assert calls(app) == {("app", GET): count}
            assert STATS.get(STATS.filter({"user": "admin"})[0]["id"].run(admin)).run(app) is None
            with pytest.raises(errors.ReqlPermissionError):
                STATS.delete().run(app)
        SYSTEM.table("users").get("app").delete().run(admin)


@pytest.mark.not_deployed("it runs an altered server")
def test_queries_of_readers_are_counted_once(start):
    server = start("--readers", "1", command=BY_READERS, cwd=ROOT)
    wait_for_readers(server, 1)
    conn = server.connect()
    fill(conn)
    for n in range(100):
        TABLE.get(n).run(conn)
    TABLE.get(1).delete().run(conn)  # which the reader forwards
    assert calls(conn) == {("admin", GET): 100, ("admin", f"{GET}.delete()"): 1}


def test_members_are_summed_and_reset(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        leader = cluster.grow(3).leader().connect()
        fill(leader)
        follower = cluster.followers()[0].connect()
        count = 0

        def both_have_counted():  # a follower that lags forwards the read
            nonlocal count
            count += 2
            assert TABLE.get(1).run(leader) == TABLE.get(1).run(follower)
            return len(STATS.filter({"query": GET})[0]["servers"].run(follower)) == 2

        wait_until(both_have_counted, "a read on the follower")
        assert calls(leader)["admin", GET] == calls(follower)["admin", GET] == count
        STATS.delete().run(follower)
        assert ("admin", GET) not in calls(leader)
    finally:
        cluster.close()
