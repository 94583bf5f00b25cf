"""A server that accepts connections and never answers, and statements that have an age."""

import re
import shutil
import time
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.console import PAGES, address, capture, frozen, last_query, now, run, show
from integration.kit.vaults import SYSTEM, add_vault, done, job, shipped, vault
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

ALARM = ".top [role=alert]"
SILENT = "not responding"


def seconds_until_alarm(browser):
    began_s = time.monotonic()
    browser.until(ALARM, SILENT)
    return time.monotonic() - began_s


def test_frozen_member_is_not_shown_as_healthy(browser, tmp_path):
    with closing(Cluster(tmp_path, is_proxied=False, has_web=True)) as cluster:
        leader, (paused, stopped) = cluster.grow(3).leader(), cluster.followers()
        show(browser, leader.process, "cluster")
        browser.until("#main", "3 of 3 voters are responding")
        with frozen(leader.process):
            assert seconds_until_alarm(browser) < 10
            assert "voters are responding" not in browser.until("#main", "The state of the cluster is unknown")
            capture(browser, "frozen-leader")
        browser.until("#main", "3 of 3 voters are responding")

        paused.pause()
        browser.until("#main header", rf"{paused.name}: unreachable since \S+ \(.*(responding|handshake|time)")
        stopped.kill()
        browser.until("#main header", rf"{stopped.name}: unreachable since \S+ \(.*refused")
        capture(browser, "paused-and-stopped")
        assert re.search(rf"no connection to member \d \({paused.name}\)", leader.process.output)


@pytest.mark.parametrize("path", [*PAGES, "data/test/people?doc=1", "time/{query}", "time?from=", "time?at={now}"])
def test_page_notices_a_frozen_server_and_recovers(path, server, conn, people, page):
    people.update({"age": 0}).run(conn)
    browser = page(path.format(query=last_query(conn), now=now()))
    browser.until("#main h1")
    with frozen(server):
        assert seconds_until_alarm(browser) < 10
        if path == "explore":  # it states nothing until a query runs
            run(browser, "r.expr(7).mul(6)")
        elif path != "time/{query}":  # a finished preview is not read again
            assert "All good" not in browser.until("#main", SILENT)
        capture(browser, f"frozen-{re.sub(r'\W', '-', path)}")
    browser.until_gone(ALARM)
    wait_until(lambda: SILENT not in browser.text())
    if path == "explore":
        browser.until(".results", "42")


def test_pages_that_are_opened_during_the_silence_say_so(server, people, page):
    browser = page("users")
    browser.until("[aria-label=admin]")
    with frozen(server):
        browser.until(ALARM)
        for path in PAGES:
            browser.js("location.hash = arguments[0]", f"#/{path}")
            browser.until("#main", SILENT)
    browser.until("#main h1", "Logs")


def test_login_reports_a_frozen_server_and_keeps_its_fields(server, conn, page):
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    browser = page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    with frozen(server):
        began_s = time.monotonic()
        browser.click("text=Log in")
        browser.until("form .error", SILENT)
        assert time.monotonic() - began_s < 10
        capture(browser, "frozen-login")
    wait_until(lambda: browser.exists("[aria-label='User eve']") or browser.js("find('form .main')?.click()"))


def test_diff_of_a_branch_notices_a_frozen_server(server, conn, people, page):
    SYSTEM.table("branches").insert({"name": "staging"}).run(conn)
    try:
        browser = page("branches/staging")
        browser.until("#main", "No difference")
        with frozen(server):
            browser.click("text=Refresh")
            assert seconds_until_alarm(browser) < 10
            assert "No difference" not in browser.until("#main", SILENT)
            capture(browser, "frozen-diff")
        browser.until("#main", "No difference")
    finally:
        SYSTEM.table("branches").delete().run(conn)


def test_poll_that_gets_no_response_is_given_up(page):
    browser = page("cluster")
    browser.until(".headline", "Single server")
    browser.js(
        """const send = fetch;
        window.isLost = true;
        window.fetch = (url, init) =>
          isLost && init?.body instanceof Uint8Array && new TextDecoder().decode(init.body).includes('"members"')
            ? new Promise((_, fail) => init.signal.addEventListener('abort', fail))
            : send(url, init)"""
    )
    assert "unknown" in browser.until("#main", "has not answered within 8 seconds")
    browser.js("window.isLost = false")
    browser.until(".headline", "Single server")


def test_write_outlasts_a_pause_of_the_server(server, conn, people, page):
    browser = page("data/test/people")
    browser.click("text=Document")
    browser.fill(".dialog textarea", '{"who": "ann"}')
    with frozen(server):
        browser.click("text=Insert")
        browser.until(".dialog [role=status].bad:not(.syntax)", "Still trying")
        capture(browser, "frozen-write")
    browser.until_gone(".dialog")
    assert list(people["who"].run(conn)) == ["ann"]


def test_slow_queries_on_all_connections_are_no_silence(page):
    browser = page("explore")
    for _ in range(7):  # a browser has six connections to a server
        browser.click("[aria-label='New query']")
        run(browser, "r.range(1e12).sum()")
        browser.until(".elapsed")
    browser.until(".elapsed", r"for 1\d\.\d s")
    assert not browser.exists(ALARM)


def test_proxy_that_needs_credentials_is_no_silence(page):
    browser = page("users")
    browser.js(
        """const send = fetch;
        window.fetch = (url, init) =>
          init?.credentials === 'omit' ? Promise.reject(new TypeError()) : send(url, init)"""
    )
    browser.set_offline(is_offline=True)
    try:
        browser.until(ALARM)
    finally:
        browser.set_offline(is_offline=False)
    browser.until_gone(ALARM)


@pytest.fixture
def backed_up(start, tmp_path):
    server = start()
    with server.connect() as conn:
        r.table_create("items").run(conn)
        r.table("items").insert([{"id": n} for n in range(300)]).run(conn)
        add_vault(conn, (tmp_path / "vault").as_uri())
        shipped(conn)
        yield server, conn


def test_vault_is_listed_when_the_page_opens(backed_up, browser, tmp_path):
    server, conn = backed_up
    done(conn, full=True)
    show(browser, server, "overview")
    browser.until(".coverage", r"All databases, since .* Checked (just now|\d+ s ago)")
    capture(browser, "checked-overview")
    shutil.rmtree(tmp_path / "vault/images")
    assert len(vault(conn)["inventory"]["images"]) == 2
    browser.click("nav a[title=Backups]")
    browser.until(".cards", r"(?s)[01] base backups?\s+Contents checked\s+(just now|\d+ s ago)")
    assert "inventory" not in browser.text("#main")
    capture(browser, "checked-backups")


def test_backup_into_a_paused_vault_keeps_the_earliest_restore(backed_up, browser):
    server, conn = backed_up
    SYSTEM.table("vaults").update({"pause": True}).run(conn)
    wait_until(lambda: vault(conn)["state"] == "paused")
    first_ms = vault(conn)["inventory"]["ranges"][0]["first_ms"]
    r.table("items").insert({}).run(conn)
    done(conn, full=True)
    wait_until(lambda: len(vault(conn)["inventory"]["ranges"]) == 2)
    show(browser, server, "users")
    # The page shows minutes, so the second range is moved far enough to tell them apart.
    browser.js(
        """const parse = JSON.parse, first = arguments[0];
        JSON.parse = text => parse(text, (key, value) => (key === 'first_ms' && value > first ? value + 6e5 : value));
        location.hash = '#/backups'""",
        first_ms,
    )
    browser.until(".cards", "Contents checked")
    browser.until_gone("text=Checking the vaults …")
    browser.js_async("await new Promise(done => setTimeout(done, 1000))")
    assert time.strftime("%H:%M", time.gmtime(first_ms / 1000)) in browser.text(".cards .facts")


def test_damaged_backup_is_deleted_and_its_issues_end(backed_up, browser, tmp_path):
    server, conn = backed_up
    for block in (tmp_path / "vault").glob("images/*/*/0*"):
        block.write_bytes(b"x" * block.stat().st_size)
    assert job(conn, "backup_tasks", task="verify")[1]
    done(conn, full=True)
    [damaged] = [one["image"] for one in vault(conn)["inventory"]["images"] if one["damage"]]
    status = run_cli("status", "-c", f"127.0.0.1:{server.port}", expect=1).stdout
    assert f"rewinddb expire --vault main --image {damaged}" in " ".join(status.split())
    browser.open(f"{address(server)}/#/backups")
    assert "`" not in browser.until("#main td .bad", "Damaged")
    browser.js("find('#main td .bad').scrollIntoView()")
    capture(browser, "damaged-backup")
    browser.click("text=Delete …")
    browser.click(".dialog .danger")
    browser.until(".dialog [role=status]", "Done in")
    browser.click("text=Close")
    browser.click("text=Verify")
    browser.until(".dialog [role=status]", "Done in")
    wait_until(lambda: SYSTEM.table("current_issues").is_empty().run(conn))
