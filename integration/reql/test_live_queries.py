"""Live queries on real servers, together with restores, undo, expiry, erasure, branches, readers and failover."""

from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.branches import enter
from integration.kit.clusters import Cluster

ORDERS, SYSTEM = r.table("orders"), r.db("rethinkdb")
TOTAL = ORDERS.get_all("anna", index="user").sum("price").changes(live=True, include_initial=True)


def create_orders(conn):
    r.table_create("orders").run(conn)
    r.expr([ORDERS.index_create("user"), ORDERS.index_create("expires"), ORDERS.index_wait()]).run(conn)
    ORDERS.insert([{"id": price, "user": "anna", "price": price} for price in (1, 2, 4)]).run(conn)


def next_result(feed):
    return feed.next(wait=DEADLINE_S)["new_val"]


def run_job(conn, table, /, **request):
    result = SYSTEM.table(table).insert({**request, "wait": True}, return_changes=True).run(conn)
    assert result.get("first_error") is None
    return result["changes"][0]["new_val"]


def test_recovery_expiry_and_erasure_give_new_results(start):
    server = start("--readers", "1")
    conn = server.connect()
    create_orders(conn)
    ORDERS.insert(r.range(10, 5000).map(lambda key: {"id": key, "user": "bob"})).run(conn)  # indexing takes a while
    SYSTEM.table("users").insert({"id": "anna", "password": False}).run(conn)
    ORDERS.grant("anna", {"read": True}).run(conn)
    feed = TOTAL.run(server.connect(user="anna"))
    assert next_result(feed) == 7
    target = f"index:{SYSTEM.table('recovery_targets').get('latest')['log_index'].run(conn)}"

    ORDERS.get(4).delete().run(conn)
    assert next_result(feed) == 3
    run_job(conn, "undos", query=SYSTEM.table("writes").get(["-1h", "latest"])["writes"][0]["query"].run(conn))
    assert next_result(feed) == 7
    for _ in range(2):
        ORDERS.config().update({"expiry": {"index": "expires"}}).run(conn)
        ORDERS.get(2).update({"expires": r.now() - 60}).run(conn)
        assert next_result(feed) == 5
        run_job(conn, "restores", to=target, tables=["test.orders"], replace=True)
        assert next_result(feed) == 7
    run_job(conn, "erasures", table="test.orders", keys=[1])
    assert next_result(feed) == 6

    with enter(r.branch_create("copy").run(conn)) as branch:
        in_branch = TOTAL.run(branch)
        ORDERS.get(2).delete().run(branch)
        assert [next_result(in_branch), next_result(in_branch)] == [6, 4]
    r.table_drop("orders").run(conn)
    with pytest.raises(errors.ReqlOpFailedError, match="does not exist"):
        next_result(feed)


def test_feed_through_a_follower_ends_with_a_failover(tmp_path):
    with closing(Cluster(tmp_path, is_proxied=False)) as cluster:
        leader, conn = cluster.grow(3).leader(), cluster.followers()[0].connect()
        create_orders(conn)
        feed = TOTAL.run(conn, read_mode="outdated")
        r.expr([ORDERS.get(1).delete(), ORDERS.get(2).delete()]).run(conn, atomic=True)
        assert [next_result(feed), next_result(feed)] == [7, 4]
        leader.kill()
        with pytest.raises(errors.ReqlAvailabilityError):
            next_result(feed)
        cluster.leader()
        assert next_result(TOTAL.run(conn)) == 4


def test_sorted_page_on_an_aged_cluster_before_and_after_a_crash(aged_cluster):
    member = aged_cluster.leader()
    with member.connect() as conn:
        create_orders(conn)
        r.expr([ORDERS.index_create("price"), ORDERS.index_wait()]).run(conn)
    cheapest = ORDERS.order_by("price").limit(2)["id"].changes(live=True, include_initial=True)
    for has_crashed in (False, True):
        if has_crashed:
            member.kill()
            member.start()
        with aged_cluster.leader().connect() as conn:
            feed = cheapest.run(conn)
            assert next_result(feed) == [1, 2]
            aged_cluster.aging.trim_log()
            ORDERS.insert({"id": "no price"}).run(conn)  # the index omits it
            assert next_result(feed) == ["no price", 1]
            ORDERS.get("no price").delete().run(conn)
            assert next_result(feed) == [1, 2]
