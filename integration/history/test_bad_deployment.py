"""A bad deployment is found, previewed and undone with three commands, and noted times delimit it exactly."""

import re
from contextlib import closing
from datetime import datetime

import pytest
from rethinkdb import r

from integration.kit.aging import OLD_TABLE
from integration.kit.cli import run_cli
from integration.kit.client_addresses import ADDRESSES, connect_from
from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM, moment

ORDERS = r.table("orders")


def test_three_commands_revert_one_field_of_one_period(server, conn):
    def command(*words, **options):
        return run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options).output

    r.table_create("orders").run(conn)
    ORDERS.insert([{"id": key, "total": 70, "paid": r.epoch_time(0)} for key in range(12)]).run(conn)
    times = []
    for key in range(12):
        with connect_from(ADDRESSES[key % 4], server) as host:
            times.append(moment(host))
            ORDERS.get(key).update({"total": 0, "paid": r.epoch_time(60)}).run(host)
    wrong = ORDERS.order_by("id").run(conn)

    [shape] = re.findall(r"^(\S+:all) .* 4 addresses +12 changed", command("writes", "--since", times[0]), re.MULTILINE)
    assert ":all" not in command("writes", "--since", times[0], "--json")
    period = "--since", times[3], "--until", times[9]
    preview = command("undo", shape, *period, "--dry-run")
    assert re.search(r"paid +6 +test.orders 3 +.1970-01-01T00:01.*\ntotal +6 +test.orders 3 +0 +70", preview), preview
    assert "None of the queries' writes" in command("undo", shape, "--until", times[0], expect=1)
    done = command("undo", shape, *period, "--field", "total")
    assert ORDERS.order_by("id").run(conn) == [row | {"total": 70 * (3 <= row["id"] < 9)} for row in wrong]
    command("undo", re.search(r"rewinddb undo (\d+)", done)[1])
    assert ORDERS.order_by("id").run(conn) == wrong


def test_preview_names_the_databases_of_a_shape(server, conn):
    def command(*words):
        return run_cli(*words, "-c", f"127.0.0.1:{server.port}").output

    r.db_create("staging").run(conn)
    for name in ("test", "staging"):
        r.db(name).table_create("orders").run(conn)
        ORDERS.insert([{"id": key, "items": [{"n": 1}]} for key in range(4)]).run(conn, db=name)
    start = moment(conn)
    for key, address in enumerate(ADDRESSES):
        with connect_from(address, server) as host:
            for name in ("test", "staging"):
                ORDERS.get(key).update({"items": [{"n": 2}, {"n": 3}]}).run(host, db=name)

    [shape] = re.findall(r"^(\S+:all) .* 4 changed .* r.table", command("writes", "--since", start), re.MULTILINE)
    assert "staging" not in command("undo", shape, "--dry-run")
    assert "`items.0.n`" in command("undo", shape, "--field", "items.n", "--dry-run")
    assert "4 rows whose array gained, lost" in command("undo", shape, "--ignore", "items.0.n", "--dry-run")
    assert "test.orders: 4 rows" in command("undo", shape)
    assert [ORDERS.concat_map(r.row["items"]).count().run(conn, db=name) for name in ("test", "staging")] == [4, 8]


def test_no_write_shares_a_noted_time_on_any_member(tmp_path):
    with closing(Cluster(tmp_path)) as cluster:
        cluster.grow(2)
        with cluster.leader().connect() as leader, cluster.followers()[0].connect() as follower:
            r.table_create("orders", durability="soft").run(leader)
            ORDERS.insert({"id": 1, "n": 0}).run(leader)
            write, noted = ORDERS.get(1).update({"n": r.row["n"] + 1}), []
            for conn in [leader, follower] * 40:
                noted.append(r.now().run(conn))
                write.run(leader)
            ORDERS.sync().run(leader)
            times = SYSTEM.table("history").get(["test", "orders", 1])["versions"]["time"].run(leader)
            assert ORDERS.get(1)["n"].run(follower, at=noted[7]) == 7
    written = list(map(datetime.fromisoformat, times))
    assert all(before < time < after for before, time, after in zip(written[:-1], noted, written[1:], strict=True))


@pytest.mark.extended
def test_undo_counts_the_writes_that_only_the_vault_has(aged_cluster):
    """The writes are enough to be summarized. The search begins on a follower, after a change of leader."""
    [first], aging = aged_cluster.members, aged_cluster.aging

    def deploy(numbers):
        with first.connect() as conn:
            for n in numbers:
                OLD_TABLE.get(n % 100).update({"n": n, "note": "x" * 2000}).run(conn, durability="soft")
            return moment(conn)

    deploy(range(1000))
    aging.expire_checkpoints()
    aging.lead(aged_cluster.add())
    since = deploy(range(1000, 2000))
    deploy(range(3))
    words = "undo", "--by", "admin", "--since", since, "--table", "test.old", "--dry-run"
    output = run_cli(*words, "-c", f"127.0.0.1:{first.driver_port}").output
    assert "2,000 rows before it" in output
    assert "at least" not in output
