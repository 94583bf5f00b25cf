"""Replication from another server in the console, and warnings about its gaps."""

import pytest

from integration.kit.console import address, now
from integration.kit.replication import SHOP, follow, in_sync, status
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


def test_replication_is_started_and_stopped(source, there, conn, page):
    SHOP.table_create("orders").run(there)
    SHOP.table("orders").insert([{"id": n} for n in range(50)]).run(there)
    browser = page("cluster")
    browser.click("text=Replicate a RethinkDB")
    browser.fill(".dialog input", f"127.0.0.1:{source.port}")
    browser.fill(".dialog label:nth-of-type(3) input", "shop")
    browser.click("text=Replicate")
    browser.until("#main [role=status]", "^1 table in sync$")
    assert SHOP.table("orders").count().run(conn) == 50
    browser.click("text=Compare all rows")
    browser.until("#main", "no difference")
    browser.click("text=Stop replication")
    browser.click("text=Stop")
    browser.until("text=Replicate a RethinkDB")


def test_past_views_warn_about_replication_gaps(source, there, conn, page):
    users = SHOP.table("users")
    SHOP.table_create("users").run(there)
    users.insert({"id": 1, "name": "Jo"}).run(there)
    follow(conn, source)
    in_sync(conn, "shop.users")
    gaps = SYSTEM.table("differences").get(["-1h", "latest", ["shop.users"]])["not_in_step"]
    wait_until(lambda: gaps[0]["until"].run(conn))
    source.kill()
    wait_until(lambda: not status(conn)["in_step"])
    timestamp = now()
    source.start()
    with source.connect() as again:
        users.wait().run(again)
        users.get(1).update({"name": "Joan"}).run(again)
    in_sync(conn, "shop.users")
    wait_until(lambda: gaps[-1]["until"].run(conn) and gaps.count().run(conn) == 2)

    browser = page(f"data/shop/users?at={timestamp}")
    shown = r"shop\.users was out of sync with its source from .* to .*: changes in that period are missing"
    browser.until(".content [role=note]", shown)
    browser.click(".grid .line")
    browser.until(".drawer [role=note]", shown)
    browser = page(f"time?from={timestamp}")
    browser.until("text=What changed")
    browser.until(".card [role=note]", shown)
    browser = page("data/shop/users")
    browser.until(".grid", "Joan")
    assert not browser.exists(".content [role=note]")
    assert browser.errors() == []


def test_replicated_user_has_the_password_of_the_source(source, there, conn, page):
    SHOP.table_create("orders").run(there)
    SYSTEM.table("users").insert({"id": "app", "password": "theirs"}).run(there)
    SHOP.grant("app", {"read": True}).run(there)
    follow(conn, source)
    wait_until(lambda: SYSTEM.table("users").get("app").run(conn))
    browser = page("users")
    browser.until("[aria-label=app]", "password of the replication source")
    SYSTEM.table("users").get("app").update({"password": "ours"}).run(conn)
    browser = page("users")
    browser.until("[aria-label=app]", "has a password")


def test_restore_on_a_proxy_names_and_writes_the_cluster(source, there, browser, start, tmp_path):
    orders = SHOP.table("orders")
    SHOP.table_create("orders").run(there)
    orders.insert([{"id": n} for n in range(50)]).run(there)
    (tmp_path / "proxy.yaml").write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{source.port}'}}}}")
    proxy = start("--config", str(tmp_path / "proxy.yaml"), "--http-port", "0", data_dir=tmp_path / "proxy")
    with proxy.connect() as conn:
        follow(conn, source)
        in_sync(conn, "shop.orders")
        timestamp = now()
        orders.between(0, 10).delete().run(conn)
    browser.open(f"{address(proxy)}/#/time?at={timestamp}")
    browser.click("#main a.main + button")
    browser.click("text=In place")
    browser.until(".dialog [aria-live]", f"(?s)to insert: 10,.*cluster rethinkdb://127.0.0.1:{source.port}")
    browser.click("text=Replace")
    browser.until(".dialog a", "shop.orders")
    assert orders.count().run(there) == 50


def test_password_is_cleared_only_by_a_confirmed_action(conn, page):
    user = SYSTEM.table("users").get("app")
    SYSTEM.table("users").insert({"id": "app", "password": "ours"}).run(conn)
    browser = page("users")
    browser.click("[aria-label=app] header .button")
    browser.until(".dialog", "Password of app")
    browser.click(".dialog .main")
    browser.until(".dialog .field [role=alert]")
    browser = page("users")
    browser.click("[aria-label=app] header .danger")
    browser.until(".dialog", "Anyone who can reach")
    assert user["password"].run(conn)
    browser.click(".dialog .danger")
    wait_until(lambda: user["password"].run(conn) is False)
