"""Alert targets in the console."""

from urllib.parse import urlsplit

import pytest

from integration.kit.console import capture
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from tests.server.alerts.receivers import Web

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


@pytest.fixture
def web():
    web = Web()
    yield web
    web.close()


def test_alert_target_is_added_tested_and_removed(conn, page, web):
    browser = page("cluster")
    browser.until("#main", "There are no alert targets")
    browser.click("text=Add a target")
    browser.fill(".dialog label:nth-of-type(2) input", "on-call")
    browser.fill(".dialog label:nth-of-type(3) input", f"{web.url}/secret")
    browser.click("text=Add")
    browser.until("#main", "on-call")
    assert "secret" not in browser.text("#main")
    browser.click("text=Send a test")
    browser.until(".toasts", "on-call accepted the test")
    [document] = web.documents
    assert "This is a test of the alert target on-call" in document["text"]
    web.answers = [404]
    browser.click("text=Send a test")
    browser.until(".toasts", "404.*because")
    browser.click("text=Pause")
    wait_until(lambda: SYSTEM.table("alert_targets").get("on-call")["state"].run(conn) == "off")
    browser.until("#main", "paused")
    browser.click("text=Remove")
    browser.click(".dialog .danger")
    browser.until("#main", "There are no alert targets")
    assert browser.errors() == []


def test_proxy_and_starttls_are_saved(conn, page, web):
    targets = SYSTEM.table("alert_targets")
    browser = page("cluster")
    try:
        browser.click("text=Add a target")
        browser.fill(".dialog label:nth-of-type(2) input", "chat")
        browser.fill(".dialog label:nth-of-type(3) input", f"{web.url}/hook")
        browser.fill(".dialog [name=proxy]", "none")
        browser.click(".dialog [name=destructive]")
        browser.click("text=Add")
        browser.until_gone(".dialog")
        browser.click("text=Add a target")
        browser.fill(".dialog select", "mail")
        browser.fill(".dialog label:nth-of-type(2) input", "relay")
        browser.fill(".dialog label:nth-of-type(3) input", f"smtp://{urlsplit(web.url).netloc}")
        browser.fill(".dialog label:nth-of-type(4) input", "ops@example.com")
        browser.click(".dialog [name=starttls]")
        capture(browser, "alert-target")
        browser.click("text=Add")
        browser.until_gone(".dialog")
        assert targets.get("chat")["proxy"].run(conn) == "none"
        assert targets.get("relay")["starttls"].run(conn) is False
        assert targets.order_by("name")["destructive_queries"].run(conn) == [False, True]
    finally:
        targets.delete().run(conn)
