"""The console offers what a user may do, and sends no query to find that out."""

import re

import pytest
from rethinkdb import r

from integration.kit.console import PAGES, capture, log_in, now
from integration.kit.vaults import SYSTEM, add_vault

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

CHANGES = (
    r"Back up now|Full backup|Add|Remove|Verify|Pause|Run a drill|Set pass|Set perm|Change$|Drop|Edit|Reset|^Document$"
)


@pytest.fixture
def eve(conn, people):
    SYSTEM.table("users").get("eve").delete().run(conn)
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    SYSTEM.table("query_stats").delete().run(conn)


def visit(browser, path):
    browser.js("location.hash = arguments[0]", f"#/{path}")
    browser.until("#main", r"\w")
    browser.js_async("await new Promise(done => setTimeout(done, 400))")


def failed_queries(conn):
    return list(
        SYSTEM.table("query_stats").filter(lambda row: row["user"].eq("eve") & row["errors"].gt(0))["query"].run(conn)
    )


@pytest.mark.parametrize(
    "permissions", [{"read": True}, {"read": True, "write": True, "config": True}, {"config": True}]
)
def test_no_query_of_the_console_is_refused(permissions, conn, people, eve, page):
    r.table_create("salaries").run(conn)
    people.grant("eve", permissions).run(conn)
    browser = log_in(page("login"), "eve", "right")
    for path in [*PAGES, "data/test/salaries", f"data?at={now()}", "data"]:
        visit(browser, path)
    assert "salaries" not in browser.until(".tables", "people")
    assert not browser.exists("text=Database")
    browser.press("\ue009", "k")
    browser.until(".palette", "test.people")
    assert failed_queries(conn) == []


def test_reader_is_offered_no_change(conn, people, eve, page, tmp_path):
    r.expr([r.grant("eve", {"read": True}), SYSTEM.grant("eve", {"read": True})]).run(conn)
    add_vault(conn, tmp_path.as_uri())
    SYSTEM.table("backup_schedules").insert({"name": "nightly", "cron": "0 3 * * *"}).run(conn)
    browser = log_in(page("login"), "eve", "right")
    for path, sign in {
        "backups": "nightly",
        "users": "Database rethinkdb",
        "data/test/people": "P1",
        "data/test/people/indexes": "No secondary",
        "data/test/people?doc=1": "newest",
        "queries": "By shape",
    }.items():
        visit(browser, path)
        browser.until("#main", sign)
        buttons = browser.js("return [...document.querySelectorAll('#main button')].map(one => one.innerText)")
        assert [text for text in buttons if re.search(CHANGES, text)] == []
        capture(browser, f"reader-{re.sub(r'\W', '-', path)}")
    assert failed_queries(conn) == []
    SYSTEM.grant("eve", {"write": True}).run(conn)
    visit(browser, "backups")
    browser.until("text=Back up now")
    r.expr([SYSTEM.table("backup_schedules").delete(), SYSTEM.table("vaults").delete()]).run(conn)


def test_withdrawn_grant_closes_the_grid(conn, people, eve, page):
    people.grant("eve", {"read": True}).run(conn)
    browser = log_in(page("login"), "eve", "right")
    visit(browser, "data/test/people")
    browser.until(".grid", "P1")
    people.grant("eve", {"read": None}).run(conn)
    assert "P1" not in browser.until("#main", "no table test.people that you may use")
    browser.click("text=All tables")
    browser.until("#main", "There are no tables that you may use")
    capture(browser, "no-grant")


@pytest.mark.parametrize("renamed", ["table", "database"])
def test_past_is_browsed_under_the_former_name(renamed, conn, people, eve, page):
    r.table_create("salaries").run(conn)
    people.grant("eve", {"read": True}).run(conn)
    before = now()
    (people if renamed == "table" else r.db("test")).config().update({"name": "staff"}).run(conn)
    browser = log_in(page("login"), "eve", "right")
    visit(browser, f"data?at={before}")
    assert "salaries" not in browser.until(".tables", "people")
    browser.click(".tables li a")
    browser.until(".grid", "P1")
    browser.click("#row-1")
    browser.until(".drawer .tree", "P1")
    browser.until_gone("text=Reading earlier versions …")
    capture(browser, f"former-{renamed}")
    assert failed_queries(conn) == []


def test_past_before_the_grant_is_not_offered(conn, people, eve, page):
    before = now()
    people.grant("eve", {"read": True}).run(conn)
    browser = log_in(page("login"), "eve", "right")
    visit(browser, f"data/test/people?at={before}")
    browser.until("#main", "no table test.people at that time that you may use")
    assert failed_queries(conn) == []
