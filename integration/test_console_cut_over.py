"""The console takes a RethinkDB's place, and gives it back: what is in the way is told before, and what is so after."""

import pytest
from rethinkdb import r

from integration.cutover_kit import Front, make_shop, prepared
from integration.replication_kit import SHOP


@pytest.fixture
def server(source, tmp_path):
    """One in front of the source, for this test alone."""
    with Front(tmp_path / "front", source) as front:
        yield front


@pytest.fixture
def shop(source):
    """The source's tables."""
    with source.connect() as conn:
        make_shop(conn)
        yield conn


def test_the_place_of_a_source_is_taken_and_given_back(source, shop, server, conn, tmp_path, page):
    prepared(conn, source, tmp_path, "shop.rows", "shop.counters")
    browser = page("cluster")
    browser.click("text=Take its place")
    browser.until(".dialog [aria-live]", "connected to the source directly|Nothing is in the way")
    browser.click(".dialog footer .main")
    browser.until("#main", "This server has answered in its place since")
    SHOP.table("rows").insert({"id": "here"}).run(conn)
    browser.until("#main", "All changes are written back")
    assert SHOP.table("rows").get("here").run(shop) == {"id": "here"}
    browser.click("text=End the way back")
    browser.until(".dialog [aria-live]", "no password here: admin")
    browser.click("text=Cancel")
    browser.click("text=Give its place back")
    browser.until(".dialog [aria-live]", "Nothing is in the way")
    browser.click(".dialog footer .main")
    browser.until("text=Take its place")
    with r.connect("127.0.0.1", server.port) as client:
        SHOP.table("rows").insert({"id": "there"}).run(client)
    assert SHOP.table("rows").get("there").run(shop) == {"id": "there"}
    assert browser.complaints() == []
