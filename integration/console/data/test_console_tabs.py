"""A stored query runs with the database, the time and the Atomic setting that it was written with."""

import json

import pytest
from rethinkdb import r

from integration.kit.browser import ALT
from integration.kit.console import capture, now, paste, run

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

DATABASE = "select[aria-label=Database]"
ADD_USER = "r.table('users').insert({})"


@pytest.fixture
def counts(conn):
    """A function that counts the users of `production` and `staging`."""
    for db in ("production", "staging"):
        r.db_create(db).run(conn)
        r.db(db).table_create("users").run(conn)
    return lambda: [r.db(db).table("users").count().run(conn) for db in ("production", "staging")]


def select(browser, database):
    browser.until(DATABASE, database)
    browser.fill(DATABASE, database)


def settings(browser):
    browser.until(DATABASE, "production")
    return browser.js(f"return [find('{DATABASE}').value, find('[name=atomic]').checked, Boolean(find('.viewing'))]")


def run_again(browser):
    browser.until(".hints")
    browser.js_async("while (!document.querySelector('.editor').shadowRoot) await new Promise(requestAnimationFrame)")
    browser.click(".explore .button.main")


def test_each_tab_keeps_its_settings_across_pages_and_reloads(counts, page):
    browser = page("explore")
    select(browser, "staging")
    browser.click("[name=atomic]")
    paste(browser, ADD_USER)
    browser.js("location.hash = '#/data'")
    browser.until(".tables")
    browser.js("location.hash = '#/explore'")
    assert settings(browser) == ["staging", True, False]
    browser.click("[aria-label='New query']")
    select(browser, "production")
    browser.click("[name=atomic]")
    paste(browser, "r.table('users').count()")
    browser.js("location.hash = `#/explore?at=${arguments[0]}`", now())
    browser.until(".viewing")

    browser = page("explore")
    browser.until(".viewing")
    assert settings(browser) == ["production", False, True]
    browser.click(".tabs .name")
    browser.until_gone(".viewing")
    assert settings(browser) == ["staging", True, False]
    run_again(browser)
    browser.until(".results")
    assert counts() == [0, 1]


def test_earlier_query_is_recalled_with_its_database(counts, page):
    browser = page("explore")
    select(browser, "staging")
    run(browser, ADD_USER)
    browser.until(".results")
    browser.click("[aria-label='New query']")
    select(browser, "production")
    browser.js("find('.editor').shadowRoot.querySelector('.cm-content').focus()")
    browser.press(ALT, "ArrowUp")
    assert settings(browser)[0] == "staging"
    select(browser, "production")
    browser.click("text=Earlier")
    browser.click(".history button")
    assert settings(browser)[0] == "staging"


def test_dropped_database_is_not_replaced_by_another(conn, counts, page):
    browser = page("explore")
    select(browser, "staging")
    paste(browser, ADD_USER)
    r.db_drop("staging").run(conn)
    browser = page("explore")
    browser.until("[aria-label='Missing database']", "staging, which no longer exists")
    run_again(browser)
    browser.until("[role=alert]", "staging does not exist")
    capture(browser, "missing-database")
    run(browser, "r.dbCreate('staging'); r.tableCreate('users')")
    browser.until_gone("[aria-label='Missing database']")
    assert counts() == [0, 0]


def test_query_stored_by_an_earlier_version_asks_for_its_database(counts, page):
    stored = {"tabs": [{"id": 1, "text": ADD_USER}], "chosen": 1, "past": [ADD_USER]}
    page("logs").js("localStorage.setItem('rewinddb.console.explore.admin', arguments[0])", json.dumps(stored))
    browser = page("explore")
    browser.until("[aria-label='Missing database']", "Select the database")
    run_again(browser)
    select(browser, "staging")
    run_again(browser)
    browser.until(".results")
    assert counts() == [0, 1]
