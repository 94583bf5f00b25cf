"""The console never shows stale data, or the result of a superseded request."""

import time
from contextlib import suppress

import pytest
from rethinkdb import r

from integration.kit.console import capture, now
from integration.kit.vaults import add_vault, done, shipped
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SYSTEM = r.db("rethinkdb")
# Records the text of the given elements after each DOM mutation.
WATCH = """
window.seen = [];
const selectors = arguments;
const record = () => seen.push([...selectors].map(selector => {
  const part = document.querySelector(selector);
  if (part?.matches('select')) return part.value;
  return part?.matches(':disabled') ? 'disabled' : part?.innerText ?? null;
}));
const all = {subtree: true, childList: true, characterData: true, attributes: true};
new MutationObserver(record).observe(document.body, all);
"""


@pytest.fixture
def vault(conn, tmp_path):
    """Adds a vault with a base backup."""
    add_vault(conn, tmp_path.as_uri())
    done(conn)
    shipped(conn)
    yield
    SYSTEM.table("vaults").delete().run(conn)


def test_restore_preview_matches_the_selection(conn, people, vault, page):
    r.table_create("pets").run(conn)
    r.table("pets").insert([{"id": n} for n in range(5)]).run(conn)
    timestamp = now()
    people.filter(r.row["id"] < 10).delete().run(conn)
    r.table("pets").get(0).delete().run(conn)
    browser = page(f"time?at={timestamp}")
    browser.click("#main a.main + button")
    browser.until(".dialog option:nth-child(4)")
    browser.click("text=In place")
    browser.fill(".dialog select", "test.people")
    browser.until(".dialog [aria-live]", "to insert: 10")
    browser.js(WATCH, ".dialog select", ".dialog [aria-live]", ".dialog footer .danger")
    planned = SYSTEM.table("restores").filter({"dry_run": True, "tables": ["test.pets"]})
    browser.fill(".dialog select", "test.pets")
    wait_until(lambda: planned.count().run(conn) == 1)
    browser.fill(".dialog select", "test.people")  # while the other one is counted
    browser.until(".dialog [aria-live]", "to insert: 10")
    browser.fill(".dialog select", "test.pets")
    browser.until(".dialog [aria-live]", "to insert: 1,")
    seen = browser.js("return seen")
    back = {"test.people": "to insert: 10,", "test.pets": "to insert: 1,"}
    assert [one for one in seen if "to insert" in one[1] and back[one[0]] not in one[1]] == []
    assert [one for one in seen if one[2] != "disabled" and "to insert" not in one[1]] == []
    dry_runs = SYSTEM.table("restores").coerce_to("array")
    with suppress(AssertionError):
        wait_until(lambda: dry_runs.run(conn) == [], deadline_s=60)
    assert dry_runs.run(conn) == []
    browser.click("text=Replace")
    browser.until(".dialog a[href^='#/data']", "test.pets")
    assert (people.count().run(conn), r.table("pets").count().run(conn)) == (20, 5)


def test_dropped_table_is_offered_at_once_even_if_its_name_is_taken(conn, people, vault, page):
    r.table_create("gone").run(conn)
    browser = page("overview")
    browser.until(".strip")
    for query in (r.table_drop("people"), r.table_drop("gone"), r.table_create("people")):
        query.run(conn)
    began_s = time.monotonic()
    browser.until("#main", r"table dropped\s+test.gone")
    assert time.monotonic() - began_s < 5
    browser.click("nav a[title=Time]")
    browser.until("#main", r"Dropped tables\s+test.gone.*\n?.*\s+Undrop\n[\s\S]*test.people")
    capture(browser, "dropped-on-time")
    browser.click("nav a[title=Data]")
    browser.until(".tables .gone", "test.gone")
    capture(browser, "dropped-on-data")
    browser.click(".tables .gone:nth-child(2) button")
    browser.until(".dialog [aria-live]", "to insert: 30")
    capture(browser, "undrop-taken")
    browser.click(".dialog footer .main")
    browser.click(".dialog a[href^='#/data']")
    browser.until(".grid", "P3")
    assert (r.table("people_restored").count().run(conn), people.count().run(conn)) == (30, 0)


def test_open_document_is_updated_live(conn, people, page):
    browser = page("data/test/people")
    browser.click(".grid .line")
    browser.until(".drawer .tree", "P0")
    people.get(0).update({"name": "Changed meanwhile"}).run(conn)
    browser.until(".drawer .tree", "Changed meanwhile")
    people.get(0).delete().run(conn)
    browser.until(".drawer", "This document is deleted")


def test_a_saved_value_is_shown_in_its_own_row(conn, people, page):
    browser = page("data/test/people")
    browser.until(".grid .line")
    browser.js("find('.grid').focus()")
    for key in ("ArrowDown", "\ue014", "\ue014", "\ue032"):  # to the field `age` of the first document, and F2
        browser.press(key)
    browser.fill(".grid input", "77")
    browser.press("Enter")
    browser.until("text=Saved age.")
    browser.click("[aria-label='Ascending']")
    browser.until("#row-0", "P29")
    browser.click(".toast button")  # Undo
    wait_until(lambda: people.get(0)["age"].run(conn) == 20)
    browser.until("#row-29", "20")
    assert "P29" in browser.text("#row-0")
