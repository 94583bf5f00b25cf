"""Backups, restores, undos and erasures through a proxy act on the source, and trust only proved states.

The source is a RethinkDB cluster of two servers if RETHINKDB is set, and otherwise another RewindDB.
"""

import json
import re
import threading
from contextlib import closing, contextmanager
from itertools import count
from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlPermissionError

from integration.kit.proxied_source import Proxy, now, rethinkdb_cluster
from integration.kit.replication import Rewind, odd_documents, rows, status
from integration.kit.rethinkdb_process import BINARY
from integration.kit.vaults import SYSTEM, done, job, shipped
from integration.kit.waiting import wait_until

NUMBERS = count()
LAYOUT = {"shards": 2, "replicas": 2} if BINARY else {}
ORDERS = [{"id": n, "price": 10, "stock": 100, "note": None} for n in range(20)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    if BINARY:
        with rethinkdb_cluster(folder, 2) as nodes:
            yield nodes[0]
    else:
        yield (server := Rewind(folder / "data"))
        server.kill()


@pytest.fixture(scope="module")
def proxy(node, tmp_path_factory):
    with closing(Proxy(tmp_path_factory.mktemp("proxy") / "proxy", node)) as proxy:
        yield proxy


@pytest.fixture
def there(node):
    with node.connect() as conn:
        yield conn


@pytest.fixture
def shop(proxy, there):
    """A new database with the table `orders`, which has ORDERS at the proved time `then`."""
    db = f"shop{next(NUMBERS)}"
    r.db_create(db).run(there)
    r.db(db).table_create("orders", **LAYOUT).run(there)
    orders, name = r.db(db).table("orders"), f"{db}.orders"
    orders.wait().run(there)
    orders.insert(ORDERS).run(there)
    yield SimpleNamespace(db=db, name=name, orders=orders, then=proxy.proved_time(name))
    proxy.link.rate, proxy.link.on_request = None, lambda data: None
    wait_until(lambda: status(proxy.conn)["in_step"])
    r.db_drop(db).run(there)


def gaps(proxy, name):
    return SYSTEM.table("restorable").get("everything")["not_in_step"].filter({"table": name}).run(proxy.conn)


@contextmanager
def source_user(proxy, there, user, *grants):
    """Replicates as a user who may read everything, and has these (scope, permissions) besides."""
    SYSTEM.table("users").insert({"id": user, "password": False}).run(there)
    for scope, permissions in ((r, {"read": True}), (SYSTEM, {"read": True}), *grants):
        scope.grant(user, permissions).run(there)
    source = SYSTEM.table("sources").get("main")
    source.update({"url": proxy.url.replace("//", f"//{user}@")}).run(proxy.conn)
    wait_until(lambda: status(proxy.conn)["state"] == "following")
    try:
        yield
    finally:
        source.update({"url": proxy.url}).run(proxy.conn)


def test_lag_delays_a_backup_and_bars_its_period_from_overwriting(proxy, there, shop):
    done(proxy.conn)
    proxy.link.rate = 20_000
    shop.orders.insert([{"id": n, "note": "x" * 5000} for n in range(100, 300)]).run(there)
    backup = proxy.start_job("backups", tables=[shop.name])
    wait_until(lambda: gaps(proxy, shop.name)[-1]["until"] is None)
    lagging, proxy.link.rate = now(), None
    saved = backup()
    assert (saved["state"], saved["rows"]) == ("successful", 220)
    proxy.proved_time(shop.name)
    shipped(proxy.conn)

    restore, into = ("restore", "-i", shop.name, "--replace", "--to"), ("--into", proxy.url)
    for command in (
        (*restore, lagging),
        (*restore, lagging, *into),
        (*restore, lagging, *into, "--vault", proxy.vault),
        ("undo", "--table", shop.name, "--since", lagging),
    ):
        before, after = re.search(r"proved times are (\S+) and (\S+)\.", proxy.cli(*command, expect=1)).groups()
        assert shop.then <= before < lagging < after == gaps(proxy, shop.name)[-1]["until"]
    assert shop.orders.count().run(there) == 220
    assert "was out of sync" in proxy.cli(*restore, lagging, "--table-suffix", "_copy")
    for target, expected in ((before, 20), (f"image:{saved['images'][0]['image']}", 220), (after, 220)):
        shop.orders.update({"price": 0}).run(there)
        proxy.cli(*restore, target)
        assert shop.orders.filter(r.row["price"].default(10) == 10).count().run(there) >= expected


def test_row_that_differs_only_in_its_time_zone(proxy, there, shop):
    placed = r.iso8601("2020-01-01T00:00:00+02:00")
    shop.orders.update({"placed": placed}).run(there)
    then, expected = proxy.proved_time(shop.name), shop.orders.order_by("id").run(there, time_format="raw")
    shop.orders.update({"price": 0}).run(there)
    shop.orders.get(0).delete().run(there)
    shop.orders.insert(ORDERS[0] | {"placed": placed.in_timezone("Z")}).run(there)
    assert "only time zones" in proxy.cli("undo", "--table", shop.name, "--since", then, expect=(0, 2))
    assert shop.orders.sum("price").run(there) == 200
    proxy.cli("restore", "-i", shop.name, "--key", "0", "--replace", "--to", then)
    assert shop.orders.order_by("id").run(there, time_format="raw") == expected


def test_backup_names_unreadable_table_and_keeps_its_last_proved_image(proxy, there, shop):
    r.db(shop.db).table_create("other").run(there)
    r.db(shop.db).table("other").insert({}).run(there)
    proved = done(proxy.conn, databases=[shop.db], full=True)
    assert proved["rows"] == 21, "a table that was created just now is included"
    with source_user(proxy, there, "blind", (shop.orders, {"read": False})):
        failed = proxy.start_job("backups", databases=[shop.db], full=True)()
        assert (failed["state"], list(failed["incomplete"]), len(failed["images"])) == ("failed", [shop.name], 1)
        assert "last in which" in proxy.cli("expire", "--image", proved["images"][0]["image"], expect=1)
        image = f"image:{failed['images'][0]['image']}"
        _, error = job(proxy.conn, "restores", to=image, table=f"{shop.db}.other", replace=True)
        assert f"`blind` lacks `write` on {shop.db}.other" in error
    shop.orders.update({"price": 0}).run(there)
    assert "not proved" in job(proxy.conn, "restores", to=image, table=shop.name, replace=True)[1]


def test_undrop_restores_layout_and_permissions(node, proxy, there, shop):
    SYSTEM.table("users").insert([{"id": name, "password": False} for name in ("app", "intern", "gone")]).run(there)
    r.db(shop.db).grant("intern", {"read": True}).run(there)
    for user, may_read in (("app", True), ("intern", False), ("gone", True)):
        shop.orders.grant(user, {"read": may_read}).run(there)
    shop.orders.index_create("price").run(there)
    shop.orders.insert(list(odd_documents())).run(there)
    done(proxy.conn)
    grants = SYSTEM.table("permissions").filter({"database": shop.db}).filter(r.row["user"] != "gone").without("id")

    def state():
        return rows(there, shop.orders), shop.orders.config().without("id").run(there), rows(there, grants)

    before = state()
    r.db(shop.db).table_drop("orders").run(proxy.conn)
    assert f"into the cluster {proxy.url}" in proxy.cli("undrop", shop.name, "--dry-run")
    assert r.db(shop.db).table_list().run(there) == []
    SYSTEM.table("users").get("gone").delete().run(there)
    output = proxy.cli("undrop", shop.name)
    assert state() == before
    assert "`gone`" in output and "out of sync" not in output
    assert shop.orders.count().run(proxy.conn, at="latest") == len(before[0])
    with node.connect(user="intern") as intern, pytest.raises(ReqlPermissionError):
        shop.orders.count().run(intern)
    assert "already exists" in proxy.cli("undrop", shop.name, expect=1)

    r.db_drop(shop.db).run(proxy.conn)
    proxy.cli("undrop", shop.db)
    assert state() == before


def test_undo_of_a_period_selects_fields_and_keeps_later_writes(proxy, there, shop, tmp_path):
    orders = shop.orders
    orders.update({"price": 0, "stock": r.row["stock"] - 5, "note": "bad"}).run(there)
    orders.get(0).delete().run(there)
    orders.insert({"id": "new"}).run(there)
    undo = ("undo", "--table", shop.name, "--since", shop.then, "--until", proxy.proved_time(shop.name))
    orders.get(1).update({"price": 35, "stock": r.row["stock"] - 1}).run(there)
    damaged = rows(there, orders)
    assert proxy.url in proxy.cli(*undo, "--dry-run")
    assert rows(there, orders) == damaged

    output = proxy.cli(*undo, "--field", "price", "--field", "prise", "--conflicts", tmp_path / "conflicts", expect=1)
    assert "`prise`" in output and json.loads((tmp_path / "conflicts").read_text())["now"] == 35
    expected = [{"id": n, "price": 10, "stock": 95, "note": "bad"} for n in range(1, 20)]
    expected[0] |= {"price": 35, "stock": 94}
    assert orders.order_by("id").run(there) == [*expected, {"id": "new"}]

    expected = [ORDERS[0], *(row | {"stock": row["stock"] + 5} for row in expected)]
    for _ in range(2):
        proxy.cli(*undo, "--ignore", "note", "--delta", "stock")
        assert orders.order_by("id").run(there) == expected
    proxy.cli(*undo, "--overwrite", "price", "--delta", "stock")
    assert orders.order_by("id").run(there) == [ORDERS[0], ORDERS[1] | {"stock": 99}, *ORDERS[2:]]


def test_undo_until_now_restores_any_value_past_a_write_hook(proxy, there, shop):
    shop.orders.insert(list(odd_documents()), conflict="replace").run(there)
    shop.orders.set_write_hook(lambda context, old, new: r.branch(new, new.merge({"hooked": 1}), None)).run(there)
    before = rows(there, shop.orders)
    for accident in (shop.orders.update({"big": None}), shop.orders.delete()):
        since = proxy.proved_time(shop.name)
        accident.run(there)
        done(proxy.conn, "undos", table=shop.name, since=since)
        assert rows(there, shop.orders) == before


def test_undo_reverts_a_counter_that_changes_before_every_write(node, proxy, there, shop):
    shop.orders.get(1).update({"stock": 60, "added": {"a": 1}, "note": r.literal()}).run(there)
    until, sales = proxy.proved_time(shop.name), []
    with node.connect() as app:

        def sell(request):
            if b"[78," in request and b"return_changes" not in request:  # the undo has read its rows
                shop.orders.count().run(app)
                sales.append(shop.orders.get(1).update({"stock": r.row["stock"] - 1}).run(app))

        proxy.link.on_request = sell
        done(proxy.conn, "undos", table=shop.name, since=shop.then, until=until, delta=["stock"])
    assert sales and shop.orders.get(1).run(there) == ORDERS[1] | {"stock": 100 - len(sales)}


def test_killed_undo_resumes_without_subtracting_twice(node, proxy, there, shop):
    orders, sent, killed = shop.orders, threading.Event(), threading.Event()
    orders.insert([{"id": n, "stock": 100} for n in range(20, 500)]).run(there)
    since = proxy.proved_time(shop.name)
    orders.update({"stock": r.row["stock"] + 1000}).run(there)
    until = proxy.proved_time(shop.name)
    orders.update({"stock": r.row["stock"] + 1}).run(there)

    def withhold_response(request):
        if b"return_changes" in request:
            proxy.link.rate = None if sent.is_set() else 1  # nor does the feed report the batch
            sent.set()
            killed.wait()

    proxy.link.on_request = withhold_response
    undo = proxy.start_job("undos", table=shop.name, since=since, until=until, delta=["stock"])
    wait_until(lambda: sent.is_set() and orders.filter({"stock": 101}).count().run(there) == 200)
    proxy.server.kill()
    proxy.link.rate = None
    killed.set()
    orders.get_all(7, 400).update({"stock": r.row["stock"] + 1}).run(there)
    proxy.restart()
    row = undo()
    assert (row["error"], row["changed"] + len(row["conflicts"])) == (None, 500)
    assert orders.order_by("id")["stock"].run(there) == [101 + (n in (7, 400)) for n in range(500)]
    assert "was interrupted after" in job(proxy.conn, "undos", table=shop.name, since=since)[1]


def test_erasure_reaches_the_source_and_restored_copies(proxy, there, shop):
    proxy.cli("restore", "--to", shop.then, "-i", shop.name, "--table-suffix", "_copy")
    both = shop.orders.union(r.db(shop.db).table("orders_copy")).filter({"id": 3}).count()
    assert f"cluster {proxy.url}" in proxy.cli("erase", shop.name, "3", "--dry-run")
    assert both.run(there) == 2
    proxy.cli("erase", shop.name, "3")
    assert both.run(there) == 0
    proxy.cli("restore", "--to", shop.then, "-i", shop.name, "--replace")
    assert shop.orders.order_by("id").run(there) == ORDERS[:3] + ORDERS[4:]


@pytest.mark.extended
def test_one_restore_covers_tables_of_both_sides(proxy, there, shop):
    def locally(query):
        return SYSTEM.table("vaults").count().do(lambda _: query).run(proxy.conn)

    notes = r.db("test").table("notes")
    locally(r.db("test").table_create("notes"))
    locally(notes.insert({"id": 1}))
    request = {"to": proxy.proved_time(shop.name), "tables": [shop.name, "test.notes"]}
    locally(notes.delete())
    r.db(shop.db).table_drop("orders").run(there)
    assert "test.notes already exists" in job(proxy.conn, "restores", **request)[1]
    preview = done(proxy.conn, "restores", **request, replace=True, dry_run=True)
    assert [one["inserted"] for one in preview["effects"]] == [20, 1] and r.db(shop.db).table_list().run(there) == []
    row = done(proxy.conn, "restores", **request, replace=True)
    assert (row["restored"], row["rows"]) == (request["tables"], 21)
    assert (shop.orders.count().run(there), locally(notes.count())) == (20, 1)
    locally(r.db("test").table_drop("notes"))  # the other tests share the proxy


def test_export_reads_the_source_and_status_has_the_proxys_issues(proxy, there, shop, tmp_path):
    proxy.cli("export", "-e", shop.db, "-d", tmp_path / "export")
    assert json.loads((tmp_path / "export" / shop.db / "orders.json").read_text()) == ORDERS
    source = SYSTEM.table("sources").get("main")
    source.update({"password_file": str(tmp_path / "missing")}).run(proxy.conn)
    wait_until(lambda: "Critical: Replication from" in proxy.cli("status", expect=(0, 1)), pause_s=0.5)
    assert "source_unavailable" not in list(SYSTEM.table("current_issues")["type"].run(proxy.conn))
    source.update({"password_file": ""}).run(proxy.conn)


@pytest.mark.not_deployed("its proxy cannot be given the certificate")
@pytest.mark.extended
def test_proxy_of_another_cluster_writes_nothing(node, there, shop, start, tmp_path):
    with closing(Proxy(tmp_path / "staging", node, upstream=start(), only=[shop.db])) as staging:
        then = staging.proved_time(shop.name)
        shop.orders.update({"price": 0}).run(there)
        for command in (
            ("restore", "--to", then, "--replace"),
            ("undo", "--table", shop.name, "--since", then),
            ("erase", shop.name, "1"),
        ):
            assert "proxy of another cluster" in staging.cli(*command, expect=1)
    assert shop.orders.filter({"price": 0}).count().run(there) == 20


@pytest.mark.extended
def test_purge_works_and_stopping_replication_fails_a_waiting_backup(node, there, shop, tmp_path):
    with closing(Proxy(tmp_path / "other", node, only=[shop.db])) as other:
        other.proved_time(shop.name)
        done(other.conn, "erasures", table=shop.name, keys=[1], purge=True)
        assert shop.orders.count().run(there) == 19
        other.link.rate = 20_000
        shop.orders.update({"note": "x" * 100_000}).run(there)
        backup = other.start_job("backups")
        wait_until(lambda: SYSTEM.table("backups").filter({"state": "running"}).count().run(other.conn))
        wait_until(lambda: gaps(other, shop.name)[-1]["until"] is None)
        SYSTEM.table("sources").delete().run(other.conn)
        assert backup()["incomplete"] == {shop.name: "Replication was stopped."}
