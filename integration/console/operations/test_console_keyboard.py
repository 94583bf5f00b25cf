"""Repairs in the console by keyboard and on a phone: typed times, the search, the focus and the large writes."""

import pytest
from rethinkdb import r

from integration.kit.browser import CONTROL
from integration.kit.console import capture, last_query, people, type_keys  # noqa: F401
from integration.kit.waiting import wait_until

pytestmark = [
    pytest.mark.needs("chromedriver", "console packages"),
    pytest.mark.not_deployed("it needs the web port of a single server"),
]

SYSTEM = r.db("rethinkdb")
TIME_FIELD = "#main [type=datetime-local]"
PARAMETER = "return new URLSearchParams(location.hash.split('?')[1]).get(arguments[0])"
LINES = """const range = document.createRange();
range.selectNodeContents(find(arguments[0]));
return new Set([...range.getClientRects()].map(one => one.top)).size"""


def type_time(browser, field):
    """Types 11:40:28 on 2 March 2021 key by key, in the order of the American locale."""
    type_keys(browser, field, "03022021114028A")
    assert browser.js("return document.activeElement.value") == "2021-03-02T11:40:28"


@pytest.mark.parametrize(("path", "name"), [("time", "at"), ("time?from=", "from"), ("explore", "at")])
def test_typed_time_takes_effect_with_enter(path, name, people, page):  # noqa: F811
    browser = page(path)
    type_time(browser, TIME_FIELD)
    assert not browser.js(PARAMETER, name)
    browser.press("Enter")
    expected = browser.js("return new Date('2021-03-02T11:40:28').toISOString()")
    wait_until(lambda: browser.js(PARAMETER, name) == expected)
    assert browser.js("return find('#main').contains(document.activeElement)")


def test_typed_period_narrows_an_undo_when_the_field_is_left(conn, people, page):  # noqa: F811
    people.update({"age": 0}).run(conn)
    browser = page(f"time/{last_query(conn)}")
    browser.until(".undo-summary", "Undo 30 rows")
    type_time(browser, "#main .field:nth-child(2) [type=datetime-local]")
    assert "Undo 30 rows" in browser.text(".undo-summary")
    browser.js("document.activeElement.blur()")
    wait_until(lambda: "Undo 30 rows" not in browser.text(".undo-summary"))


def test_search_finds_the_recovery_tasks(people, page):  # noqa: F811
    for word, title in (
        ("undo", "Query history"),
        ("history", "Query history"),
        ("restore", "Time"),
        ("backup", "Backups"),
        ("compare", "Time"),
    ):
        browser = page("users")
        browser.press(CONTROL, "k")
        browser.fill(".palette input", word)
        browser.until("#found-0", f"(?i){word}")
        capture(browser, f"search-{word}")
        browser.press("Enter")
        browser.until("#main h1", title)


def test_preview_fits_a_phone_and_the_focus_stays_after_the_undo(conn, page):
    r.table_create("orders").run(conn)
    r.table("orders").insert([{"status": "paid", "phone": "1"}] * 30).run(conn)
    r.table("orders").update({"status": "cancelled", "phone": r.literal()}).run(conn)
    browser = page(f"time/{last_query(conn)}")
    browser.until("#main", "Removed the field in 30 of 30 rows")
    capture(browser, "undo-generated-keys")
    browser.emulate(390, 844)
    assert [browser.js(LINES, f"{part} del") for part in (".undo-fields li:last-child", ".returned")] == [1, 1]
    browser.js("find('.undo-summary button').focus()")
    browser.press("Enter")
    browser.until("#main", "Done: 30 rows")
    assert "Done: 30 rows" in browser.js("return document.activeElement.closest('.card').innerText")


def test_focus_returns_to_the_button_that_opened_a_dialog(page):
    browser = page("users")
    browser.js("find('.top [aria-label^=User]').focus()")
    browser.press("Enter")
    browser.until("dialog[open]")
    browser.click("text=Close")
    wait_until(lambda: browser.js("return document.activeElement.ariaLabel") == "User admin")


def test_largest_loop_is_among_the_large_writes(conn, people, page):  # noqa: F811
    r.table_create("users").run(conn)
    r.table("users").insert([{"id": key} for key in range(120)]).run(conn)
    for step in range(8):
        people.update({f"step_{step}": True}).run(conn)
    for key in range(120):
        r.table("users").get(key).replace({"id": key, "locale": "en"}).run(conn, durability="soft")
    r.table("users").config().update({"schema": {"type": "object"}}).run(conn)
    wait_until(lambda: SYSTEM.table("activity").get(["-1h", "latest", 60])["large"]["changed"].contains(120).run(conn))
    browser = page("time")
    browser.until("ul.writes", "changed 120 rows of test.users")
    capture(browser, "large-writes")
    page("time/writes").until("ul.writes", "created the schema of test.users")
    capture(browser, "schema-in-history")
    page("overview").until(".headline", "only while this disk works")
    capture(browser, "headline")
