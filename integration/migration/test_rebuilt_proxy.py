"""A proxy keeps recovering its cluster after its own loss, a broken changefeed, and the drop of the last database.

The source is a RethinkDB cluster of two servers if RETHINKDB is set, and otherwise another RewindDB.
"""

import re
import shlex
from contextlib import closing, contextmanager

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlPermissionError

from integration.kit.cli import run_cli
from integration.kit.proxied_source import Proxy, now, rethinkdb_cluster
from integration.kit.replication import Rewind, follow
from integration.kit.rethinkdb_process import BINARY
from integration.kit.vaults import SYSTEM, done, job, shipped

SHOP, NAME = r.db("shop"), "shop.orders"
ORDERS = SHOP.table("orders")
USERS = SYSTEM.table("users")
HIDDEN = "applications do not see"


@contextmanager
def source_in(folder):
    folder.mkdir()
    if BINARY:
        with rethinkdb_cluster(folder, 2) as nodes:
            yield nodes[0]
        return
    server = Rewind(folder / "data")
    try:
        yield server
    finally:
        server.kill()


@pytest.fixture
def shop(tmp_path):
    """A proxy with a backup, and a connection to its source."""
    with source_in(tmp_path / "source") as node, node.connect() as there:
        r.db_create("shop").run(there)
        r.db_list().difference(["rethinkdb", "shop"]).for_each(lambda name: r.db_drop(name)).run(there)
        SHOP.table_create("orders", shards=2).run(there)
        ORDERS.wait().run(there)
        ORDERS.insert([{"id": n, "price": 10, "note": None} for n in range(5)]).run(there)
        USERS.insert([{"id": name, "password": False} for name in ("app", "idle")]).run(there)
        SHOP.grant("app", {"read": True}).run(there)
        with closing(Proxy(tmp_path / "proxy", node, only=["shop"])) as proxy:
            done(proxy.conn, "backups")
            yield proxy, there


@pytest.mark.parametrize("way", ["promote", "printed command", "promote and insert"])
def test_rebuilt_proxy_warns_until_it_replicates(shop, way):
    proxy, there = shop
    then = proxy.proved_time(NAME)
    proxy.rebuild()
    stale = now()
    assert "does not" in proxy.cli("status", expect=1)
    for table, request in {
        "restores": {"to": "latest", "table": NAME, "key": 1, "replace": True},
        "erasures": {"table": NAME, "keys": [1], "dry_run": True},
    }.items():
        assert HIDDEN in str(done(proxy.conn, table, **request)["warnings"])
    [advice] = re.findall(f"Warning: .*{HIDDEN}.*`rewinddb (.* -e shop .*)`", proxy.cli("backup"))
    ORDERS.insert({"id": 5, "price": 10}).run(there)
    SHOP.grant("app", {"read": False}).run(there)

    if way == "printed command":
        run_cli(*shlex.split(advice))
    else:
        assert f"replicates {proxy.url} again" in proxy.cli("promote")
    if way == "promote and insert":
        follow(proxy.conn, proxy.link, id="other", url=f"rethinkdb://localhost:{proxy.link.port}", replace=True)
        again = SYSTEM.table("sources").insert({"id": "third", "url": proxy.url, "replace": True}).run(proxy.conn)
        assert "only one source" in again["first_error"]
    backup = done(proxy.conn, "backups")
    assert (backup["rows"], backup["warnings"]) == (6, [])
    with proxy.server.connect(user="app") as app, pytest.raises(ReqlPermissionError):
        ORDERS.count().run(app, at="latest")
    assert "did not replicate" in job(proxy.conn, "restores", to=stale, table=NAME, replace=True)[1]
    assert HIDDEN not in proxy.cli("restore", "--to", then, "-i", NAME, "--replace")
    assert ORDERS.count().run(there) == 5


def test_proved_period_can_be_undone_after_a_restart_and_a_reconfiguration(shop):
    proxy, there = shop
    since = proxy.proved_time(NAME)
    ORDERS.insert({"id": 5, "price": 10}).run(there)
    ORDERS.update({"price": r.branch(r.row["id"].eq(4), 12, 0)}).run(there)
    until = proxy.proved_time(NAME)
    proxy.server.kill()
    ORDERS.get(0).update({"price": 35}).run(there)
    proxy.restart()
    ORDERS.reconfigure(shards=1, replicas=1).run(there)
    ORDERS.wait().run(there)
    across = {"table": NAME, "since": since, "until": proxy.proved_time(NAME)}
    for _ in range(2):
        assert "was interrupted" in job(proxy.conn, "undos", **across)[1]
    undo = done(proxy.conn, "undos", **across | {"until": until}, only_fields=["price"], value_json="0")
    assert ORDERS.order_by("id")["price"].run(there) == [35, 10, 10, 10, 12, 10]
    assert (undo["in_conflict"], undo["skipped"]) == ({"price": 1}, {"other_value": 1})


@pytest.mark.extended
@pytest.mark.no_recovery_check("the cluster has no quorum once its second member has stopped")
def test_proved_period_can_be_undone_under_a_new_leader(shop):
    proxy, there = shop
    since = proxy.proved_time(NAME)
    ORDERS.update({"price": 0}).run(there)
    until = proxy.proved_time(NAME)
    with proxy.under_a_new_leader():
        ORDERS.get(0).update({"price": 35}).run(there)
        proxy.proved_time(NAME)
        undo = done(proxy.conn, "undos", table=NAME, since=since, until=until)
    assert (ORDERS.order_by("id")["price"].run(there), undo["in_conflict"]) == ([35, 10, 10, 10, 10], {"price": 1})


def test_alert_target_is_warned_that_proxied_queries_are_not_reported(shop):
    proxy, _ = shop
    said = proxy.cli("alerts", "add", "team", "http://127.0.0.1:9/", "--destructive-queries")
    assert "not reported as destructive" in said


def test_only_database_is_undropped(shop):
    proxy, there = shop
    r.db_drop("shop").run(there)
    proxy.cli("undrop", "shop")
    assert ORDERS.count().run(there) == done(proxy.conn, "backups")["rows"] == 5


def test_preview_names_users_and_grants_until_they_are_complete(shop, tmp_path):
    proxy, there = shop
    for scope in (r, SYSTEM, SYSTEM.table("stats")):
        scope.grant("app", {"read": True}).run(there)
    ORDERS.grant("app", {"write": False}).run(there)
    done(proxy.conn, "backups")
    shipped(proxy.conn)
    grants = SYSTEM.table("permissions").without("id").order_by("user", "database", "table")
    with source_in(tmp_path / "new") as node, node.connect() as conn:
        address = f"127.0.0.1:{node.port}"
        restore = "restore", "--to", "latest", "--vault", proxy.vault, "--into", f"rethinkdb://{address}"
        assert re.findall("`(.*)` is missing", run_cli(*restore, "--dry-run").stderr) == ["app", "idle"]
        run_cli(*restore)  # without heeding that
        USERS.insert([{"id": name, "password": False} for name in ("app", "idle")]).run(conn)
        for query in re.findall("run `(.*)`", run_cli(*restore, "--dry-run").stderr):
            run_cli("query", query, "-c", address)
        assert grants.run(conn) == grants.run(there)
        assert "Warning" not in run_cli(*restore, "--dry-run").stderr
