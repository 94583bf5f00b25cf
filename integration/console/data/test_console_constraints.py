"""Unique indexes, row expiry and atomic queries in the console."""

import pytest
from rethinkdb import r

from integration.kit.console import capture, paste
from integration.kit.constraints import FUTURE, PAST, newest_query
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SUBMIT = ".dialog footer .main"


def config(conn, people):
    return people.config().pluck("unique_indexes", "expiry").run(conn)


def test_index_is_made_unique_once_its_duplicates_are_gone(conn, people, page):
    people.get(1).update({"age": 20}).run(conn)
    people.index_create("age").run(conn)
    browser = page("data/test/people/indexes")
    browser.click("button[name=unique]")
    browser.click(SUBMIT)
    browser.until(".dialog", "20 in the rows 0 and 1")
    people.get(1).delete().run(conn)
    browser.click(SUBMIT)
    browser.until("#main tbody", r"age\s+unique")
    browser.until_gone(".dialog")

    browser.click("text=Index")
    browser.fill(".dialog input", "name")
    browser.click(".dialog input[name=unique]")
    browser.click(SUBMIT)
    browser.until("#main tbody", r"name\s+unique")
    browser.until_gone(".dialog")
    capture(browser, "unique-indexes")
    assert config(conn, people) == {"unique_indexes": ["age", "name"]}

    browser.click("button[name=unique]")
    browser.click(SUBMIT)
    wait_until(lambda: config(conn, people) == {"unique_indexes": ["name"]})


def test_expiry_is_previewed_started_paused_and_removed(conn, people, page):
    people.update({"at": r.branch(r.row["id"] < 3, PAST, FUTURE)}).run(conn)
    r.expr([people.index_create("at"), people.index_wait()]).run(conn)
    browser = page("data/test/people/settings")
    browser.click(".expiry button[name=start]")
    browser.fill(".dialog select", "at")
    browser.until(".dialog", "3 rows will be deleted at once")
    browser.click(SUBMIT)
    wait_until(lambda: people.count().run(conn) == 27)
    browser.click(".expiry button[name=pause]")
    browser.until(".expiry", "paused")
    capture(browser, "row-expiry")
    assert config(conn, people) == {"expiry": {"index": "at", "paused": True}}
    browser.click(".expiry button[name=remove]")
    browser.click(".dialog .danger")
    browser.until(".expiry", "Set up")
    assert config(conn, people) == {}


def test_explorer_runs_a_query_atomically(conn, people, page):
    browser = page("explore")
    browser.click("input[name=atomic]")
    paste(browser, "r.table('people').insert([{id: 100}, {id: 1}])")
    browser.press("\ue009", "Enter")
    browser.until("#main", "Duplicate primary key")
    assert people.count().run(conn) == 30
    browser.click("input[name=atomic]")
    paste(browser, "r.table('people').insert([{id: 100}, {id: 1}])")
    browser.press("\ue009", "Enter")
    wait_until(lambda: people.count().run(conn) == 31)


def test_undo_shows_a_taken_key_and_applies_atomically(conn, people, page):
    people.index_create("name", unique=True).run(conn)
    people.between(0, 3).delete().run(conn)
    query = newest_query(conn)
    people.insert({"id": 99, "name": "P1"}).run(conn)
    browser = page(f"time/{query}")
    browser.until(".conflicts", r"1\s+would have the same key as\s+99")
    browser.fill("select[name=atomic]", "true")
    undos = SYSTEM.table("undos").filter({"queries": [query], "atomic": True, "state": "successful"})
    browser.until(".undo-summary", "Undo 2 rows")
    capture(browser, "undo-unique")
    wait_until(
        lambda: browser.js("const button = find('.undo-summary button'); button?.click(); return Boolean(button)")
    )
    wait_until(lambda: undos.filter({"dry_run": False})["inserted"].coerce_to("array").run(conn) == [2])


def test_paused_expiry_is_resumed_from_its_issue(conn, people, page):
    people.update({"at": r.branch(r.row["id"] < 3, PAST, FUTURE)}).run(conn)
    r.expr([people.index_create("at"), people.index_wait()]).run(conn)
    people.config().update({"expiry": {"index": "at", "paused": True}}).run(conn)
    browser = page()
    assert "`" not in browser.until("#main [role=alert]", "expiry is paused")
    capture(browser, "expiry-issue")
    browser.click("text=Resume")
    browser.until(".dialog", "3 rows will be deleted at once")
    browser.click(SUBMIT)
    wait_until(lambda: people.count().run(conn) == 27)


def test_index_actions_stay_on_a_narrow_screen(conn, people, page):
    people.index_create("name_in_lower_case", lambda row: [row["name"].downcase(), row["age"]], unique=True).run(conn)
    browser = page("data/test/people/indexes")
    browser.until("#main tbody", "ready")
    capture(browser, "function-index")
    browser.emulate(400, 900)
    assert browser.js("return find('text=Drop').getBoundingClientRect().right") <= 400


def test_schema_is_set_and_removed_and_blocks_an_undo(conn, people, page):
    people.update({"age": 1}).run(conn)
    query = newest_query(conn)
    browser = page("data/test/people/settings")
    browser.click("text=Add a schema")
    browser.fill(".dialog textarea", '{"required": ["email"]}')
    browser.click(SUBMIT)
    browser.until(".dialog .violations", "email")
    capture(browser, "schema-refused")
    browser.fill(".dialog textarea", '{"properties": {"age": {"maximum": 47}}}')
    browser.click(SUBMIT)
    browser.until("[aria-label=Schema] > pre", '"maximum": 47')
    capture(browser, "schema")
    browser = page(f"time/{query}")
    assert "Overwrite" not in browser.until("#main", r"\(schema\)")
    capture(browser, "undo-schema")
    browser = page("data/test/people/settings")
    browser.click("[aria-label=Schema] .danger")
    browser.click(".dialog footer button:last-child")
    wait_until(lambda: "schema" not in people.config().run(conn))
