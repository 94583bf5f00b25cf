"""Fixtures and helpers for the console's browser tests."""

import os
import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from rethinkdb import r

from integration.kit.browser import Browser
from integration.kit.waiting import WaitTimeout, wait_until

AXE = Path(__file__).parents[2] / "console/node_modules/axe-core/axe.min.js"
VIOLATIONS = """
const found = await axe.run(document, {resultTypes: ['violations'], ...arguments[0]});
return found.violations.filter(one => ['serious', 'critical'].includes(one.impact))
  .map(one => `${one.id}: ${one.nodes.map(node => node.target.join(' ')).slice(0, 3)}`);
"""
OVERFLOWS = """
const name = one => `${one.tagName}.${one.className}`, right = one => one.getBoundingClientRect().right;
const outside = box => [...box.querySelectorAll('*')].filter(one => right(one) > right(box)).slice(0, 8).map(name);
return [...document.querySelectorAll('html, #main, .content, dialog')].filter(one => one.scrollWidth > one.clientWidth)
  .map(one => `${name(one)}, ${one.scrollWidth} of ${one.clientWidth} pixels, with [${outside(one)}]`);
"""


@pytest.fixture(scope="module")
def browser():
    chrome = Browser()
    yield chrome
    chrome.close()


def address(server):
    port = re.search(r"administrative HTTP connections on port (\d+)", server.output)[1]
    return f"http://127.0.0.1:{port}"


@pytest.fixture
def page(server, browser):
    """A function that opens a console page. Cookies and local storage start empty."""
    base = address(server)

    def page(path=""):
        browser.open("about:blank")
        browser.open(f"{base}/#/{path}")
        browser.until("nav, form")
        return browser

    browser.emulate()
    browser.open(base)
    browser.devtools("Network.clearBrowserCookies")
    browser.js("localStorage.clear()")
    browser.errors()
    return page


def now():
    """Returns the current timestamp, and waits so that later writes get a later one."""
    timestamp = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    time.sleep(0.005)
    return timestamp


def paste(browser, text, editor="#main .editor"):
    """Replaces the text of an editor."""
    wait_until(
        lambda: browser.js("return Boolean(find(arguments[0])?.shadowRoot?.querySelector('.cm-content'))", editor)
    )
    browser.js("find(arguments[0]).shadowRoot.querySelector('.cm-content').focus()", editor)
    browser.press("\ue009", "a")
    browser.js(
        """const data = new DataTransfer(); data.setData('text/plain', arguments[1]);
        const event = new ClipboardEvent('paste', {clipboardData: data, bubbles: true, cancelable: true});
        find(arguments[0]).shadowRoot.querySelector('.cm-content').dispatchEvent(event)""",
        editor,
        text,
    )


def run(browser, text):
    """Runs a query in the editor."""
    paste(browser, text)
    browser.press("\ue009", "Enter")


def violations(browser, options=None):
    """Returns the serious and critical accessibility violations that axe finds on the current page."""
    browser.send("/execute/sync", script=AXE.read_text(encoding="utf-8"), args=[])
    return browser.js_async(VIOLATIONS, options or {})


@pytest.fixture
def people(conn):
    r.table_create("people").run(conn)
    r.table("people").insert([{"id": n, "age": 20 + n, "name": f"P{n}"} for n in range(30)]).run(conn)
    return r.table("people")


def capture(browser, name):
    """Checks that the page fits a wide and a narrow window. Saves screenshots in $CONSOLE_SCREENSHOTS, if it is set."""
    for width in (400, 1400):
        browser.emulate(width, 900)
        browser.js_async("await new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        with suppress(WaitTimeout):  # a label of the time bar changes sides only when it is rendered for the new width
            wait_until(lambda: not browser.js(OVERFLOWS), deadline_s=5)
        if directory := os.environ.get("CONSOLE_SCREENSHOTS"):
            browser.screenshot(Path(directory) / f"{name}-{width}.png")
        assert not (found := browser.js(OVERFLOWS)), f"{found} overflow a window of {width} pixels"
