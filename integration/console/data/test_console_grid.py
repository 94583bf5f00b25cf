"""The grid shows groups as rows and nested fields as columns, and leaves room beside long keys."""

import pytest
from rethinkdb import r

from integration.kit.console import capture, people, run  # noqa: F401

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

HEADERS = "return [...document.querySelectorAll('[role=columnheader] b')].map(one => one.innerText)"
LINES = "return [...document.querySelectorAll('.grid .line')].map(one => [...one.children].map(cell => cell.innerText))"


def test_groups_are_rows_and_the_sides_of_a_join_are_columns(conn, people, page):  # noqa: F811
    browser = page("explore")
    run(browser, "r.table('people').group(r.row('id').mod(3)).count()")
    browser.until(".results [role=status]", "^3 groups")
    assert browser.js(LINES) == [["0", "10"], ["1", "10"], ["2", "10"]]
    capture(browser, "groups")
    run(browser, "r.expr([{owner: 1, item: 'lamp'}]).eqJoin('owner', r.table('people'))")
    browser.until(".results [role=status]", "^1 row")
    assert browser.js(HEADERS) == ["left.item", "left.owner", "right.id", "right.age", "right.name"]
    assert browser.js(LINES) == [["lamp", "1", "1", "21", "P1"]]
    capture(browser, "join")
    browser.click("[aria-label='Collapse left']")
    browser.until("[aria-label='Expand left']")
    assert browser.js(HEADERS)[:2] == ["left", "right.id"]


def test_nested_fields_expand_and_uuids_are_shortened(conn, page):
    r.table_create("orders").run(conn)
    order = {"customer": r.uuid(), "note": "Leave the parcel at the back door", "placed": r.now(), "status": "paid"}
    addresses = [{"city": "Oslo", "zip": "0150"}, {"city": "Rome"}, "unknown", None]
    r.table("orders").insert([{**order, "id": r.uuid(str(at)), "to": to} for at, to in enumerate(addresses)]).run(conn)
    browser = page("data/test/orders")
    browser.click("[aria-label='Expand to']")
    browser.until("[aria-label='Collapse to']")
    assert browser.js(HEADERS)[-3:] == ["to", "to.city", "to.zip"]  # `to` stays for the value that is not an object
    assert sorted(line[-2] for line in browser.js(LINES)) == ["", "", "Oslo", "Rome"]
    capture(browser, "nested-columns")
    width, title = browser.js("return [find('#cell-0-0').clientWidth, find('#cell-0-0').title]")
    assert (width < 150, len(title)) == (True, 36)
