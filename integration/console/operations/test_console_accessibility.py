"""Accessibility of the console: axe checks and keyboard navigation."""

import pytest
from rethinkdb import r

from integration.kit.console import violations
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

PAGES = {
    "": "Reads and writes",
    "data/test/people": "P3",
    "data/test/people/indexes": "No secondary indexes",
    "data/test/people/settings": "Write hook",
    "explore": "shows ten documents",
    "queries": "Rows read",
    "time": "Choose a time",
    "branches": "This server has no branches",
    "backups": "There is no vault yet",
    "users": "Has all permissions",
    "cluster": "Single server",
    "logs": "Server ready",
    "login": "Log in",
}


@pytest.mark.needs("console packages")
@pytest.mark.parametrize("is_dark", [False, True])
def test_no_page_has_a_serious_accessibility_violation(conn, people, page, is_dark):
    found = {}
    for path, text in PAGES.items():
        browser = page(path)
        browser.emulate(is_dark=is_dark)
        browser.until("body", text)
        found[path] = violations(browser, {"runOnly": ["color-contrast"]} if is_dark else {})
    assert [one for of_page in found.values() for one in of_page] == []


def test_document_is_opened_by_keyboard(conn, people, page):
    r.table_create("puppets").run(conn)
    browser = page()
    browser.until("#main", "Now")
    browser.press("\ue009", "k")
    browser.until(".palette [role=option]:nth-child(10)")
    browser.devtools("Input.insertText", text="people")
    browser.until(".palette [role=option]", "test.people")
    browser.press("Enter")
    browser.until(".grid .line")
    browser.js("find('.grid').focus()")
    for key in ("ArrowDown", "ArrowDown", "ArrowDown", "Enter"):
        browser.press(key)
    browser.until(".drawer .tree", "P2")
    browser.press("Escape")
    browser.until_gone(".drawer")
    assert browser.js("return document.activeElement.className") == "grid"
    page("explore")
    browser.until(".editor")
    wait_until(lambda: browser.js("return document.activeElement.className") == "editor")
    browser.press("Escape")
    browser.press("Tab")
    assert browser.js("return document.activeElement.innerText").startswith("Run")
    page("data")
    browser.until("[aria-label='Actions for test']")
    browser.js("find(arguments[0]).focus()", "[aria-label='Actions for test']")
    browser.press("Enter")
    browser.until("text=Rename")
    browser.press("Escape")
    assert browser.js("return find('.menu').open") is False
