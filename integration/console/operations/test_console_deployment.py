"""Undoing a bad deployment in the console: one line in the history, and a preview with fields and a period."""

import pytest
from rethinkdb import r

from integration.kit.client_addresses import ADDRESSES, connect_from
from integration.kit.console import capture, people, violations  # noqa: F401
from integration.kit.waiting import wait_until

pytestmark = [
    pytest.mark.needs("chromedriver", "console packages"),
    pytest.mark.not_deployed("it needs the web port of a single server"),
]

LOCAL_TIME = "return new Date(arguments[0] * 1000).toLocaleString('sv').replace(' ', 'T')"


def test_shape_is_undone_for_the_chosen_period_and_fields(server, conn, people, page):  # noqa: F811
    def deploy(keys):
        for at, address in enumerate(ADDRESSES):
            with connect_from(address, server) as host:
                for key in keys[at :: len(ADDRESSES)]:
                    people.insert({"id": key, "age": 0, "name": "New", "seen": 1}, conflict="update").run(host)

    deploy(range(8))
    start_s = int(r.now().to_epoch_time().run(conn)) + 1
    wait_until(lambda: r.now().to_epoch_time().run(conn) > start_s)
    deploy(range(8, 32))
    people.update({"seen": 2}).run(conn)
    expected = [
        {**row, "age": 20 + row["id"]} if 8 <= row["id"] < 30 else row for row in people.order_by("id").run(conn)
    ]

    browser = page("time/writes")
    browser.until("ul.writes li:nth-child(2)", "32 queries · from 4 addresses")
    capture(browser, "folded-history")
    browser.click("ul.writes li:nth-child(2) a")
    shown = browser.until("#main", "Undo 30 rows")
    assert shown.index("Changes") < shown.index("Conflicts") and violations(browser) == []
    capture(browser, "undo-fields")
    browser.click(".undo-fields [aria-label=seen]")
    browser.until(".undo-summary", "2 inserted rows will be deleted")
    browser.click(".undo-fields [aria-label='whole rows']")
    browser.click(".undo-fields [aria-label=name]")
    browser.click(".undo-fields [aria-label=age]")
    browser.until(".undo-summary", "Select something")
    browser.click(".undo-fields [aria-label=age]")
    browser.fill("#main [type=datetime-local]", browser.js(LOCAL_TIME, start_s))
    browser.until(".undo-summary button", "Undo 22 rows")
    capture(browser, "undo-narrowed")
    browser.click(".undo-summary button")
    browser.until("#main", "Done: 22 rows")
    assert people.order_by("id").run(conn) == expected
