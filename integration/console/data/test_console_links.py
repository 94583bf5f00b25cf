"""Shareable URLs, the query history of the explorer, and actions that depend on permissions."""

import pytest
from rethinkdb import r

from integration.kit.console import now, paste

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


def from_explore(browser, page, people, conn):
    page("explore")
    paste(browser, "r.table('people').orderBy('id').skip(7)")
    browser.press("\ue009", "Enter")
    browser.click(".results .grid .line")


def from_changes(browser, page, people, conn):
    page("data/test/people/changes")
    browser.until("text=Waiting for changes")
    people.get(7).update({"age": 1}).run(conn)
    browser.click(".content .list .id")


def from_comparison(browser, page, people, conn):
    timestamp = now()
    people.get(7).update({"age": 1}).run(conn)
    page(f"time?from={timestamp}")
    browser.click(".card table .link")
    browser.click(".card table .list .link")


@pytest.mark.parametrize("opened", [from_explore, from_changes, from_comparison])
def test_open_document_is_part_of_the_url(browser, page, people, conn, opened):
    opened(browser, page, people, conn)
    browser.until(".drawer .tree", "P7")
    address = browser.js("return location.href")
    browser.js("history.back()")
    browser.until_gone(".drawer")
    browser.open("about:blank")
    browser.open(address)  # a fresh page load
    browser.until(".drawer .tree", "P7")
    browser.press("Escape")
    browser.until_gone(".drawer")
    assert browser.errors() == []


@pytest.mark.parametrize("is_offered", [True, False])
def test_create_database_follows_the_config_permission(browser, page, people, conn, is_offered):
    r.db("rethinkdb").table("users").insert({"id": "eve", "password": "right"}).run(conn)
    r.grant("eve", {"read": True, "config": is_offered}).run(conn)
    page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    browser.press("Enter")
    browser.until("nav")
    browser.js("location.hash = '#/data'")
    browser.until(".tables", "people")
    before = r.db_list().run(conn)
    if is_offered:
        browser.click("text=Database")
        browser.fill(".dialog input", "mine")
        browser.press("Enter")
        browser.until(".tables", "mine")
        assert r.db_list().run(conn) == sorted([*before, "mine"])
    else:
        browser.until(".content", "Choose a table")
        assert not browser.exists("text=Database")
        assert r.db_list().run(conn) == before


def test_earlier_result_is_shown_without_running_its_query(browser, page, people, conn):
    page("explore")
    for text, shown in (("r.table('people')", "^30 rows"), ("r.table('people').count()", "^one value")):
        paste(browser, text)
        browser.press("\ue009", "Enter")
        browser.until(".results [role=status]", shown)
    people.delete().run(conn)
    browser.click("text=Earlier")
    browser.until("[aria-label='Earlier queries']", r"count\(\)")
    browser.click("[aria-label='Earlier queries'] li:last-child button")
    browser.until(".results [role=status]", "^30 rows")
    browser.until(".results .grid", "P3")
    browser.until_gone("[aria-label='Earlier queries']")
    assert browser.js("return find('.editor').shadowRoot.querySelector('.cm-content').innerText") == "r.table('people')"


def test_settings_explain_that_shards_have_no_effect(page, people):
    page("data/test/people/settings").until(".content", "Shard and replica settings .* have no effect")
