"""The day of the accident: somebody knows only that prices are wrong since lunch, finds why, and takes it back."""

import json
import re
import time
from urllib.parse import quote

import pytest
from rethinkdb import r

from integration.backup_kit import until
from integration.console_kit import address, faults
from rewinddb.app.server_process import ServerProcess

LAMPS = 2300
ITEMS = r.db("shop").table("items")
ORDERS = r.db("shop").table("orders")
HISTORY = r.db("rethinkdb").table("history")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A shop with normal traffic, in the middle of which anna's update matches 2,300 rows too many."""
    server = ServerProcess(tmp_path_factory.mktemp("shop") / "data")
    try:
        conn = server.connect()
        r.db_create("shop").run(conn)
        for name in ("items", "orders"):
            r.db("shop").table_create(name).run(conn)
        groups = ("lamps", "chairs")
        rows = [{"id": n, "group": groups[n % 2], "price": 10 + n % 90, "stock": 100} for n in range(2 * LAMPS)]
        ITEMS.insert(rows).run(conn)
        people = {}
        for name in ("anna", "app"):
            r.db("rethinkdb").table("users").insert({"id": name, "password": False}).run(conn)
            r.grant(name, {"read": True, "write": True}).run(conn)
            people[name] = server.connect(user=name)
        sell(people["app"], range(100))
        right = {row["id"]: row for row in ITEMS.run(conn)}
        ITEMS.filter({"group": "lamps"}).update({"price": 0, "sale": True}).run(people["anna"])
        sell(people["app"], range(50, 150))
        ITEMS.get(8).update({"price": 15}).run(people["app"])  # somebody puts one right by hand
        for number in range(50, 150):
            right[number]["stock"] -= 1
        right[8] |= {"price": 15}
        yield server, conn, right
    finally:
        server.kill()


def sell(conn, numbers):
    """One write for each item, and one for its order."""
    for number in numbers:
        ITEMS.get(number).update({"stock": r.row["stock"] - 1}).run(conn)
        ORDERS.insert({"item": number}).run(conn)


def open_at(browser, server, path=""):
    browser.open("about:blank")
    browser.open(f"{address(server)}/#/{path}")


def test_a_wrong_update_is_found_and_taken_back_in_two_steps(shop, browser):
    server, conn, right = shop
    browser.looks(1400, 900)
    open_at(browser, server)
    assert browser.until(".marks a", "2,300") == "2,300 changed by anna"
    began_s = time.monotonic()
    browser.click(".marks a")  # the first step
    said = browser.until("#main", "Take back 2,300 rows")
    assert "filter({group: ...}).update({price: ..., sale: ...})" in said
    assert re.search(r"price\s+2,299 rows", said) and "was 18, the query made it 0, now it is 15" in said
    browser.click(".takes-back button")  # the second one
    browser.until("#main", "2,300 rows are as they were")
    took_s = time.monotonic() - began_s
    assert {row["id"]: row for row in ITEMS.run(conn)} == right
    assert ORDERS.count().run(conn) == 200
    print(f"found and taken back in {took_s:.1f} s")  # noqa: T201
    browser.until(".marks a.over")  # nobody has to look at it any more
    assert browser.complaints() == []


def test_a_wrong_value_leads_to_who_wrote_it_and_back(shop, browser):
    server, conn, _ = shop
    ITEMS.get_all(1, 3, 5).update({"price": 1, "stock": 7}).run(server.connect(user="anna"))
    was = ITEMS.get(1).run(conn)
    open_at(browser, server, "data/shop/items?doc=1")
    newest = browser.until(".versions li", "by anna")
    assert "get_all" in newest.lower().replace("getall", "get_all")
    browser.click(".versions li [aria-label='Take back price']")
    browser.until(".dialog", "price")
    browser.click("text=Put it back")
    until(lambda: ITEMS.get(1)["price"].run(conn) == 11)
    assert ITEMS.get(1).run(conn) == {**was, "price": 11}
    browser.until(".versions li:nth-child(2)", "by anna")
    browser.click(".versions li:nth-child(2) button.link")  # the rest of this row
    browser.until(".dialog", "stock")
    browser.click("text=Put it back")
    until(lambda: ITEMS.get(1)["stock"].run(conn) == 99)
    browser.until(".versions li:nth-child(3)", "by anna")
    browser.click(".versions li:nth-child(3) a")  # the other rows of the same query
    browser.until(".takes-back button", "Take back 2 rows")
    assert "3" in browser.until(".returned", "price")


def test_a_field_that_was_changed_again_gets_its_old_value_if_one_wants(shop, browser):
    server, conn, _ = shop
    app = server.connect(user="app")
    ITEMS.get_all(*range(7, 47, 2)).update({"price": 2}).run(app)
    wrong = HISTORY.get(["shop", "items", 7])["versions"][-1]["query"].run(conn)
    ITEMS.get(7).update({"price": 3}).run(conn)
    open_at(browser, server, f"time/{wrong}")
    browser.until(".takes-back button", "Take back 19 rows")
    assert faults(browser) == []
    browser.click(".conflicts input")
    browser.until(".takes-back button", "Take back 20 rows")
    browser.click(".takes-back button")
    browser.until("#main", "20 rows are as they were")
    assert ITEMS.get(7)["price"].run(conn) == 17


def test_a_counter_is_reverted_by_its_difference_under_a_limited_id(shop, browser):
    server, conn, _ = shop
    before = ITEMS.get(101)["stock"].run(conn), ITEMS.get(103)["stock"].run(conn)
    ITEMS.get_all(101, 103).update({"stock": r.row["stock"] + 1}).run(server.connect(user="app"))
    writes = r.db("rethinkdb").table("writes").get(["-1h", "latest", {"table": "shop.items", "key": 101}])
    wrong = writes["writes"][0]["query"].run(conn)
    for change in (-3, 3):
        ITEMS.get(101).update({"stock": r.row["stock"] + change}).run(conn)
    open_at(browser, server, f"time/{quote(wrong)}")
    browser.until(".conflicts", "again, after other changes")
    browser.js("URL.createObjectURL = blob => { blob.text().then(text => window.saved = text); return 'data:,'; }")
    browser.click("text=Download all conflicts")
    until(lambda: browser.js("return window.saved"))
    assert json.loads(browser.js("return window.saved"))["key"] == 101
    browser.click(".conflicts input[name=delta]")
    browser.until(".takes-back button", "Take back 1 row")
    browser.click(".takes-back button")
    browser.until("#main", "Done: 1 ")
    assert (ITEMS.get(101)["stock"].run(conn), ITEMS.get(103)["stock"].run(conn)) == (before[0], before[1] + 1)


def test_only_admin_is_offered_what_only_admin_may(shop, browser):
    server, conn, _ = shop
    r.db("rethinkdb").table("users").get("app").update({"password": "till"}).run(conn)
    r.db("rethinkdb").table("users").get("admin").update({"password": "key"}).run(conn)
    open_at(browser, server)
    browser.fill("form input", "app")
    browser.fill("form [type=password]", "till")
    browser.press("Enter")
    pages = browser.until("nav", "Data")
    assert "Branches" not in pages and "Time" not in pages and not browser.is_there(".marks")
    open_at(browser, server, "branches")
    browser.until("#main", "Only admin may use branches")
