"""Alert targets in the console."""

import socketserver
import threading
from urllib.parse import urlsplit

import pytest

from integration.kit.clusters import COMMAND
from integration.kit.console import capture, show
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from tests.server.alerts.receivers import Web

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


@pytest.fixture
def web():
    web = Web()
    yield web
    web.close()


class MailSession(socketserver.StreamRequestHandler):
    """Accepts every mail, and records all lines."""

    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        is_in_mail = False
        for line in self.rfile:
            self.server.lines.append(line.decode())
            is_start = line.upper() == b"DATA\r\n"
            if not is_in_mail or line == b".\r\n":
                self.wfile.write(
                    b"354 go on\r\n" if is_start else b"221 bye\r\n" if b"QUIT" in line.upper() else b"250 ok\r\n"
                )
                is_in_mail = is_start


@pytest.fixture
def mail():
    with socketserver.TCPServer(("127.0.0.1", 0), MailSession) as server:
        server.lines = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_each_kind_of_target_receives_its_test(start, browser, web, mail, monkeypatch):
    monkeypatch.setenv("LOCAL_PAGERDUTY", f"{web.url}/pagerduty")
    show(browser, start(command=patched(COMMAND, "local_pagerduty")), "cluster")
    direct = {"proxy": "none"}
    for kind, fields in {
        "alertmanager": {"url": web.url, **direct},
        "mail": {"url": f"smtp://127.0.0.1:{mail.server_address[1]} ", "to": "ops@example.com"},
        "pagerduty": {"key": " 0123abcd ", **direct},
        "slack": {"url": f"{web.url}/slack ", **direct},
        "webhook": {"url": f" {web.url}/webhook", **direct},
    }.items():
        browser.click("text=Add a target")
        for name, value in {"kind": kind, "name": kind, **fields}.items():
            browser.fill(f".dialog [name={name}]", value)
        browser.click("text=Add")
        browser.until_gone(".dialog")
        browser.until("#main", rf"\n{kind}\n")
        browser.click("text=Send a test")  # the last one
        browser.until(".toasts", f"{kind} accepted the test")
    received = {path: str(document) for path, _, document in web.requests if "This is a test" in str(document)}
    assert list(received) == ["/api/v2/alerts", "/pagerduty", "/slack", "/webhook"]
    assert "'routing_key': '0123abcd'" in received["/pagerduty"]
    assert "This is a test of the alert target mail" in "".join(mail.lines)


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
    browser.until("#main .stack.tight:has(.dot.bad)", "(?s)on-call.*404")
    assert SYSTEM.table("alert_targets").get("on-call")["state"].run(conn) == "failing"
    browser.js("find('text=Send a test').scrollIntoView()")
    capture(browser, "failed-test")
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
