"""Branches in the console."""

import re
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.branches import enter, make
from integration.kit.clusters import Cluster, branch_port_flags
from integration.kit.console import address, capture, now, paste, run
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

BRANCHES = r.db("rethinkdb").table("branches")


def test_branch_is_created_reset_and_deleted(conn, people, page):
    browser = page("branches")
    browser.until("#main", "This server has no branches")
    browser.click("text=New branch")
    browser.fill(".dialog input", "incident")
    browser.click("text=Create")
    [port] = re.findall(r"port=(\d+)\)", browser.until(".dialog pre", "port="))
    with enter({"port": int(port)}) as branch:
        assert people.delete().run(branch)["deleted"] == people.count().run(conn) == 30
        browser.click("text=Close")
        browser.until("[aria-label=incident]", r"created .*, expires in 7 days[\s\S]*shared with the server")
        browser.click("[aria-label='Actions for incident']")
        browser.click("text=Reset")
        browser.click(".dialog .danger")
        browser.until(".toast", "incident was reset")
    with enter({"port": int(port)}) as branch:
        assert people.count().run(branch) == 30
    browser.click("[aria-label='Actions for incident']")
    browser.click("[aria-label=incident] .menu .bad")
    browser.click(".dialog .danger")
    browser.until("#main", "This server has no branches")
    assert BRANCHES.count().run(conn) == 0
    assert browser.errors() == []


def test_branch_is_created_from_the_viewed_time(conn, people, page):
    timestamp = now()
    people.delete().run(conn)
    browser = page(f"time?at={timestamp}")
    browser.click("text=Branch …")
    browser.fill(".dialog input", "before")
    browser.until(".dialog [aria-pressed=true]", "As of")
    browser.click("text=Create")
    [port] = re.findall(r"port=(\d+)\)", browser.until(".dialog pre", "port="))
    try:
        with enter({"port": int(port)}) as branch:
            assert people.count().run(branch) == 30
    finally:
        BRANCHES.delete().run(conn)


def test_duplicate_branch_name_is_reported(conn, people, page):
    browser = page("branches?new=")
    BRANCHES.insert({"name": "staging"}).run(conn)
    try:
        browser.fill(".dialog input", "staging")
        browser.click("text=Create")
        browser.until(".dialog [role=alert]", "^A branch named staging already exists")
    finally:
        BRANCHES.delete().run(conn)


def test_branch_is_browsed_and_queried(server, conn, people, page):
    BRANCHES.insert({"name": "staging"}).run(conn)
    try:
        people.get(0).update({"name": "Server"}).run(conn)
        browser = page("branches")
        browser.click("text=Browse")
        browser.until(".branch-bar", "staging")
        assert browser.text(".sidebar nav").split() == ["Data", "Explore"]
        browser.click(".tables li a")
        browser.until(".grid", "P0")
        capture(browser, "branch-data")
        browser.click("nav a[title=Explore]")
        paste(browser, "r.table('people').delete()('deleted')")
        browser.press("\ue009", "Enter")
        browser.click(".dialog .danger")
        browser.until(".grid .line", "^30$")
        assert people.count().run(conn) == 30
        browser.click(".written button")
        browser.click(".undo-summary button:enabled")
        browser.until("#main", "Done: 30 rows")
        browser.click("#main header a")
        paste(browser, "r.table('people').changes()")
        browser.press("\ue009", "Enter")
        browser.until("text=Waiting for changes")
        BRANCHES.get("staging").update({"reset": True}).run(conn)
        browser.until("[role=alert]")
        paste(browser, "r.table('people').get(0)('name')")
        browser.press("\ue009", "Enter")
        browser.until(".grid .line", "^Server$")
    finally:
        BRANCHES.delete().run(conn)


def test_diff_of_a_branch_is_shown_and_a_change_reverted(server, conn, people, page):
    BRANCHES.insert([{"name": "staging"}, {"name": "untouched"}]).run(conn)
    try:
        browser = page("branches")
        browser.click("[aria-label=staging] a[href$='branches/staging']")
        browser.until("#main", "No difference")
        with enter(BRANCHES.get("staging").run(conn)) as branch:
            people.filter(r.row["id"] < 20).update({"contact": {"email": r.row["name"] + "@example.com"}}).run(branch)
            people.get(0).update({"name": "Ann"}).run(branch)
            people.get(29).delete().run(branch)
            people.index_create("email", r.row["contact"]["email"]).run(branch)
            r.table_create("orders").run(branch)
            r.table("orders").insert({"id": "o1", "total": 12}).run(branch)
        browser.click("text=Refresh")
        card = "[aria-label='test.people']"
        browser.until(card, r"0 inserted, 1 deleted, 20 changed \(30 → 29 rows\)")
        browser.until(f"{card} [aria-label=Schema]", r"Index email\s+created")
        browser.until(f"{card} [aria-label=Fields]", r"contact\s+20\s+0\s+0\s+name\s+0\s+0\s+1")
        browser.until(f"{card} [aria-label='Sample rows']", "P0 Ann")
        browser.until("[aria-label='test.orders']", r"created\s+1 row")
        capture(browser, "branch-diff")

        browser.fill("[aria-label=Comparison]", "untouched")
        browser.until(card, "1 inserted, 0 deleted, 20 changed")
        browser.until("[aria-label='test.orders']", "dropped")

        browser.open(f"{address(server)}/?branch=staging#/data/test/people?doc=0")
        browser.until(".versions", "already existed")
        capture(browser, "branch-versions")
        browser.click(".versions li:first-child button.link")
        browser.until(".dialog", "These fields will change")
        browser.click("text=Apply")
        browser.until(".toast", "The change was reverted")
        browser.click(".drawer [aria-label=Close]")
        browser.click("text=Diff")
        assert "name" not in browser.until(f"{card} [aria-label=Fields]", "contact")
        assert browser.errors() == []
    finally:
        BRANCHES.delete().run(conn)


def test_schema_is_json_in_a_diff_and_a_deleted_branch_writes_nothing(conn, people, page):
    branch = BRANCHES.insert({"name": "staging"}, return_changes=True)["changes"][0]["new_val"].run(conn)
    try:
        with enter(branch) as inside:
            people.config().update({"schema": {"required": ["name"]}}).run(inside)
        browser = page("branches/staging")
        browser.until("[aria-label=Schema]", re.escape('→ {"required":["name"]}'))
        capture(browser, "branch-schema")
        page("branches").click("text=Query")
        run(browser, "r.table('people').count()")
        browser.until(".results", "30")
    finally:
        BRANCHES.delete().run(conn)
    wait_until(lambda: run(browser, "r.table('people').insert({})") or "does not exist" in browser.text("#main .error"))
    assert not browser.exists(".written")


def test_only_admin_opens_a_branch(server, conn, page):
    r.db("rethinkdb").table("users").insert({"id": "eve", "password": "right"}).run(conn)
    url = f"{address(server)}/?branch=staging#/data"
    browser = page()
    browser.open(url)
    browser.until("[role=alert]", "staging")  # it does not exist yet
    BRANCHES.insert({"name": "staging"}).run(conn)
    try:
        page("login")
        browser.fill("[name=user]", "eve")
        browser.fill("[name=password]", "right")
        browser.click("form .main")
        browser.until("#main", "Welcome, eve")
        browser.open(url)
        browser.until("[role=alert]", "admin")
    finally:
        BRANCHES.delete().run(conn)


def test_connection_line_of_a_card_works_with_the_branch_password(conn, people, page):
    r.db("rethinkdb").table("users").insert({"id": "eve", "password": "right"}).run(conn)
    created = BRANCHES.insert({"name": "own"}, return_changes=True).run(conn)["changes"][0]["new_val"]
    BRANCHES.insert({"name": "kept", "keep_passwords": True}).run(conn)
    try:
        browser = page("branches")
        browser.until("[aria-label=own]", "Replace PASSWORD")
        capture(browser, "branch-cards")
        for name in ("own", "kept"):
            line = browser.until(f"[aria-label={name}] pre", "connect")
            with eval(line.replace("PASSWORD", created["password"])) as branch:
                assert people.count().run(branch) == 30
    finally:
        BRANCHES.delete().run(conn)


def test_console_of_a_follower_opens_its_own_branches(browser, tmp_path):
    with closing(Cluster(tmp_path, *branch_port_flags(tmp_path), has_web=True)) as cluster:
        leader, [follower] = cluster.grow(2).leader(), cluster.followers()
        with leader.connect() as conn:
            make(conn, "elsewhere")
        browser.open(f"{address(follower.process)}/#/branches")
        browser.click("text=New branch")
        browser.fill(".dialog input", "here")
        browser.click("text=Create")
        browser.click("text=Close")
        browser.until("#main", rf"here[\s\S]*Browse[\s\S]*branches: elsewhere \(on {leader.name}\)\.")
        with leader.connect() as conn:
            assert BRANCHES.get("here")["server"].run(conn) == follower.name
        browser.open("about:blank")
