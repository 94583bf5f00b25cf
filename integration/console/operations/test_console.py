"""Browser tests of the console against a real server: login, data, explorer, backups and cluster."""

import json
import re
import time

import pytest
from rethinkdb import r

from integration.kit.console import address, now, run
from integration.kit.vaults import add_vault, done, shipped
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

EVIL = '<img src=x onerror="document.title=1"><b>Jo</b>'


@pytest.fixture
def vault(conn, tmp_path):
    """Adds a vault with a base backup."""
    add_vault(conn, tmp_path.as_uri())
    done(conn)
    shipped(conn)
    yield
    r.db("rethinkdb").table("vaults").delete().run(conn)


def test_stored_html_is_rendered_as_text(conn, people, page):
    people.insert({"id": EVIL, "name": EVIL}).run(conn)
    browser = page("data/test/people")
    browser.until(".grid", "P0")
    browser.fill("[type=search]", EVIL)
    browser.until("[role=status]", "^1 document$")
    assert EVIL in browser.text(".grid")
    browser.click(".grid .line")
    browser.until(".drawer .tree", "<b>Jo</b>")
    browser = page("explore")
    run(browser, f"r.error('{EVIL}')")
    browser.until("[role=alert]", "<b>Jo</b>")
    assert browser.js("return document.querySelectorAll('img, b').length") == 0
    assert browser.js("return document.title").startswith("Explore")
    assert browser.errors() == []


def test_failed_logins_are_throttled(conn, people, page):
    system = r.db("rethinkdb")
    system.table("users").insert({"id": "eve", "password": "right"}).run(conn)
    r.db("test").grant("eve", {"read": True}).run(conn)
    browser = page("login")

    def enter(password):
        browser.fill("[name=user]", "eve")
        browser.fill("[name=password]", password)
        browser.click("form .main")

    shown = "Wrong user or password"
    for _ in range(12):  # each wait is twice as long, until one is longer than it takes to try again
        enter("wrong")
        browser.until("form .main[aria-disabled=false]")
        shown = browser.until("[role=alert]", "Wrong user or password|Too many")
        if "Too many" in shown:
            break
    assert "Too many failed logins; try again in" in shown
    time.sleep(float(re.search(r"in ([\d.]+) s", browser.text("[role=alert]"))[1]))
    enter("right")
    browser.until("#main", "Welcome, eve")
    page("data/test/people")
    browser.until(".grid", "P3")
    assert not browser.exists(".time")
    assert browser.js("return find('#main').getBoundingClientRect().bottom - innerHeight") == 0  # it fills the window
    page("logs")
    browser.until("#main", "permission to view logs")
    page("cluster")
    browser.until("#main", "Only admin")
    browser.click("[aria-label='User eve']")
    browser.click("text=Log out")
    browser.until("[aria-label='User admin']")


def test_document_version_is_restored(conn, people, vault, page):
    people.get(3).update({"name": "spoilt", "age": None}).run(conn)
    browser = page("data/test/people")
    browser.fill("[type=search]", "3")
    browser.until("[role=status]", "^1 document$")
    browser.click(".grid .line")
    browser.until(".versions li:nth-child(2) .version", "created|already existed")
    browser.click(".versions li:nth-child(2) .version")
    browser.click("text=Restore this version")
    assert '"spoilt"' not in browser.until(".dialog .change", "P3")
    assert people.get(3)["name"].run(conn) == "spoilt"
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert people.get(3).run(conn) == {"id": 3, "age": 23, "name": "P3"}


def test_dropped_table_is_undropped(conn, people, vault, page):
    browser = page("data/test/people/settings")
    browser.click("text=Drop this table")
    browser.until(".dialog", "30 documents will be deleted")
    assert browser.js("return find('.dialog .danger').disabled")
    browser.fill(".dialog input", "people")
    browser.click(".dialog .danger")
    browser.until(".toast", "test.people was dropped")
    assert r.table_list().run(conn) == []
    browser.until(".tables .gone", "test.people")
    browser.click(".tables .gone button")
    browser.until(".dialog", "1 table restored")
    assert people.count().run(conn) == 30


def test_past_time_is_viewed_and_restored(conn, people, vault, page):
    timestamp = now()
    people.filter(r.row["id"] < 10).delete().run(conn)
    people.filter(r.row["id"] > 27).update({"age": 0}).run(conn)
    people.insert({"id": 100}).run(conn)
    browser = page(f"data/test/people?at={timestamp}")
    browser.until(".viewing", "Viewing .*, read-only")
    browser.until("[role=status].muted", "^30 documents$")
    assert not browser.exists("text=Document")
    page(f"time?at={timestamp}")
    browser.click("#main a.main + button")
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test.people")
    browser.click("text=In place")
    browser.until(".dialog [aria-live]", "to insert: 10, to change: 2, to delete: 1")
    assert people.count().run(conn) == 21
    browser.click("text=Replace")
    browser.until(".dialog a[href^='#/data']", "test.people")
    assert people.count().run(conn) == 30
    assert people.get(29)["age"].run(conn) == 49


def test_comparison_shows_changed_fields(conn, people, vault, page):
    timestamp = now()
    people.get(7).update({"age": 99}).run(conn)
    people.get(8).delete().run(conn)
    browser = page(f"time?from={timestamp}")
    browser.js("return 0")
    browser.until("table", "test.people")
    assert re.search(r"test\.people\s+0\s+1\s+1", browser.text("table"))
    browser.click("tbody .link")
    assert re.search(r"7\s*changed\s*age\s*27 99", browser.until("td li", "changed"))
    browser.until(".time .writes")
    people.insert({"id": 100}).run(conn)
    browser.until("table", r"test\.people\s+1\s+1\s+1")  # the comparison is reloaded
    browser.js("document.dispatchEvent(new Event('visibilitychange'))")  # triggers a reload
    bars = "return find('.time .writes').getAttribute('d').split('M').length"
    wait_until(lambda: browser.js(bars) > 2)  # the seconds in which something was written


def test_changefeed_reconnects_after_restart(start, tmp_path, browser):
    server = start()
    port = address(server).rpartition(":")[2]
    with server.connect() as conn:
        r.table_create("t").run(conn)
    browser.emulate()
    browser.open(f"{address(server)}/#/data/test/t/changes")
    browser.until("#main", "Waiting for changes")
    with server.connect() as conn:
        r.table("t").insert({"id": "before"}).run(conn)
    browser.until("#main", "before")
    server.stop()
    browser.until("[role=alert]")
    server = start("--http-port", port)
    browser.until("#main", "Live")
    with server.connect() as conn:

        def shows_a_change():
            r.table("t").insert({"id": "after"}, conflict="replace").run(conn)
            r.table("t").get("after").delete().run(conn)
            return "after" in browser.text("#main")

        wait_until(shows_a_change, "the new feed", pause_s=0.2)
    assert "before" in browser.text("#main")


def test_explorer_shows_results_and_marks_errors(conn, people, page):
    browser = page("explore")
    run(browser, "r.table('people').orderBy({index: 'id'})")
    browser.until(".results [role=status]", "^30 rows in")
    run(browser, "r.table('people').filter(p => p('age').gt(3) && true)")
    browser.until("[role=alert]", r"write \.and")
    assert browser.text(".results [role=status]").startswith("30 rows")  # the previous result stays
    run(browser, "r.table('people').get(1)('gone')")
    browser.until("[role=alert]", "No attribute gone")
    marked = "return find('.editor').shadowRoot.querySelector('.cm-lintRange').textContent"
    assert browser.js(marked) == "r.table('people').get(1)('gone')"
    run(browser, "r.range(100000).map(n => r.expr({id: n, x: 'some text'})).coerceTo('array')")
    browser.until(".results [role=status]", "^100,000 rows")
    browser.js("find('.grid').scrollTop = 1e9")
    browser.until("#row-99999", "99999")
    assert browser.js("return document.querySelectorAll('.grid .line').length") < 100
    browser.send("/refresh")
    browser.until(".tabs .name", "r.range")


JAVASCRIPT = {
    "r.dbList().contains('test')": True,
    "r.expr([1, 2, 3]).map(x => x.mul(2)).sum()": 12,
    "r.table('people').filter(r.row('age').gt(27)).count()": 22,
    "r.table('people').filter({gone: 1}, {default: true}).count()": 30,
    "r.table('people').filter(function (p) { const least = 40; return p('age').ge(least); }).count()": 10,
    "r.table('people').orderBy({index: r.desc('id')}).limit(2)('id').coerceTo('array')": [29, 28],
    "r.table('people').get_all(1, 2, {index: 'id'}).count()": 2,
    "r.table('people').between(25, r.maxval, {leftBound: 'open'}).count()": 4,
    "r.table('people').get(1).do(p => p('age').add(1))": 22,
    "r.do(1, 2, (a, b) => a.add(b))": 3,
    "r.branch(r.expr(1).eq(1), 'yes', 'no')": "yes",
    "r.expr({a: [1, {b: null}]}).merge({c: -1})": {"a": [1, {"b": None}], "c": -1},
    "r.expr(new Date(0)).year()": 1970,
    "r.ISO8601('2026-03-01T12:00:00Z').toEpochTime()": 1772366400,
    "r.monday": 1,
    "r.range(2 * 4).reduce((a, b) => a.add(b))": 28,
    "r.table('people').eqJoin('id', r.table('people')).zip().count()": 30,
    "[3, 1, 2].map(n => n * two).concat(...[[`n${two}`]])": [6, 2, 4, "n2"],
    "r.expr('a').add('\\u0062', \"'\").match(/B/i)('start')": 1,
    "{'a b': 1, ['c' + two]: two > 1 ? [] : null, two}": {"a b": 1, "c2": [], "two": 2},
    "next(r.expr(two)).run(conn)": 3,
}


def test_large_query_runs_and_secret_query_is_not_stored(conn, people, page):
    browser = page("explore")
    run(browser, f"r.expr('{'x' * 6_000_000}').count()")
    browser.until(".grid .line", "^6000000$")
    run(browser, "r.expr('first')")
    browser.until(".grid .line", "^first$")
    run(browser, "r.db('rethinkdb').table('users').get('admin').update({password: false}).do('hidden')")
    browser.until(".grid .line", "^hidden$")
    browser.press("\ue00a", "ArrowUp")
    assert "first" in browser.js("return find('.editor').shadowRoot.querySelector('.cm-content').textContent")
    browser.press("\ue00a", "ArrowDown")
    wait_until(lambda: "first" in browser.js("return JSON.stringify(localStorage)"))
    assert "password" not in browser.js("return JSON.stringify(localStorage)")


def test_explorer_interprets_javascript_queries(conn, people, page):
    browser = page("explore")
    start = "const two = 2; // a comment; with a mark\nfunction next(x) { return x.add(1); }\n"
    run(browser, f"{start}r.expr(0); [{', '.join(JAVASCRIPT)}]")
    browser.until(".results [role=status]", f"^{len(JAVASCRIPT)} rows in")
    browser.click("text=JSON")
    found = json.loads(browser.until(".results pre", r"\]\s*$"))
    assert dict(zip(JAVASCRIPT, found, strict=True)) == JAVASCRIPT


WRONG = {
    "r.tabel('x')": "ReQL has no term `tabel`",
    "r.expr([1]).map(x => undefined)": "`undefined`|return",
    "r.expr([1]).filter(x => x > 3)": r"write \.gt",
    "r.expr([1]).map(x => `${x}`)": r"use \.add",
    "r.expr(0 / 0)": "cannot contain `NaN`",
    "for (const x of r.range(2)) r.expr(x)": "cannot iterate over a ReQL term",
    "r.expr(gone)": "`gone` is not defined",
    "[].constructor.constructor('return 1')()": "is not allowed",
    "r.expr(1": "Syntax error",
    "// nothing": "no query in this text",
    "r.expr(1); r.table('nobody'); r.expr(2)": "Query 2 of 3: Table `test.nobody` does not exist",
}


def test_invalid_queries_are_reported(conn, page):
    browser = page("explore")
    for text, shown in WRONG.items():
        run(browser, text)
        browser.until("[role=alert]", shown.replace("`", ""))


def test_first_vault_is_added_and_drilled(start, tmp_path, browser):
    server = start()
    browser.emulate()
    browser.open(f"{address(server)}/#/")
    browser.until(".headline", "A vault stores the history elsewhere")
    browser.click("text=Add a vault")
    browser.click("text=Add the first vault")
    browser.fill(".dialog label:nth-of-type(2) input", str(tmp_path / "vault"))
    browser.click("text=Add and back up")
    browser.until(".dialog [role=status]", "Done in")
    browser.click("text=Close")
    browser.until(".cards .good", "")
    browser.click("text=Run a drill now")
    browser.until(".dialog [role=status]", "The drill passed")
    browser.open(f"{address(server)}/#/")
    browser.until(".headline", "same disk.*Recovery was tested .* and took")


def test_first_page_is_small_and_idle_console_polls_rarely(conn, people, vault, page):
    browser = page()
    browser.until("#main", "(?s)You can restore any point in time since .*Recovery is not tested yet")
    loaded = "return performance.getEntries().reduce((sum, one) => sum + (one.encodedBodySize ?? 0), 0)"
    browser.devtools("Network.clearBrowserCache")
    browser.send("/refresh")
    browser.until("#main", "Recovery is not tested")
    assert 20_000 < browser.js(loaded) < 100_000
    browser.js("performance.clearResourceTimings()")
    time.sleep(5)
    assert browser.js("return performance.getEntriesByType('resource').length") <= 5


def test_cluster_grows_by_invitation_and_shows_fault_tolerance(start, tmp_path, browser):
    servers = [start("--name", "s1", data_dir=tmp_path / "s1")]
    browser.emulate()
    browser.open(f"{address(servers[0])}/#/cluster")
    browser.until("#main", "Single server")
    for name in ("s2", "s3"):
        browser.click("text=Invite a server")
        browser.click("text=Invite")
        browser.until(".dialog textarea")
        token = browser.js("return find('.dialog textarea').value").split()[-1]
        browser.click("text=Close")
        browser.until_gone(".dialog")
        servers.append(start("--name", name, "--join", token, data_dir=tmp_path / name))
    browser.until("#main", "One server failure can be tolerated")
    assert len(re.findall("^(leader|follower)$", browser.text("#main .cards"), re.MULTILINE)) == 3
    servers[2].kill()
    browser.until("#main [role=alert]", "No further failure")
    servers[1].kill()
    browser.until("#main [role=alert]", "No quorum")
    browser.until(".top .bad", "issue")
    browser.open(f"{address(servers[0])}/#/")
    browser.until("#main [role=alert]", "majority")
