"""Cutover and rollback in the console, with their checks."""

import pytest
from rethinkdb import r

from integration.kit.cutovers import Front, make_shop, prepared
from integration.kit.replication import SHOP
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("chromedriver")


@pytest.fixture
def server(source, tmp_path):
    """A server in proxy mode in front of the source."""
    with Front(tmp_path / "front", source) as front:
        yield front


@pytest.fixture
def shop(source):
    """The source's tables."""
    with source.connect() as conn:
        make_shop(conn)
        yield conn


def test_cutover_and_rollback(source, shop, server, conn, tmp_path, page):
    prepared(conn, source, tmp_path, "shop.rows", "shop.counters")
    browser = page("cluster")
    browser.click("text=Cut over")
    browser.until(".dialog [aria-live]", "connected to the source directly|All checks passed")
    browser.click(".dialog footer .main")
    browser.until("#main", "Cut over to this server at")
    SHOP.table("rows").insert({"id": "here"}).run(conn)
    wait_until(lambda: SHOP.table("rows").get("here").run(shop) == {"id": "here"}, "reverse replication")
    browser.until("#main", "All changes are replicated back")
    browser.click("text=Finish the cutover")
    browser.until(".dialog [aria-live]", "password: admin")
    browser.click("text=Cancel")
    browser.click("text=Roll back")
    browser.until(".dialog [aria-live]", "All checks passed")
    browser.click(".dialog footer .main")
    browser.until("text=Cut over")
    with r.connect("127.0.0.1", server.port) as client:
        SHOP.table("rows").insert({"id": "there"}).run(client)
    assert SHOP.table("rows").get("there").run(shop) == {"id": "there"}
    assert browser.errors() == []
