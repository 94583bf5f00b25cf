"""Time-travel queries (the run option `at`) and `activity` on a running server."""

import time
from datetime import UTC, datetime

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError, ReqlPermissionError, ReqlQueryLogicError

from integration.kit.faults.patches import patched
from integration.kit.replication import rewinddb
from integration.kit.vaults import SYSTEM, add_vault, done, moment, shipped
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.own_vaults


def now():
    """Returns the current time, and makes sure that later writes have a later timestamp."""
    target = datetime.now(UTC)
    time.sleep(0.005)
    return target


@pytest.mark.parametrize("has_vault", [True, False])
def test_any_read_query_accepts_at(start, tmp_path, from_vaults, has_vault):
    conn = start(*(from_vaults if has_vault else ())).connect()
    r.table_create("orders").run(conn)
    r.table("orders").index_create("state").run(conn)
    if has_vault:
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn)
    r.table("orders").insert([{"id": n, "state": "open" if n % 2 else "paid"} for n in range(100)]).run(conn)
    then = now()
    r.table("orders").update({"state": "lost"}).run(conn)
    r.table("orders").filter(r.row["id"] > 9).delete().run(conn)
    r.table_drop("orders").run(conn)
    if has_vault:
        shipped(conn)

    at = then.isoformat()
    assert r.table("orders").count().run(conn, at=at) == 100
    assert r.table("orders").get(7).run(conn, at=then) == {"id": 7, "state": "open"}
    assert r.table("orders").get_all("paid", index="state").count().run(conn, at=at) == 50
    assert r.table("orders").order_by(index=r.desc("id")).limit(2)["id"].coerce_to("array").run(conn, at=at) == [99, 98]
    assert r.table("orders")["state"].coerce_to("array").run(conn, at="before-drop:test.orders") == ["lost"] * 10
    assert r.table_list().run(conn, at=at) == ["orders"]
    with pytest.raises(ReqlOpFailedError, match="does not exist"):
        r.table("orders").count().run(conn)

    with pytest.raises(ReqlOpFailedError, match="cannot be written to"):
        r.table("orders").insert({}).run(conn, at=at)
    with pytest.raises(ReqlQueryLogicError, match="do not change"):
        r.table("orders").changes().run(conn, at=at)
    with pytest.raises(ReqlOpFailedError, match="without `at`"):
        SYSTEM.table("users").run(conn, at=at)
    with pytest.raises(ReqlOpFailedError, match="is not a recovery target"):
        r.table("orders").run(conn, at="yesterday")


def test_permissions_apply_to_past(start):
    server = start()
    conn = server.connect()
    for name in ("open", "closed"):
        r.table_create(name).run(conn)
        r.table(name).insert({"id": 1}).run(conn)
    SYSTEM.table("users").insert({"id": "eve", "password": ""}).run(conn)
    r.table("open").grant("eve", {"read": True}).run(conn)
    eve = r.connect(port=server.port, user="eve")
    assert r.table("open").count().run(eve, at="latest") == 1
    with pytest.raises(ReqlPermissionError):
        r.table("closed").count().run(eve, at="latest")
    before = now()
    SYSTEM.table("restores").insert({"to": before, "table": "test.open", "replace": True, "wait": True}).run(conn)
    assert r.table("open").count().run(eve, at=before) == 1
    r.table("open").grant("eve", {"read": False}).run(conn)
    with pytest.raises(ReqlPermissionError):
        r.table("open").count().run(eve, at=before)
    r.table_drop("open").run(conn)
    with pytest.raises(ReqlPermissionError):
        r.table("open").count().run(eve, at=before)
    with pytest.raises(ReqlPermissionError):
        SYSTEM.table("activity").get(["-1h", "latest"]).run(eve)


def test_activity(start):
    conn = start().connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(30)]).run(conn)
    r.table("t").get(1).delete().run(conn)
    r.table_drop("t").run(conn)
    reported = SYSTEM.table("activity").get(["-5m", "latest", 60]).run(conn)
    assert (sum(reported["written"]), sum(reported["deleted"])) == (30, 1)
    assert [drop["table"] for drop in reported["drops"]] == ["test.t"]
    reported = SYSTEM.table("activity").get(["-5m", "latest", 1]).run(conn)
    assert (len(reported["written"]), sum(reported["written"]), sum(reported["deleted"])) == (300, 30, 1)
    wrong_steps = (["-5m", "latest", 0], ["-5m", "latest", 1.5], ["-20m", "latest", 30], ["-9w", "latest", 60])
    for wrong in (["-5m"], ["latest", "-5m"], *wrong_steps, "t"):
        with pytest.raises(ReqlOpFailedError):
            SYSTEM.table("activity").get(wrong).run(conn)


def test_relative_targets_follow_new_writes_and_drops(start):
    conn = start().connect()
    table = r.table("t")
    for generation in (1, 2):
        r.table_create("t").run(conn)
        for count in (1, 2):
            table.insert({"id": count, "generation": generation}).run(conn)
            assert table.count().run(conn, at="latest") == count
        r.table_drop("t").run(conn)
        assert table.get(1)["generation"].run(conn, at="before-drop:test.t") == generation
        log_index = SYSTEM.table("recovery_targets").get("before-drop:test.t")["log_index"].run(conn)
        assert table.get(1)["generation"].run(conn, at=f"index:{log_index}") == generation


@pytest.mark.not_deployed("it uses its server's data directory")
def test_table_is_rebuilt_only_when_it_differs_between_targets(start, tmp_path):
    conn = start().connect()
    table = r.table("t")

    def copies():
        """The number of distinct copies of tables on disk, and of directories that hold them."""
        inodes = [path.stat().st_ino for path in (tmp_path / "data" / "backup").glob("past-*/*/CURRENT")]
        return len(set(inodes)), len(inodes)

    for name in ("t", "busy"):
        r.table_create(name).run(conn)
    table.insert({"id": 1, "n": 1}).run(conn)
    before, just_before = now(), now()
    r.table("busy").insert({}).run(conn)
    assert [table.count().run(conn, at=at) for at in (before, just_before)] == [1, 1]
    assert copies() == (1, 1)
    assert table.count().run(conn, at=now()) == 1
    assert copies() == (1, 2)

    table.index_create("n").run(conn)
    assert table.get_all(1, index="n").count().run(conn, at=now()) == 1
    table.insert({"id": 2, "n": 1}).run(conn)
    assert table.get_all(1, index="n").count().run(conn, at=now()) == 2
    assert copies() == (3, 4)


def test_views_show_current_date(start):
    conn = start().connect()
    earliest = r.now().run(conn)
    SYSTEM.table("views").insert({"id": "v"}).run(conn)
    view = SYSTEM.table("views").get("v").run(conn)
    assert earliest <= view["opened"] == view["last_read"] <= r.now().run(conn)


def test_restore_into_another_server_uses_newest_drop(start, tmp_path):
    server, target = start(), start(data_dir=tmp_path / "target")
    conn, target_conn = server.connect(), target.connect()
    flags = "--into", f"rethinkdb://127.0.0.1:{target.port}", "-c", f"127.0.0.1:{server.port}", "--replace"
    for generation in (1, 2):
        r.table_create("t").run(conn)
        r.table("t").insert({"id": generation}).run(conn)
        r.table_drop("t").run(conn)
        rewinddb("restore", "--to", "before-drop:test.t", "-i", "test.t", *flags)
        assert list(r.table("t").run(target_conn)) == [{"id": generation}]


def test_any_user_can_resolve_recovery_target(start):
    server = start()
    SYSTEM.table("users").insert({"id": "ann", "password": False}).run(server.connect())
    conn = server.connect(user="ann")
    assert SYSTEM.table("recovery_targets").get("index:2").run(conn) == {"id": "index:2", "log_index": 2}
    for wrong in ("yesterday", 5, "before-drop:test.never"):
        with pytest.raises(ReqlOpFailedError):
            SYSTEM.table("recovery_targets").get(wrong).run(conn)


@pytest.mark.not_deployed("it alters its server")
def test_diff_and_history_follow_a_table_through_restores_that_copy_it(start):
    def counts(since):
        tables = SYSTEM.table("differences").get([since, "latest", ["test.prices"]])["tables"].run(conn)
        return [[table[kind] for kind in ("inserted", "deleted", "changed")] for table in tables]

    def versions(key):
        return SYSTEM.table("history").get(["test", "prices", key])["versions"].run(conn)

    with start(command=patched(COMMAND, "copied_restores")).connect() as conn:
        prices = r.table("prices")
        r.table_create("prices").run(conn)
        prices.insert([{"id": key, "price": 10} for key in range(20)]).run(conn)
        good, uuids = moment(conn), set()
        for _ in range(2):  # the second restore finds the first table's UUID free
            uuids.add(prices.config()["id"].run(conn))
            prices.get(1).update({"price": 0}).run(conn)
            prices.get(2).delete().run(conn)
            bad = moment(conn)
            done(conn, "restores", to=good, table="test.prices", replace=True)
            assert (counts(good), counts(bad)) == ([], [[1, 0, 1]])
        assert len(uuids) == 2
        assert [one["change"] for one in versions(0)] == ["created"]
        assert [one["change"] for one in versions(2)] == ["created", "deleted", "created", "deleted", "created"]
        assert [(one["row"]["price"], one["user"]) for one in versions(1)] == [
            (price, "admin") for price in (10, 0, 10, 0, 10)
        ]
        assert {one["table_id"] for one in versions(1)} == {prices.config()["id"].run(conn)}
