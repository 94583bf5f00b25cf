"""The Queries page: running queries, and statistics per query shape."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.console import capture
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

FIRST_SHAPE = ".shapes tbody tr"


@pytest.fixture(autouse=True)
def _empty_statistics(conn, people):
    SYSTEM.table("query_stats").delete().run(conn)


def test_running_query_is_cancelled(server, conn, page):
    browser = page("queries")
    browser.until("#main", "No query is running")
    with ThreadPoolExecutor(1) as pool, server.connect() as other:
        endless = pool.submit(r.range(1e12).map(lambda n: r.expr("<b>x</b>")).count().run, other)
        try:
            browser.until(".running", r"r\.range.*<b>x</b>[\s\S]*admin from")
            capture(browser, "running-query")
            browser.click("text=Cancel …")
            browser.click("text=Cancel the query")
            assert isinstance(endless.exception(DEADLINE_S), r.ReqlOpIndeterminateError)
        finally:
            SYSTEM.table("jobs").filter(r.row["info"]["query"].match(r"^r\.range")).delete().run(conn)
    browser.until("#main", "No query is running")


def test_advised_index_is_created_and_then_used(conn, people, page):
    for age in range(20, 40):
        assert people.filter({"age": age}).count().run(conn) == 1
    browser = page("queries?order=rows_read")
    browser.until(FIRST_SHAPE, r"filter[\s\S]*An index on age would avoid the scan[\s\S]*\s20\s[\s\S]*\s600\s")
    capture(browser, "query-shapes")
    browser.click("text=Create the index")
    browser.until_gone(".advice")
    people.index_wait("age").run(conn)
    people.filter({"age": 20}).count().run(conn)
    browser.until(FIRST_SHAPE, r"index age\s+21\s")

    browser.click("text=Reset …")
    browser.click(".dialog .danger")
    wait_until(lambda: "filter" not in browser.text("#main"))
    assert browser.errors() == []


def test_advised_compound_index_has_all_its_fields(conn, people, page):
    people.insert([{"id": n, "age": 20 + n, "floor": n % 10} for n in range(30, 3000)]).run(conn)
    people.filter({"floor": 6}).order_by("age").limit(2).run(conn)
    browser = page("queries?order=rows_read")
    browser.until(".advice", r"An index on floor, age would")
    browser.click("text=Create the index")
    browser.until_gone(".advice")
    people.index_wait("floor_age").run(conn)
    assert people.get_all([6, 56], index="floor_age")["id"].coerce_to("array").run(conn) == [36]


def test_user_sees_only_own_queries(server, conn, people, page):
    SYSTEM.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    r.db("test").grant("eve", {"read": True}).run(conn)
    people.max("age").run(conn)
    with server.connect(user="eve", password="right") as eve:
        people.min("age").run(eve)
    browser = page("login")
    browser.fill("[name=user]", "eve")
    browser.fill("[name=password]", "right")
    browser.click("form .main")
    browser.until("[aria-label='User eve']")
    browser.click("nav [title=Queries]")
    assert ".max(" not in browser.until(".shapes", r"\.min\(")
    assert not browser.exists("text=Reset …")
