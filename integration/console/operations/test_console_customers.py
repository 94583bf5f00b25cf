"""The console shows tags, and selects one customer or one request in every repair."""

import pytest
from rethinkdb import r

from integration.kit.console import capture, now, run

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SUBMIT = ".dialog footer button:last-child"
TAG = '<b>Ann</b> "Lee"'


@pytest.fixture
def tasks(conn):
    """25 open tasks of each of the tenants t7 and t8, and a table without tenants."""
    for name in ("tasks", "plans"):
        r.table_create(name).run(conn)
    r.table("plans").insert({"id": "pro"}).run(conn)
    r.table("tasks").insert([{"id": n, "tenant_id": f"t{7 + n % 2}", "state": "open"} for n in range(50)]).run(conn)
    return r.table("tasks")


def open_tasks(conn):
    return r.table("tasks").filter({"state": "open"}).group("tenant_id").count().run(conn)


def select(browser, label, text):
    browser.fill(f"#main input[placeholder^={label}]", text)


def test_request_is_found_by_its_tags_and_undone(conn, tasks, page):
    close = [tasks.filter({"tenant_id": tenant}).update({"state": "closed"}) for tenant in ("t7", "t8")]
    close[0].run(conn, query_label="close", tags={"request": "9f31", "user": TAG})
    tasks.get(1).delete().run(conn, tags={"request": "9f31"})
    close[1].run(conn, tags={"request": "other"})
    browser = page("time")
    browser.until("ul.writes", "(?s)close: .*request=9f31.*<b>Ann</b>")
    capture(browser, "tags-large")
    browser.click("ul.writes li:has(.pill + .pill) a")
    browser.until("#main header", "request=9f31")
    page("data/test/tasks?doc=0").until(".versions", "(?s)close: .*request=9f31")
    capture(browser, "tags-versions")
    browser.click(".versions .tags a:last-child")
    assert "other" not in browser.until("ul.writes", "changed 25 rows")
    select(browser, "Tags", "9f31")
    browser.until("[role=alert]", "NAME=VALUE")
    select(browser, "Tags", "request=9f31")
    browser.until("ul.writes", "deleted 1 row")
    capture(browser, "tags-writes")
    browser.click("text=Undo all matching writes …")
    browser.until(".undo-summary", "25 rows will be reverted, 1 deleted row")
    capture(browser, "tags-undo")
    browser.click(".undo-summary button")
    browser.until("#main", "Done: 26 rows")
    assert open_tasks(conn) == {"t7": 25, "t8": 1}


def test_explore_sends_tags_and_a_running_query_shows_them(conn, tasks, page):
    browser = page("explore")
    run(browser, "r.table('tasks').get(0).delete().run(conn, {tags: {request: 'mine'}})")
    browser.until("#main", "deleted")
    page("time/writes?tags=request=mine").until("ul.writes", "deleted 1 row")
    feed = tasks.changes().run(conn, query_label="board", tags={"user": TAG})
    page("queries").until(".running", "(?s)board.*<b>Ann</b>")
    capture(browser, "tags-running")
    feed.close()


def test_undo_of_a_query_is_limited_to_one_customer(conn, tasks, page):
    before = now()
    tasks.update({"state": "closed"}).run(conn)
    history = f"time/writes?since={before}&where=tenant_id=t7"
    browser = page(history)
    browser.click("text=admin changed 25 rows of test.tasks")
    browser.until(".undo-summary", "25 rows will be reverted")
    select(browser, "Rows", "tenant_id=nobody")
    browser.until("[role=alert]", "has had that value")
    select(browser, "Rows", "tenant_id=t8")
    browser.click("text=Undo 25 rows")
    browser.until("#main", "Done: 25 rows")
    assert open_tasks(conn) == {"t8": 25}
    assert "undone" not in page(history).until("ul.writes", "changed 25")


def test_customer_is_compared_and_restored(conn, tasks, page):
    before = now()
    tasks.update({"state": "closed"}).run(conn)
    tasks.get(0).update({"tenant_id": "t8"}).run(conn)
    browser = page(f"time?from={before}")
    browser.until("#main tbody", r"tasks\s+0\s+50\s+0")
    select(browser, "Rows", "tenant_id=t7 test.plans:id=pro")
    browser.until("#main tbody", r"tasks\s+0\s+2[45]\s+0")
    browser.click("#main tbody button")
    assert "\n1\n" not in browser.until(".compared", "closed")
    capture(browser, "where-compare")
    page(f"time?at={before}").click("#main a.main + button")
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test")
    browser.click("text=In place")
    browser.fill(".dialog [name=where]", "tenant_id=t7")
    browser.until(".dialog [aria-live]", "(?s)Moved: test.tasks 0.*No condition covers test.plans.*to change: 24")
    capture(browser, "where-restore")
    browser.click(SUBMIT)
    browser.until(".dialog [role=status]", "(?s)24 changed.*has had both")
    capture(browser, "where-restored")
    assert open_tasks(conn) == {"t7": 24}
    browser.click("text=View or reverse the restore")
    browser.until(".undo-summary", "24 rows will be reverted")


def test_customer_is_erased_from_a_database(conn, tasks, page):
    tasks.insert([{"id": f"new {n}", "tenant_id": "t9"} for n in range(3)]).run(conn)
    browser = page("data/test/tasks/settings")
    browser.click("text=Erase rows …")
    browser.click("text=In all tables")
    browser.fill(".dialog [name=where]", "tenant_id=t9")
    preview = browser.until(".dialog .preview", r"(?s)select 3 keys.*test.tasks\s+3 current")
    assert preview.count("No condition covers test.plans") == 1
    capture(browser, "where-erase")
    browser.fill(".dialog [name=confirm]", "test")
    browser.click(SUBMIT)
    browser.until(".dialog", "Erased 3 keys")
    assert tasks.count().run(conn) == 50
