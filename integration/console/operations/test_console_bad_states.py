"""Every page of the console in the states in which it is needed most."""

import re

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.console import PAGES, TABLE_TABS, address, capture, log_in, run
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.vaults import SYSTEM, add_vault, done, job, shipped, vault
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

LOADING = r"(?m)^(Loading|Reading)\b.*…$"
COUNT_REQUESTS = """
const original = fetch;
window.pending = 0;
window.fetch = async (url, init) => {
  const query = init?.body instanceof Uint8Array ? new TextDecoder().decode(init.body) : '';
  const waitsForFeed = /\\[2\\]$|\\[1,\\[152,/.test(query);
  window.pending += !waitsForFeed;
  try { return await original(url, init) } finally { window.pending -= !waitsForFeed }
};
"""
IS_QUIET = """
for (let checks = 0; checks < 5; checks++) {
  if (window.pending || document.querySelector('#main > [aria-busy=true]')) return false;
  await new Promise(done => setTimeout(done, 20));
}
return true;
"""


def open_console(browser, server):
    browser.emulate()
    browser.open("about:blank")
    browser.errors()
    browser.open(f"{address(server)}/#/")
    browser.until("nav, form")


def visit_all_pages(browser, state):
    """Checks that each page finishes loading, fits the window and does not crash. Returns their texts."""
    texts = {}
    browser.js(COUNT_REQUESTS)
    for page in PAGES:
        browser.js("location.hash = arguments[0]", f"#/{page}")
        browser.until("#main", r"\w")
        wait_until(lambda: browser.js_async(IS_QUIET) is True and not re.search(LOADING, browser.text("#main")))
        texts[page] = browser.text("#main")
        capture(browser, f"{state}-{page.replace('/', '-')}")
        assert not browser.exists(".crashed"), texts[page]
        assert not re.search(r"\b(undefined|NaN|Infinity|Invalid Date)\b|\[object", texts[page]), texts[page]
    assert [line for line in browser.errors() if "Failed to load resource" not in line] == []
    return texts


def back_up_people(conn, directory):
    r.table_create("people").run(conn)
    r.table("people").insert([{"id": n, "name": f"P{n}"} for n in range(30)]).run(conn)
    add_vault(conn, directory.as_uri())
    done(conn)
    shipped(conn)


def has_issue(conn, kind):
    return SYSTEM.table("current_issues")["type"].contains(kind).run(conn)


def test_missing_vault(start, tmp_path, browser):
    server = start()
    with server.connect() as conn:
        back_up_people(conn, tmp_path / "vault")
        (tmp_path / "vault").rename(tmp_path / "unmounted")
        r.table("people").insert({}).run(conn)
        wait_until(lambda: has_issue(conn, "backup_vault_unavailable") and not vault(conn)["inventory"]["images"])
    open_console(browser, server)
    texts = visit_all_pages(browser, "missing-vault")
    assert "The server cannot use the vault main" in texts["overview"]
    assert re.search(r"main\s+unavailable[\s\S]*Earliest restore\s+unknown", texts["backups"])


def test_damaged_vault(start, tmp_path, browser):
    server = start()
    with server.connect() as conn:
        back_up_people(conn, tmp_path / "vault")
        for file in (tmp_path / "vault/images").rglob("*"):
            if file.is_file():
                file.write_bytes(b"damaged")
        assert job(conn, "backup_tasks", task="verify")[1]
        job(conn, "backup_tasks", task="look")
        wait_until(lambda: vault(conn)["inventory"]["damaged"])
    open_console(browser, server)
    texts = visit_all_pages(browser, "damaged-vault")
    assert "There is no usable backup" in texts["overview"]
    assert "Verify again" in texts["overview"]
    assert "Damaged: " in texts["backups"]


def test_no_leader(tmp_path, browser):
    cluster = Cluster(tmp_path, is_proxied=False, has_web=True)
    try:
        first, second = cluster.grow(2).members
        with first.connect() as conn:
            back_up_people(conn, tmp_path / "vault")
            open_console(browser, first.process)
            browser.until("#main", "You can restore any point in time")
            second.kill()
            wait_until(lambda: has_issue(conn, "cluster_unavailable"))
        browser.until("#main", "The cluster has no leader")
        texts = visit_all_pages(browser, "no-leader")
    finally:
        cluster.close()
    assert re.search(r"may be out of date[\s\S]*P1", texts[TABLE_TABS[0]])
    assert not re.search("All good|of changes would be lost", texts["overview"])
    assert "No quorum" in texts["cluster"]


@pytest.fixture
def small_disk(tmp_path):
    disk = SmallDisk(tmp_path / "disk", 200)
    yield disk
    disk.close()


@pytest.mark.needs("mounts")
def test_full_disk(small_disk, start, tmp_path, browser):
    server = start(data_dir=small_disk.folder / "data", command=small_disk.server)
    with server.connect() as conn:
        back_up_people(conn, tmp_path / "vault")
        small_disk.fill()

        def is_write_refused():
            try:
                return r.table("people").insert({"text": "x" * 1_000_000}).run(conn)["errors"]
            except r.ReqlAvailabilityError:
                return True

        wait_until(lambda: is_write_refused() and has_issue(conn, "disk_full"))
    open_console(browser, server)
    texts = visit_all_pages(browser, "full-disk")
    assert "View the disks" in texts["overview"]
    assert "P1" in texts[TABLE_TABS[0]]
    browser.js("location.hash = '#/explore'")
    run(browser, "r.table('people').insert({})")
    browser.until("#main", "disk of this server is full")


@pytest.mark.parametrize("readable", [None, "test", "rethinkdb"])
def test_few_permissions(readable, server, conn, people, page):
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    if readable:
        r.db(readable).grant("eve", {"read": True}).run(conn)
    browser = log_in(page("login"), "eve", "right")
    texts = visit_all_pages(browser, f"reads-{readable}")
    assert ("Welcome, eve" in texts["overview"]) == (readable != "rethinkdb")
    assert ("P1" in texts[TABLE_TABS[0]]) == (readable == "test")


def test_card_that_cannot_be_shown_leaves_the_page_working_and_recovers(conn, people, page):
    browser = page("explore")
    browser.js(
        """const parse = JSON.parse;
        window.isBroken = true;
        JSON.parse = text => parse(text, (key, value) => (window.isBroken && key === 'process' ? undefined : value));
        location.hash = '#/overview'"""
    )
    browser.until(".card .crashed", "This card could not be shown")
    browser.until("#main", r"Busiest tables[\s\S]*test\.people")
    capture(browser, "broken-card")
    browser.js("window.isBroken = false; document.dispatchEvent(new Event('visibilitychange'))")
    browser.until("#main", "Connections")
    assert not browser.exists(".crashed")
    assert all("time_started" in line for line in browser.take_uncaught())
