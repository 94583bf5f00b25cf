"""Everyday use of the console: keyboard, browser history, unsaved text and complete results."""

import json

import pytest
from rethinkdb import r

from integration.kit.console import capture, run
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

FOCUSED = "return document.activeElement"


def test_rows_of_an_earlier_query_are_marked(conn, people, page):
    browser = page("explore")
    run(browser, "r.table('people')")
    browser.until(".results [role=status]", r"^30 rows in [^,]*$")
    run(browser, "r.expr(1); r.range(1e12).reduce((a, b) => a)")
    browser.until(".elapsed", r"Running for [1-9][\d.]* s, query 2 of 2")
    browser.until(".results.dim [role=status]", "from an earlier query")
    browser.press("Escape")
    browser.until(".explore [role=status]", r"Stopped after [\d.]+ s, in query 2 of 2")
    assert browser.exists(".results.dim")
    jobs = r.db("rethinkdb").table("jobs").filter({"type": "query"})
    wait_until(lambda: jobs.count().run(conn) == 1)  # this one: the other has ended
    run(browser, "r.table('people').get(1)")
    browser.until(".results:not(.dim) [role=status]", "^one value in")
    run(browser, "r.error('no')")
    browser.until("[role=alert]", "no")
    assert browser.exists(".results.dim")


def test_all_rows_are_saved(conn, page):
    r.table_create("many").run(conn)
    r.range(1234).for_each(lambda n: r.table("many").insert({"id": n})).run(conn)
    browser = page("explore")
    run(browser, "r.table('many')")
    browser.until(".results [role=status]", "^200 rows, and more,")
    browser.js("const make = URL.createObjectURL; URL.createObjectURL = blob => make.call(URL, window.saved = blob)")
    browser.click("text=Save JSON")
    browser.until("text=1,234 rows saved.")
    rows = json.loads(browser.js_async("return await saved.text()"))
    assert sorted(row["id"] for row in rows) == list(range(1234))
    browser.until(".results [role=status]", "^1,234 rows in")


def test_invalid_vault_location_is_reported_at_its_field(server, conn, page, tmp_path):
    (tmp_path / "file").write_text("")
    browser = page("backups")
    browser.click("text=Add the first vault")
    for location in (f"{tmp_path}/file/vault", "nowhere", "/proc/vault"):
        browser.fill(".dialog label:nth-of-type(2) input", location)
        browser.click("text=Add and back up")
        browser.until(".dialog label:nth-of-type(2) [role=alert]", location)
    assert r.db("rethinkdb").table("vaults").count().run(conn) == 0


@pytest.mark.parametrize("way", ["Escape", "close", "back"])
def test_unsaved_document_is_not_discarded(conn, people, page, way):
    browser = page("data/test/people")
    browser.click(".grid .line")
    browser.click("text=Edit")
    browser.fill(".drawer textarea", '{"id": 0, "name": "Mine"}')
    for _ in range(3):
        if way == "Escape":
            browser.press("Escape")
        elif way == "close":
            browser.click(".drawer [aria-label=Close]")
        else:
            browser.js("history.back()")
            browser.until(".drawer [role=alert]", "not saved")
        assert "Mine" in browser.js("return find('.drawer textarea').value")
    browser.until(".drawer [role=alert]", "not saved")
    browser.click("text=Keep editing")
    browser.click("text=Save")
    browser.until(".drawer .tree", "Mine")


def test_dialog_and_cell_keep_unsaved_text(conn, people, page):
    browser = page("data/test/people")
    browser.click("text=Document")
    browser.fill(".dialog textarea", '{"a": 1}')
    for _ in range(3):
        browser.press("Escape")
    assert browser.js("return find('.dialog textarea').value") == '{"a": 1}'
    browser.click("text=Discard")
    browser.until_gone(".dialog")
    browser.js("find('.grid').focus()")
    for key in ("ArrowDown", "\ue014", "\ue014", "\ue032"):  # to the field `age` of the first document, and F2
        browser.press(key)
    browser.fill(".grid input", "77")
    browser.press("Escape")
    browser.press("Escape")
    assert browser.js("return find('.grid input').value") == "77"
    browser.click("text=Discard")
    browser.until_gone(".grid input")
    assert people.get(0)["age"].run(conn) == 20


def test_back_goes_one_step_back(conn, people, page):
    browser = page("data/test/people")
    browser.until(".grid .line")
    browser.fill(".content select", "field:name")
    browser.fill("[type=search]", "p1")
    browser.until("[role=status].muted", "^11 documents$")
    browser.click("[aria-label='Data'], .grid .line")
    browser.until(".drawer .tree", "P1")
    address = browser.js("return location.href")
    browser.js("history.back()")
    browser.until_gone(".drawer")
    browser.until("[role=status].muted", "^11 documents$")
    browser.js("history.back()")
    browser.until("[role=status].muted", "^30 documents$")
    browser.open("about:blank")
    browser.open(address)  # a fresh page load
    browser.until(".drawer .tree", "P1")
    assert browser.js("return find('[type=search]').value") == "p1"


def test_time_zone_is_shown(page, browser):
    browser.devtools("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
    try:
        page("logs").until(".sidebar .zone", "^Times in Asia/Tokyo$")
    finally:
        browser.devtools("Emulation.setTimezoneOverride", timezoneId="")


def test_few_presses_of_tab_reach_the_rows(conn, people, page):
    for number in range(40):
        r.table_create(f"t{number}").run(conn)
    browser = page("data/test/people")
    browser.until(".grid .line")
    browser.until("text=t39")
    presses = 0
    while browser.js(f"{FOCUSED}.className") != "grid":
        browser.press("Tab")
        presses += 1
        assert presses < 25  # and not one for each of the 40 tables
    browser.js("find('.tables [aria-current]').focus()")
    browser.press("ArrowDown")
    assert browser.js(f"{FOCUSED}.innerText") == browser.js(
        "return find('.tables [aria-current]').closest('li').nextSibling.innerText"
    )


def test_a_tree_opens_and_closes_by_keyboard(conn, people, page):
    people.insert({"id": -1, "a": {"b": {"c": "deep"}}}).run(conn)
    browser = page("data/test/people")
    browser.click(".grid .line")
    browser.until(".drawer .tree", "deep")
    browser.js("find('.drawer [role=treeitem]').focus()")
    shown = f"{FOCUSED}.querySelector('.name').innerText"
    while browser.js(shown) != "a":
        browser.press("ArrowDown")
    browser.press("\ue012")  # left
    assert "deep" not in browser.text(".drawer .tree")
    browser.press("Enter")
    browser.press("\ue014")
    assert browser.js(shown) == "b"
    assert "deep" in browser.text(".drawer .tree")


def test_actions_follow_the_users_permissions(conn, people, page):
    r.db("rethinkdb").table("users").insert({"id": "eve", "password": "right"}).run(conn)
    r.db("test").grant("eve", {"read": True}).run(conn)
    browser = page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    browser.click("form .main")
    browser.until("#main", "Welcome, eve")
    wait_until(lambda: browser.text(".sidebar nav").split() == ["Overview", "Data", "Explore", "Queries", "Time"])
    page("data/test/people")
    browser.until(".grid", "P3")
    assert not any(map(browser.exists, (".tables button", ".tables .menu", "text=Document", "text=Settings")))
    browser.click(".grid .line")
    browser.until(".drawer .tree", "P0")
    assert not browser.exists("text=Edit")
    r.db("test").grant("eve", {"write": True}).run(conn)
    page("data/test/people")
    browser.until("text=Document")


@pytest.mark.parametrize("option", ["live: true", "squash: 'live'"])
def test_live_query_is_updated_in_place(conn, people, page, option):
    browser = page("explore")
    run(browser, f"r.table('people').orderBy('id').limit(3).changes({{{option}, includeInitial: true}})")
    browser.until("#row-0", "P0")
    people.get(0).delete().run(conn)
    browser.until("#row-0", "P1")
    assert browser.text(".results [role=status]") == "3 rows, live"
    capture(browser, "live")
