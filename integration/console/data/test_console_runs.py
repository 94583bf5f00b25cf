"""Each tab of Explore keeps its run, and no second click starts another."""

import json
import time

import pytest
from rethinkdb import r

from integration.kit.clusters import COMMAND
from integration.kit.console import capture, download, paste, run, show
from integration.kit.faults.patches import patched
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

STATUS = ".results [role=status]"
FASTER_INTERVALS = "{const every = setInterval; window.setInterval = (call, ms) => every(call, Math.min(ms, 1000))}"


@pytest.mark.parametrize("pause_ms", [30, 400])
def test_double_click_on_stop_runs_nothing(pause_ms, conn, people, page):
    browser = page("explore")
    browser.js("addEventListener('mousedown', event => window.clickCount = event.detail, true)")

    def stop_with_double_click():
        """A busy machine may make two single clicks of it."""
        people.get(0).update({"age": 0}).run(conn)
        run(browser, "r.table('people').get(0).update(row => ({age: row('age').add(10)})); r.range(1e11).sum()")
        browser.until(".elapsed", "query 2 of 2")
        browser.double_click_with_mouse(".explore [data-form] > button", pause_ms)
        return browser.js("return window.clickCount") == 2

    wait_until(stop_with_double_click)
    browser.until("#main", "Stopped after")
    assert not browser.exists(".elapsed")
    assert people.get(0)["age"].run(conn) == 10


def test_double_click_on_stop_keeps_the_changes_of_a_feed(conn, people, page):
    browser = page("explore")
    browser.js("addEventListener('mousedown', event => window.clickCount = event.detail, true)")

    def stop_with_double_click():
        run(browser, "r.table('people').changes()")
        browser.until(STATUS, "^0 changes, waiting")
        people.update({"age": r.row["age"] + 1}).run(conn)
        browser.until(STATUS, "^30 changes, waiting")
        browser.double_click_with_mouse(".explore [data-form] > button")
        return browser.js("return window.clickCount") == 2

    wait_until(stop_with_double_click)
    browser.until(".explore [data-form] > button[aria-disabled=false]", "Run")
    assert len(json.loads(download(browser, "text=Save JSON"))) == 30


def test_changefeed_goes_on_in_its_tab_and_is_saved_whole_from_earlier(conn, people, page):
    browser = page("explore")
    run(browser, "r.table('people').changes()")
    browser.until(STATUS, "0 changes, waiting")
    browser.click("[aria-label='New query']")
    browser.until_gone(".results")
    run(browser, "r.expr(6).mul(7)")
    browser.until(".results", "42")
    people.insert(r.range(100, 3100).map(lambda n: {"id": n})).run(conn)
    browser.click("nav a[title=Data]")
    browser.until(".tables", "people")
    people.insert(r.range(3100, 3200).map(lambda n: {"id": n})).run(conn)
    browser.click("nav a[title=Explore]")
    browser.until(".results", "42")
    browser.click(".tabs .name")
    browser.until(STATUS, "^3,100 changes, waiting")
    run(browser, "r.expr('next')")
    browser.until(".results", "next")
    browser.click("text=Earlier")
    browser.until(".history li:last-child", "3,100 changes$")
    capture(browser, "earlier")
    browser.click(".history li:last-child button")
    assert len(json.loads(download(browser, "text=Save JSON"))) == 3100


def test_closed_tab_can_be_brought_back(page):
    browser = page("explore")
    browser.click("[aria-label='New query']")
    paste(browser, "r.expr('keep me')")
    browser.click("[aria-label^='Close r.expr']")
    browser.click(".toast button")
    browser.until(".tabs [data-chosen]", "keep me")


def test_result_is_saved_after_the_idle_timeout_of_its_connection(start, browser):
    server = start(command=patched(COMMAND, "short_http_connections"))
    script = browser.devtools("Page.addScriptToEvaluateOnNewDocument", source=FASTER_INTERVALS)
    show(browser, server, "explore")
    browser.devtools("Page.removeScriptToEvaluateOnNewDocument", **script)
    run(browser, "r.range(5000)")
    browser.until(STATUS, "and more")
    time.sleep(6)
    assert json.loads(download(browser, "text=Save JSON")) == list(range(5000))


def test_array_limit_is_advised_as_explore_takes_it(page):
    browser = page("explore")
    run(browser, "r.range(100001).coerceTo('array').count()")
    assert "not available" not in browser.until("#main .error", "arrayLimit")
    run(browser, "r.range(100001).coerceTo('array').count().run({arrayLimit: 200000})")
    browser.until(".results", "100001")
