"""Finding a bad update in the console and undoing it."""

import json
import re
import time
from urllib.parse import quote

import pytest
from rethinkdb import r

from integration.kit.clusters import branch_port_flags
from integration.kit.console import address, capture, violations
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

pytestmark = pytest.mark.needs("chromedriver")

LAMPS = 2300
ITEMS = r.db("shop").table("items")
ORDERS = r.db("shop").table("orders")
HISTORY = r.db("rethinkdb").table("history")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A shop with normal traffic, in the middle of which anna's update matches 2,300 rows too many."""
    folder = tmp_path_factory.mktemp("shop")
    server = ServerProcess(folder / "data", *branch_port_flags(folder))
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
        ITEMS.get(8).update({"price": 15}).run(people["app"])  # a manual correction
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


def test_bad_update_is_undone_in_two_clicks(shop, browser):
    server, conn, right = shop
    browser.emulate(1400, 900)
    open_at(browser, server)
    assert browser.until(".marks a[title*=anna]", "2,300") == "2,300 changed by anna"
    began_s = time.monotonic()
    browser.click(".marks a[title*=anna]")  # the first step
    shown = browser.until("#main", "Undo 2,300 rows")
    assert "filter({group: ...}).update({price: ..., sale: ...})" in shown
    assert re.search(r"price\s+2,299 rows", shown) and "was 18, the query set it to 0, now it is 15" in shown
    browser.click(".undo-summary button")  # the second one
    browser.until("#main", "2,300 rows reverted")
    took_s = time.monotonic() - began_s
    assert {row["id"]: row for row in ITEMS.run(conn)} == right
    assert ORDERS.count().run(conn) == 200
    print(f"found and undone in {took_s:.1f} s")  # noqa: T201
    browser.until(".marks a.over[title*=anna]")  # the mark is faded
    assert browser.errors() == []


def test_document_versions_link_to_their_queries(shop, browser):
    server, conn, _ = shop
    ITEMS.get_all(1, 3, 5).update({"price": 1, "stock": 7}).run(server.connect(user="anna"))
    was = ITEMS.get(1).run(conn)
    open_at(browser, server, "data/shop/items?doc=1")
    newest = browser.until(".versions li", "by anna")
    assert "get_all" in newest.lower().replace("getall", "get_all")
    browser.click(".versions li [aria-label='Revert price']")
    browser.until(".dialog", "price")
    browser.click("text=Apply")
    wait_until(lambda: ITEMS.get(1)["price"].run(conn) == 11)
    assert ITEMS.get(1).run(conn) == {**was, "price": 11}
    browser.until(".versions li:nth-child(2)", "by anna")
    browser.click(".versions li:nth-child(2) button.link")  # the rest of this row
    browser.until(".dialog .change", "stock")
    browser.click("text=Apply")
    wait_until(lambda: ITEMS.get(1)["stock"].run(conn) == 99)
    browser.until(".versions li:nth-child(3)", "by anna")
    browser.click(".versions li:nth-child(3) a")  # the other rows of the same query
    browser.until(".undo-summary button", "Undo 2 rows")
    assert "3" in browser.until(".returned", "price")


@pytest.mark.needs("console packages")
def test_frequent_value_selects_its_writes(shop, browser):
    server, conn, _ = shop
    r.table_create("people").run(conn)
    people = r.table("people")
    people.insert([{"id": n, "phone": f"old{n}"} for n in range(9)]).run(conn)
    people.update({"phone": r.branch(r.row["id"] < 7, None, "<b>new</b>")}).run(conn)
    open_at(browser, server, "data/test/people?doc=1")
    browser.until(".versions li", "phone")
    browser.click(".versions li a")
    assert "<b>new</b>" in browser.until(".undo-fields", "null in 7 of 9 rows")
    capture(browser, "undo-values")
    assert violations(browser) == []
    browser.click(".written-value button")
    assert "Skipped: 2 rows" in browser.until("#main", "Undo 7 rows")
    browser.click(".undo-summary button")
    browser.until("#main", "7 rows reverted")
    assert people.order_by("id")["phone"].run(conn) == [f"old{n}" for n in range(7)] + ["<b>new</b>"] * 2
    assert browser.errors() == []


def test_older_versions_are_loaded_on_request(shop, browser):
    server, conn, _ = shop
    ORDERS.insert({"id": "edited", "n": 0}).run(conn)
    for number in range(1, 30):
        ORDERS.get("edited").update({"n": number}).run(conn)
    open_at(browser, server, "data/shop/orders?doc=%22edited%22")
    assert "29" in browser.until(".versions li", "newest")
    browser.until(".versions li:nth-child(25):last-child")
    browser.click("text=Show older versions")
    browser.until(".versions li:nth-child(30):last-child", "created")
    assert "Show older versions" not in browser.until("[aria-label=Versions]")
    ORDERS.get("edited").delete().run(conn)


@pytest.mark.needs("console packages")
def test_conflict_is_overwritten_on_request(shop, browser):
    server, conn, _ = shop
    app = server.connect(user="app")
    ITEMS.get_all(*range(7, 47, 2)).update({"price": 2}).run(app)
    wrong = HISTORY.get(["shop", "items", 7])["versions"][-1]["query"].run(conn)
    ITEMS.get(7).update({"price": 3}).run(conn)
    open_at(browser, server, f"time/{wrong}")
    browser.until(".undo-summary button", "Undo 19 rows")
    assert violations(browser) == []
    browser.click(".conflicts input")
    browser.until(".undo-summary button", "Undo 20 rows")
    assert "now it is 3" in browser.until(".conflicts", "1 row: will be overwritten")
    capture(browser, "overwrite")
    browser.click(".undo-summary button")
    browser.until("#main", "20 rows reverted")
    assert ITEMS.get(7)["price"].run(conn) == 17


def test_counter_is_reverted_by_its_difference_under_a_limited_id(shop, browser):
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
    wait_until(lambda: browser.js("return window.saved"))
    assert json.loads(browser.js("return window.saved"))["key"] == 101
    browser.click(".conflicts input[name=delta]")
    browser.until(".undo-summary button", "Undo 1 row")
    browser.click(".undo-summary button")
    browser.until("#main", "Done: 1 ")
    assert (ITEMS.get(101)["stock"].run(conn), ITEMS.get(103)["stock"].run(conn)) == (before[0], before[1] + 1)


def test_admin_pages_are_hidden_from_other_users(shop, browser):
    server, conn, _ = shop
    r.db("rethinkdb").table("users").get("app").update({"password": "till"}).run(conn)
    r.db("rethinkdb").table("users").get("admin").update({"password": "key"}).run(conn)
    open_at(browser, server)
    browser.fill("form input", "app")
    browser.fill("form [type=password]", "till")
    browser.press("Enter")
    pages = browser.until("nav", "Data")
    assert "Branches" not in pages and not browser.exists(".marks")
    open_at(browser, server, "branches")
    browser.until("#main", "Only admin can use branches")


def test_user_sees_versions_unless_history_is_denied(shop, browser):
    server, conn, _ = shop
    r.table_create("notes").run(conn)
    notes = r.table("notes")
    notes.insert({"id": 1, "address": {"city": "Bonn"}, "at": r.now(), "name": "old"}).run(conn)
    notes.get(1).update({"name": "new"}).run(conn)
    notes.grant("app", {"read": True}).run(conn)
    r.db("rethinkdb").table("users").get_all("app", "admin").update({"password": "till"}).run(conn)
    open_at(browser, server, "data/test/notes")
    browser.fill("form input", "app")
    browser.fill("form [type=password]", "till")
    browser.press("Enter")
    browser.until("#main", r"\bname\W+at\W+address")  # short values come first
    document = "data/test/notes?doc=1"
    open_at(browser, server, document)
    assert "Revert this change" not in browser.until(".versions", "changed by admin")
    notes.grant("app", {"history": False}).run(conn)
    open_at(browser, server, document)
    browser.until("[aria-label=Versions]", "history permission")
