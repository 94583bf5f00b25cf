"""Erasure in the console."""

import pytest
from rethinkdb import r

from integration.kit.console import capture
from integration.kit.vaults import SYSTEM

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

ERASE = ".dialog footer .danger"


@pytest.fixture
def server(start):
    """A purge deletes the history, which the shared server must keep."""
    return start()


def versions(conn, key):
    return SYSTEM.table("history").get(["test", "people", key])["versions"].count().run(conn)


def is_disabled(browser):
    return browser.js("return find(arguments[0]).disabled", ERASE)


def test_rows_are_erased_after_a_preview_and_a_confirmation(conn, people, page):
    people.get(2).delete().run(conn)
    browser = page("data/test/people/settings")
    browser.click("text=Erase rows …")
    browser.fill("[name=keys]", '1\n2\n\n"3"')
    browser.until(".preview", r'1 current row\s+1\s+1 version\s+2\s+1 version, no current row\s+"3"\s+no versions')
    browser.click(".preview summary")
    capture(browser, "erase-preview")
    assert is_disabled(browser)
    assert (versions(conn, 1), versions(conn, 2)) == (1, 2)
    browser.fill("[name=confirm]", "test.people")
    browser.until(f"{ERASE}:enabled")
    browser.click(ERASE)
    browser.until(".dialog [role=status]", "Erased 2 of 3 keys")
    assert [versions(conn, key) for key in (1, 2, 3)] == [0, 0, 1]

    browser = page("data/test/people?doc=4")
    browser.click("text=Erase …")
    browser.until(".preview", "1 current row")
    browser.fill("[name=confirm]", "test.people")
    browser.until(f"{ERASE}:enabled")
    browser.click("[name=purge]")
    browser.until(".preview", "deletes the history of all tables")
    assert is_disabled(browser)  # a purge needs its own confirmation
    capture(browser, "erase-purge")
    browser.fill("[name=confirm]", "test.people")
    browser.until(f"{ERASE}:enabled")
    browser.click(ERASE)
    browser.until(".dialog", "The bytes are removed")
    assert not browser.exists(".drawer")
    assert r.expr([people.get(4), people.count()]).run(conn) == [None, 27]
    assert browser.errors() == []
