"""Fixtures and helpers for the console's browser tests."""

import os
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from rethinkdb import r

from integration.kit.browser import Browser
from integration.kit.waiting import WaitTimeout, wait_until

AXE = Path(__file__).parents[2] / "console/node_modules/axe-core/axe.min.js"
TABLE_TABS = [f"data/test/people/{tab}" for tab in ("documents", "indexes", "changes", "settings")]
PAGES = ["overview", "data", *TABLE_TABS, "explore", "time", "time/writes", "branches", "backups", "cluster", "users"]
PAGES += ["queries", "logs"]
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


def show(browser, server, path):
    """Opens a page of any server."""
    browser.emulate()
    browser.open("about:blank")
    browser.open(f"{address(server)}/#/{path}")


def log_in(browser, user, password):
    browser.fill("[name=user]", user)
    browser.fill("[name=password]", password)
    browser.click("form .main")
    browser.until(f"[aria-label='User {user}']")
    return browser


def type_keys(browser, field, keys):
    """Types into a field from its beginning. Unlike `fill`, it can leave a time or a number unfinished."""
    browser.until(field)
    browser.js("document.activeElement.blur(); find(arguments[0]).focus()", field)
    for key in keys:
        browser.press(key)


def edit_cell(browser, row, name, text):
    """Enters a text into a cell of the grid, by the keyboard."""
    browser.until(f"#row-{row}")
    names = browser.js("return [...document.querySelectorAll('.grid .head b')].map(one => one.innerText)")
    type_keys(browser, ".grid", ["Home", *["ArrowDown"] * row, *["\ue012"] * len(names)])
    type_keys(browser, ".grid", [*["\ue014"] * (names.index(name) + 1), "\ue032"])  # to the right, and F2
    browser.fill(".grid input", text)
    browser.press("Enter")


def download(browser, button):
    """Clicks a button, and returns the text of the file that it saves."""
    browser.js(
        "window.saved = null; URL.createObjectURL = blob => (window.saved = blob, '');"
        "HTMLAnchorElement.prototype.click = () => {}"
    )
    browser.click(button)
    browser.until(".toast", "saved")
    return browser.js_async(
        """while (!window.saved) await new Promise(done => setTimeout(done, 20));
        delete HTMLAnchorElement.prototype.click;
        return new TextDecoder('utf-8', {ignoreBOM: true}).decode(await window.saved.arrayBuffer())"""
    )


def last_query(conn, each=True):
    """The ID of the newest query or, unless `each`, of the newest line of the query history."""
    return r.db("rethinkdb").table("writes").get(["-1h", "latest", {"each": each}])["writes"][0]["query"].run(conn)


@contextmanager
def frozen(server):
    """Stops a server's process. Its ports still accept connections."""
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


@contextmanager
def counting_visits(server, table):
    """Keeps incrementing `visits` in the row 0, and yields the growing list of results."""
    results, has_ended = [], threading.Event()

    def write():
        with server.connect() as conn:
            while not has_ended.wait(0.02):
                results.append(table.get(0).update({"visits": r.row["visits"] + 1}).run(conn))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield results
        finally:
            has_ended.set()
            writer.result()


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
