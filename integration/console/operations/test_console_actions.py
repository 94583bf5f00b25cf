"""An action runs once, and ends with what it has done. `Browser.click` double-clicks the button of every action."""

import re
from contextlib import closing
from itertools import count

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.console import address, capture, now, run
from integration.kit.constraints import newest_query
from integration.kit.server_watch import expect_exit
from integration.kit.vaults import SYSTEM, add_vault, vault
from integration.kit.waiting import wait_until
from rewinddb.history.undo.writing import MAX_ROWS

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SUBMIT = ".dialog footer button:last-child"
RESTORE = "#main a.main + button"
ORDERS = r.table("orders")
ROWS = 20_000  # enough for an undo to be interrupted


def cancel_all_orders(conn):
    """Returns the ID of the accident."""
    r.table_create("orders").run(conn)
    ORDERS.insert(r.range(ROWS).map(lambda n: {"id": n, "state": "paid"})).run(conn)
    ORDERS.update({"state": "cancelled"}).run(conn)
    return newest_query(conn)


def paid(conn):
    return ORDERS.filter({"state": "paid"}).count().run(conn)


def start_undo(browser, conn):
    browser.click(".undo-summary button")
    wait_until(lambda: ORDERS.get(0)["state"].run(conn) == "paid", pause_s=0.01)


def test_second_click_of_the_mouse_hits_nothing_else(conn, people, page):
    browser = page("explore")
    browser.js("addEventListener('mousedown', event => window.clickCount = event.detail, true)")
    tags = count()

    def click_twice():
        """Returns a list with the selection of its rows, or None if a busy machine has made two single clicks of it."""
        run(browser, f"r.table('people').insert({{tag: {(tag := next(tags))}}})")
        browser.until(".written")
        browser.double_click_with_mouse(".explore .button.main", pause_ms=400)
        return [people.filter({"tag": tag})] if browser.js("return window.clickCount") == 2 else None

    [inserted] = wait_until(click_twice)
    wait_until(lambda: inserted.count().run(conn) > 1)
    browser = page("data/test/people?doc=1")
    browser.click("text=Edit")
    browser.fill(".drawer textarea", '{"id": 1}')
    browser.double_click_with_mouse("text=Save")  # Edit takes its place
    browser.until(".drawer .tree", r"^id: 1$")
    assert not browser.exists(".drawer [role=alert], .drawer textarea")
    assert inserted.count().run(conn) == 2


def test_databases_tables_and_users_are_changed_once(conn, page):
    browser = page("data")

    def submit(text=None):
        if text is not None:
            browser.fill(".dialog input", text)
        browser.click(SUBMIT)
        browser.until_gone(".dialog")

    browser.click("text=Database")
    submit("shop")
    browser.click("[aria-label='New table in shop']")
    submit("items")
    browser.click("text=Settings")
    browser.fill(".content form input", "goods")
    browser.click(".content form button")
    browser.until(".content h1", "shop.goods")
    goods = r.db("shop").table("goods")
    browser.fill(".content select", "soft")
    wait_until(lambda: goods.config()["durability"].run(conn) == "soft")
    r.expr([goods.set_write_hook(lambda context, old, new: new), goods.index_create("n")]).run(conn)
    page("data/shop/goods/settings").click(".content header .danger")
    submit()
    page("data/shop/goods/indexes").click("tbody .danger")
    submit()
    assert r.expr([goods.get_write_hook(), goods.index_list()]).run(conn) == [None, []]
    browser.click("[aria-label='Actions for shop']")
    browser.click("[aria-label='Actions for shop'] + div button")
    submit("store")
    browser.click("[aria-label='Actions for store']")
    browser.click("[aria-label='Actions for store'] + div .bad")
    submit("store")
    assert "store" not in r.db_list().run(conn)

    SYSTEM.table("users").insert({"id": "eve", "password": "old"}).run(conn)
    page("users").click("[aria-label=eve] header .button")
    submit("new")
    browser.click("[aria-label=eve] header button:last-child")
    submit()
    browser.until_gone("[aria-label=eve]")
    assert not browser.exists(".error")


def test_vaults_and_schedules_are_changed_once(conn, people, page, tmp_path):
    add_vault(conn, tmp_path.as_uri())
    schedules, backups = SYSTEM.table("backup_schedules"), SYSTEM.table("backups").count().run(conn)
    browser = page("backups")
    for button in ("Back up now", "Verify"):
        browser.click(f"text={button}")
        browser.until(".dialog [role=status]", "Done in")
        browser.click("text=Close")
    assert SYSTEM.table("backups").count().run(conn) == backups + 1
    browser.until(".cards", r"Verified\s+(just now|\d)")
    browser.click("text=Add")
    browser.fill(".dialog [placeholder=automatic]", "nightly")
    browser.click(SUBMIT)
    browser.until("#main", "nightly, next")
    capture(browser, "backups")
    browser.click(".list li button")
    browser.until("#main", "nightly, paused")
    browser.click("[aria-label='Remove nightly']")
    browser.until(".dialog", "Remove the schedule nightly")
    assert schedules.count().run(conn) == 1
    browser.click(SUBMIT)
    wait_until(lambda: schedules.is_empty().run(conn))
    browser.click(".cards .row.wrap button:nth-child(2)")
    browser.until(".cards", "Resume")
    assert vault(conn)["pause"]
    browser.click(".cards .danger")
    browser.click(SUBMIT)
    browser.until("#main", "There is no vault yet")
    add_vault(conn, (tmp_path / "other").as_uri())  # it has the name of the one that was verified
    page("backups").until(".cards", r"Verified\s+never")

    r.table_drop("people").run(conn)
    r.table_create("people").run(conn)
    page("data/test/people/settings").click("text=Drop this table")
    browser.fill(".dialog input", "people")
    browser.click(SUBMIT)
    browser.click(".toast button")
    browser.until(".dialog", "1 table restored")
    SYSTEM.table("vaults").delete().run(conn)


def test_cancelled_undo_says_how_far_it_came_and_continues(conn, page):
    browser = page(f"time/{cancel_all_orders(conn)}")
    browser.click(".undo-summary button")
    browser.until("text=Cancel the job")
    wait_until(lambda: ORDERS.get(0)["state"].run(conn) == "paid", pause_s=0.01)
    browser.click("text=Cancel the job")
    shown = browser.until("#main [role=status]", "Not completed")
    capture(browser, "undo-cancelled")
    assert "cancelled" in shown and "reverse the undo" in shown
    browser.click("text=Preview the rest")
    browser.until(".undo-summary", "will be reverted")
    counted, done = int(re.search(r"at least ([\d,]+) rows reverted", shown)[1].replace(",", "")), paid(conn)
    assert 0 < counted <= done <= counted + MAX_ROWS < ROWS
    browser.click(f"text=Undo {ROWS - done:,} rows")
    browser.until("#main", "Done: ")
    assert paid(conn) == ROWS


def test_undo_is_followed_across_a_lost_connection_and_a_reload(conn, page):
    browser = page(f"time/{cancel_all_orders(conn)}")
    start_undo(browser, conn)
    browser.set_offline(is_offline=True)
    try:
        browser.until("#main [role=status]", "not responding. The job may be going on")
        capture(browser, "undo-offline")
    finally:
        browser.set_offline(is_offline=False)
    browser.until("#main", f"Done: {ROWS:,} rows reverted")
    browser.until_gone(".top [role=alert]")
    browser.click("text=View or reverse the undo")
    browser.click(".undo-summary button")
    browser.until("text=Cancel the job")
    browser.send("/refresh")
    browser.until("#main", f"Done: {ROWS:,} rows reverted")
    assert paid(conn) == 0


def test_incomplete_undo_shows_its_counts_and_what_is_left(conn, people, page):
    r.table_create("pets").run(conn)
    r.table("pets").insert({"id": 1}).run(conn)
    r.expr([people.update({"age": 0}), r.table("pets").delete()]).run(conn)
    query = newest_query(conn)
    r.table_drop("pets").run(conn)
    browser = page(f"time/{query}")
    browser.click("text=Undo 30 rows")
    shown = browser.until("#main [role=status]", "Not completed: 30 rows reverted")
    assert "incomplete" in shown and "test.pets" in shown
    capture(browser, "undo-incomplete")


def test_undo_survives_a_failover_and_a_removed_member_says_where_to_go(tmp_path, browser):
    with closing(Cluster(tmp_path, is_proxied=False, has_web=True, election_timeout_ms=None)) as cluster:
        leader, (follower, other) = cluster.grow(3).leader(), cluster.followers()
        with follower.connect() as conn:
            query = cancel_all_orders(conn)
            browser.emulate()
            browser.open(f"{address(follower.process)}/#/time/{query}")
            start_undo(browser, conn)
            leader.kill()
            browser.until("#main", f"Done: {ROWS:,} rows reverted")
            assert paid(conn) == ROWS
        leader.start()
        cluster.wait_for_voters(3)
        cluster.make_leader(follower)
        browser.click("nav a[title=Cluster]")
        card = ".cards > :nth-child({})".format
        browser.until(card(other.id), "Make leader")
        browser.click(f"{card(other.id)} button")
        browser.click(SUBMIT)
        browser.until(f"{card(other.id)} .pill", "leader")
        browser.until_gone(".dialog")
        with other.connect() as conn:
            SYSTEM.table("members").get(leader.id).update({"wanted": "learner"}).run(conn)
        browser.click("text=Promote")
        browser.click(SUBMIT)
        browser.until_gone(".dialog")
        cluster.wait_for_voters(3)
        expect_exit("removed from")
        browser.click(f"{card(follower.id)} .danger")
        browser.click(SUBMIT)
        browser.until(
            "#main", f"(?s){follower.name} (was removed|stopped responding during).*another member.*{other.name}"
        )
        capture(browser, "member-removed")


def test_restored_table_opens_in_the_present_and_previews_leave_no_trace(conn, people, page):
    timestamp = now()
    people.get(0).delete().run(conn)
    browser = page(f"time?at={timestamp}")
    browser.click(RESTORE)
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test.people")
    browser.fill(".dialog input", "_copy")
    browser.until(".dialog [aria-live]", "to insert: 30")
    browser.click(SUBMIT)
    browser.until(".dialog a")
    capture(browser, "restored")
    browser.click(".dialog a")
    browser.until(".grid", "P0")
    assert not browser.exists(".viewing")

    page(f"time?at={timestamp}").click(RESTORE)
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test.people")
    browser.fill(".dialog input", "_copy")
    assert "replace" not in browser.until(".dialog [role=alert]", "Change the suffix")
    r.table_create("pets").run(conn)
    page(f"time?at={now()}").click(RESTORE)
    browser.until(".dialog tbody", r"\.pets")
    capture(browser, "restore-preview")
    assert (
        "restore" not in page("overview").until(".c6:last-child .list", "restore successful").split("restore succ")[0]
    )
    assert "in restores" not in page("time/writes").until("ul.writes", "pets").partition("test.people_copy")[0]


def test_deleted_document_is_brought_back_from_its_panel(conn, people, page):
    browser = page("data/test/people?doc=1")
    browser.until("text=Delete")
    browser.js("find('text=Delete').focus()")
    browser.press("Enter")
    browser.until(".dialog")
    browser.js(f"find('{SUBMIT}').focus()")
    browser.press("Enter")
    browser.until(".drawer", "This document is deleted")
    assert browser.js("return find('.drawer').contains(document.activeElement)")
    capture(browser, "deleted-document")
    browser.double_click_with_mouse(".toast button")
    browser.until(".drawer .tree", "P1")
    assert not browser.exists(".toast")


def test_list_is_inserted_whole_or_not_at_all(conn, people, page):
    browser = page("data/test/people")
    browser.click("text=Document")
    browser.fill(".dialog textarea", '[{"who": "ann"}, {"id": 1, "who": "bob"}]')
    browser.click(SUBMIT)
    browser.until(".dialog [role=alert]", "^A document with the id 1 already exists. Nothing was inserted.$")
    capture(browser, "insert-refused")
    browser.fill(".dialog textarea", '[{"who": "ann"}, {"id": 100, "who": "bob"}]')
    browser.click(SUBMIT)
    browser.until(".content [role=status].muted", "^32 documents")
    assert sorted(people["who"].run(conn)) == ["ann", "bob"]


def test_second_click_does_not_reach_a_button_in_its_new_role(page):
    browser = page("logs")
    browser.js("addEventListener('mousedown', event => window.clickCount = event.detail, true)")

    def click_twice():
        before = browser.until("#main header button")
        browser.double_click_with_mouse("#main header button")
        return browser.js("return window.clickCount") == 2 and before

    assert wait_until(click_twice) != browser.text("#main header button")


def test_write_is_repeated_after_a_lost_response_and_applied_once(conn, people, page):
    browser = page("data/test/people")
    browser.js(
        """const send = fetch;
        window.attempts = 0;
        window.fetch = async (url, init) => {
          const response = await send(url, init);
          const isWrite = init?.body instanceof Uint8Array && new TextDecoder().decode(init.body).includes('"ann"');
          if (isWrite && ++window.attempts < 3) throw new TypeError('Failed to fetch');
          return response;
        }"""
    )
    browser.click("text=Document")
    browser.fill(".dialog textarea", '{"who": "ann"}')
    browser.click(SUBMIT)
    browser.until_gone(".dialog")
    assert (browser.js("return attempts"), list(people["who"].run(conn))) == (3, ["ann"])
