"""Searches, edits, diffs and saved files keep every row and every type, or say what they omit."""

import json
from datetime import UTC, datetime

import pytest
from rethinkdb import r

from integration.kit.console import capture, download, now, run
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

VALUES = {
    "noon": datetime(2026, 3, 1, 12, tzinfo=UTC),
    "later": datetime(2026, 3, 2, tzinfo=UTC),
    "young": 17,
    "adult": 18,
    "text": "19",
    "docs/../a": "path",
    "binary": b"\xff\xfe",
}
SEARCHES = {
    "field=v&value=2026-03-01": {"noon"},
    "index=v&value=2026-03-01": {"noon"},
    "field=v&value=..2026-03-01": {"noon"},
    "index=v&value=2026-03-02..": {"later"},
    "field=v&value=time": set(),
    "field=v&value=18..": {"adult"},
    "index=v&value=18..": {"adult"},
    "index=v&value=..17": {"young"},
    "field=v&value=1": {"young", "adult", "text"},
    "value=docs/../a": {"docs/../a"},
    'value="docs/../a"': {"docs/../a"},
}
KEYS = "return [...document.querySelectorAll('.grid .line > :first-child')].map(cell => cell.innerText)"


def test_search_respects_types(conn, page, browser):
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": key, "v": value} for key, value in VALUES.items()]).run(conn)
    r.expr([r.table("t").index_create("v"), r.table("t").index_wait()]).run(conn)
    browser.devtools("Emulation.setTimezoneOverride", timezoneId="UTC")
    try:
        for search, keys in SEARCHES.items():
            page(f"data/test/t?{search}").until(".content [role=status].muted", "document")
            assert set(browser.js(KEYS)) == keys, search
    finally:
        browser.devtools("Emulation.setTimezoneOverride", timezoneId="")


def test_saved_feed_has_all_changes_and_saved_groups_are_rows(conn, people, page):
    browser = page("explore")
    run(browser, "r.table('people').changes()")
    browser.until("text=Waiting for changes")
    people.insert([{"id": n} for n in range(100, 1603)]).run(conn)
    browser.until(".results [role=status]", "^1,503 changes, waiting")
    assert len(json.loads(download(browser, "text=Save JSON"))) == 1503
    run(page("explore"), "r.range(3).group(n => n.mod(2)).count()")
    browser.until(".results [role=status]", "^2 groups")
    assert json.loads(download(browser, "text=Save JSON")) == [
        {"group": 0, "reduction": 2},
        {"group": 1, "reduction": 1},
    ]


def test_editor_refuses_what_it_would_change(conn, people, page):
    for address in ({"city": "Oslo"}, {"city": "Rome"}, "Main Street"):
        people.get(0).update({"address": address}).run(conn)
    before, browser = people.get(0).run(conn), page("data/test/people?doc=0")
    browser.click("[aria-label='Revert address.city']")
    browser.until(".dialog [role=alert]", "no longer an object")
    browser.click(".dialog footer button")
    browser.click("text=Edit")
    for text, refusal in (("null", "is an object"), ('{"id": 0, "n": 9007199254740993}', "cannot be stored exactly")):
        browser.fill(".drawer textarea", text)
        browser.click("text=Save")
        browser.until(".drawer [role=alert]", refusal)
    assert people.get(0).run(conn) == before
    browser.fill(".drawer textarea", '{"id": 0, "n": [9007199254740992, 123456789012345680000, "9007199254740993"]}')
    browser.click("text=Save")
    wait_until(lambda: people.get(0)["n"].run(conn) == [2**53, 1.2345678901234568e20, "9007199254740993"])

    page("data/test/people?value=1").until(".grid .line")
    browser.js("find('.grid').focus()")
    for key in ("ArrowDown", "\ue014", "\ue014", "\ue032"):  # to the field `age`, and F2
        browser.press(key)
    browser.fill(".grid input", "9007199254740993")
    browser.press("Enter")
    browser.until(".grid [role=alert]", "cannot be stored exactly")
    capture(browser, "refused-cell")
    browser.click("text=Discard")
    browser.until_gone(".grid input")
    assert not browser.exists(".drawer")


def test_comparison_starts_at_the_typed_time_and_shows_a_changed_type(conn, people, page):
    timestamp = now()
    people.get(22).update({"age": "42", "name": "a long name " * 12}).run(conn)
    browser = page(f"time?at={timestamp}")
    browser.click("text=Compare")
    browser.click("tbody .link")
    browser.until(".compared", r'age\s+42 "42"')
    capture(browser, "compare")
    browser.emulate(390, 844)
    assert browser.js("return find('.compared li').getBoundingClientRect().right") <= 390


def test_user_sees_only_usable_tables_and_loses_their_rows_with_the_grant(conn, people, page):
    r.expr([r.table_create("a_secret"), r.db_create("hidden")]).run(conn)
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    people.grant("eve", {"read": True}).run(conn)
    browser = page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    browser.click("form .main")
    browser.until("[aria-label='User eve']")
    assert "secret" not in page("explore").until(".hints", "people.*limit")
    browser.press("\ue009", "k")
    assert "secret" not in browser.until(".palette", "test.people")
    assert "secret" not in page(f"data?at={now()}").until(".tables", "people")
    page("data/test/people").until(".grid", "P3")
    assert browser.text(".tables").split() == ["Data", "test", "people", "30"]
    people.grant("eve", {"read": False}).run(conn)
    browser.click("text=Reload")
    browser.until(".content [role=alert]", "permission")
    assert "P3" not in browser.text("#main")


def test_logs_catch_up_after_a_pause_and_keep_their_filter(conn, page):
    browser = page("logs?level=debug")
    browser.until(".lines")
    browser.click("text=Pause")
    SYSTEM.table("restores").insert({"name": "while_paused", "to": "index:1", "table": "no.t", "wait": True}).run(conn)
    browser.fill("[aria-label=Text]", "while_paused")
    browser.click("text=Resume")
    browser.until(".lines", "while_paused")
    page(browser.js("return location.hash")[2:]).until(".lines", "while_paused")
    assert "Server ready" not in browser.text(".lines")
    capture(browser, "logs")
