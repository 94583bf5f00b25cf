"""Filters, typed values, undo of loops and single versions, the rate chart, and index suggestions in the console."""

from datetime import UTC, datetime

import pytest
from rethinkdb import r

from integration.kit.console import capture, run
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.fixture
def in_berlin(browser):
    browser.devtools("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
    yield
    browser.devtools("Emulation.setTimezoneOverride", timezoneId="")


def set_condition(browser, number, field, operator, value=""):
    row = f".condition:nth-child({number})"
    for selector, text in (("[aria-label=Field]", field), ("select", operator), ("[aria-label=Value]", value)):
        browser.fill(f"{row} {selector}", text)


def test_filter_with_several_conditions(conn, people, page):
    people.get(1).update({"age": "unknown", "home": {"city": "Oslo"}}).run(conn)
    people.get(2).update({"home": "nowhere", "seen": NOON}).run(conn)
    browser = page("data/test/people")
    browser.click("text=Condition")
    set_condition(browser, 1, "age", "ge", "38")
    browser.until("[role=status].muted", "^12 documents$")  # a string is not compared with a number
    browser.click("text=Condition")
    set_condition(browser, 2, "name", "contains", "p1")
    browser.until("[role=status].muted", "^2 documents$")
    capture(browser, "conditions")
    browser.click("text=Match any")
    set_condition(browser, 1, "home.city", "exists")
    set_condition(browser, 2, "seen", "gt", "2026-02-27")
    browser.until("#row-0", r"P1\b")
    browser.until("#row-1", r"P2\b")
    page(browser.js("return location.hash")[2:])
    browser.until("[role=status].muted", "^2 documents$")
    assert browser.errors() == []


def test_dates_and_binaries_are_shown_and_edited(conn, people, page, in_berlin):
    people.get(0).update({"seen": NOON, "photo": b"\x00\xff", "note": 'Date("x")'}).run(conn)
    browser = page("data/test/people?doc=0")
    shown = browser.until(".drawer .tree", "2026-03-01T13:00:00.000\\+01:00")
    assert "<2 bytes>" in shown
    browser.click("text=Edit")
    browser.until(".drawer textarea")
    text = browser.js("return find('.drawer textarea').value")
    assert 'Date("2026-03-01T12:00:00.000Z")' in text and 'Binary("AP8=")' in text
    browser.fill(".drawer textarea", text.replace("03-01T", "02-30T"))
    browser.click("text=Save")
    browser.until(".drawer [role=alert]", "02-30")
    capture(browser, "editor")
    browser.fill(".drawer textarea", text.replace('"P0"', '[Date("2026-07-01 14:00"), Binary("aGk=")]'))
    browser.click("text=Save")
    browser.until(".drawer .tree", "2026-07-01T14:00")
    saved = people.get(0).run(conn)
    assert saved["name"] == [datetime(2026, 7, 1, 12, tzinfo=UTC), b"hi"]
    assert (saved["seen"].isoformat(), saved["photo"], saved["note"]) == (NOON.isoformat(), b"\x00\xff", 'Date("x")')
    browser.until(".versions li .change", r"name\s+P0")


def test_single_version_is_reverted_by_the_rules_of_undo(conn, people, page):
    people.get_all(1, 2).update({"tags": ["a", "b", "c"]}).run(conn)
    people.get_all(1, 2).update({"tags": ["b", "c"]}).run(conn)
    people.get(1).update({"tags": r.row["tags"].append("d")}).run(conn)
    people.insert([{"id": 100}, {"id": 101}]).run(conn)
    browser = page("data/test/people?doc=1")
    browser.until(".versions li:nth-child(4)")
    browser.click(".versions li:nth-child(2) button.link")
    browser.until(".dialog .change", "tags")
    capture(browser, "revert-version")
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert [people.get(key)["tags"].run(conn) for key in (1, 2)] == [["a", "b", "c", "d"], ["b", "c"]]
    page("data/test/people?doc=100")
    browser.click("text=Revert this change")
    browser.until(".dialog", "will be deleted")
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert list(people.get_all(100, 101).run(conn)) == [{"id": 101}]


def test_user_undoes_own_query_only(server, conn, people, page):
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    r.db("test").grant("eve", {"read": True, "write": True}).run(conn)
    people.insert({"id": 100}).run(conn)
    with r.connect(port=server.port, user="eve", password="right") as eve:
        people.get_all(1, 2, 3).update({"age": 0}).run(eve)
    browser = page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    browser.click("form .main")
    browser.click("nav a[title=Time]")
    browser.until(".writes", "admin inserted 1 row")
    assert browser.js("return [...document.querySelectorAll('.writes a')].map(a => a.innerText)") == [
        "eve changed 3 rows of test.people"
    ]
    capture(browser, "own-writes")
    browser.click(".writes a")
    browser.click("text=Undo 3 rows")
    browser.until("#main", "3 rows reverted")
    assert people.get(2)["age"].run(conn) == 22


def test_loop_of_single_updates_is_marked_and_undone(conn, page):
    r.table_create("counters").run(conn)
    counters = r.table("counters")
    counters.insert([{"id": n, "value": n} for n in range(200)]).run(conn)
    for key in range(200):
        counters.get(key).update({"value": -1}, durability="soft").run(conn)
    counters.sync().run(conn)
    browser = page("time")
    browser.until(".marks a[title*='in 200 queries']")
    capture(browser, "loop")
    browser.click(".marks a[title*='in 200 queries']")
    browser.click("text=Undo 200 rows")
    browser.until("#main", "200 rows reverted")
    assert counters.filter(r.row["value"] != r.row["id"]).count().run(conn) == 0


def test_chart_starts_with_the_servers_history(conn, people, page):
    history = SYSTEM.table("stats").get(["history"])["written_docs_per_sec"]
    wait_until(lambda: history.count().run(conn) >= 2 and history.sum().run(conn) > 0)
    browser = page()
    browser.until("[role=img][aria-label*='over the last']")
    wait_until(lambda: "last 1 s" not in browser.js("return find('.card [role=img]').ariaLabel"))
    browser.until(".card canvas")
    capture(browser, "chart")


def test_slow_scan_suggests_an_index(conn, people, page):
    people.update({"home": {"floor": r.row["age"]}}).run(conn)
    people.index_create("age", r.row["age"] + 1).run(conn)
    browser = page("explore")
    slow = "r.range(4e6).map(n => n.mod(7)).sum()"
    run(browser, f"[r.table('people').filter(p => p('age').gt(25).and(p('age').le(30))).count(), {slow}]")
    create = browser.until(".advice pre", "indexCreate")
    capture(browser, "index-advice")
    run(browser, create)
    wait_until(lambda: people.index_list().contains("age_2").run(conn))
    people.index_wait().run(conn)
    assert people.get_all(26, index="age_2")["id"].sum().run(conn) == 6

    run(browser, f"[r.table('people').filter({{home: {{floor: 26}}}}).count(), {slow}]")
    browser.until(".advice", r"home\.floor")
    browser.click("text=Create the index")
    browser.until_gone(".advice")
    people.index_wait().run(conn)
    assert people.get_all(26, index="home_floor")["id"].sum().run(conn) == 6


def test_field_is_searched_although_an_index_has_its_name(conn, people, page):
    people.insert({"id": -1, "email": "Mixed@Example.com"}).run(conn)
    people.index_create("email", r.row["email"].downcase()).run(conn)
    people.index_create("age").run(conn)
    people.index_create("name", r.row["name"]).run(conn)
    people.index_wait().run(conn)
    browser = page("data/test/people")
    browser.until(".look-in", "downcase")
    browser.until(".grid", "Mixed")
    choices = browser.js("return [...find('.look-in').options].map(one => one.value)")
    assert choices == ["index:id", "index:age", "index:email", "index:name", "field:email"]
    browser.fill(".look-in", "index:email")
    browser.fill("[type=search]", "Mixed@Example.com")
    browser.until(".empty", r"No matching documents\s+The index email has the values of .*downcase")
    capture(browser, "search-index")
    browser.click("text=Search the field email")
    browser.until("[role=status]", "^1 document$")


def test_profile_names_the_table_index_and_rows(conn, people, page):
    r.expr([people.index_create("age"), people.index_wait()]).run(conn)
    browser = page("explore")
    run(browser, "r.table('people').between(20, 25, {index: 'age'}).coerceTo('array')")
    browser.click("text=Profile")
    browser.until(".results", "Run the query again")
    browser.click(".explore .button.main")
    browser.until(".tasks", r"test\.people, index age, 5 rows")
    capture(browser, "profile")


def test_documents_are_sorted_by_any_column(conn, page):
    r.table_create("items", durability="soft").run(conn)
    size = 100_001  # beyond the array limit
    r.table("items").insert(r.range(size).map(lambda n: {"id": n, "rank": (n + 7) % size})).run(conn)
    r.table("items").insert({"id": "unranked"}).run(conn)
    browser = page("data/test/items")
    browser.click("[title='Sort by rank']")
    browser.until("#row-0", "unranked")
    assert browser.text("#row-1").split() == ["99994", "0"]
    wait_until(lambda: browser.js("find('.grid').scrollTop = 1100 * 33; return Boolean(find('#row-1101'))"))
    assert browser.text("#row-1101").split() == ["1093", "1100"]
    browser.click("[title='Sort by rank']")
    browser.until("#row-0", r"99993\s+100000")
    assert browser.text("[aria-sort=descending]") == "rank"
    capture(browser, "sorted")
    browser = page("data/test/items?field=rank&value=5..8&order=down")
    assert browser.until("[role=rowgroup]", "8").split()[1::2] == ["8", "7", "6", "5"]


def test_history_permission_is_shown_and_set(conn, page):
    r.db("rethinkdb").table("users").insert({"id": "support", "password": False}).run(conn)
    r.grant("support", {"read": True}).run(conn)
    browser = page("users")
    browser.click("[aria-label^='Change the permissions of support']")
    browser.click(".dialog [aria-label=History] > :nth-child(2)")
    capture(browser, "permissions")
    browser.click("text=Save")
    browser.until("#main tbody", r"read\s+history")
    granted = r.db("rethinkdb").table("permissions").get(["support"])["permissions"].run(conn)
    assert granted == {"read": True, "history": False}
