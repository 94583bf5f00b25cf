"""A script in Explore runs whole and as written, or is refused."""

import json
import re
import subprocess
from collections import Counter

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.console import capture, paste, run
from integration.kit.javascript import programs  # noqa: F401
from integration.kit.random_scripts import JAVASCRIPT, ROWS, RandomScript
from integration.kit.waiting import wait_until
from tests.manual.code_blocks import read_blocks

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

DUPLICATE = "t.insert({id: 0})"
RUN_TO_THE_END = """
const button = () => document.querySelector('.explore .button.main:not([aria-disabled=true])');
button().click();
do {
  await new Promise(done => setTimeout(done, 10));
  document.querySelector('.dialog .danger')?.click(); // confirms a write to the whole table
} while (!button());
"""


@pytest.fixture
def table(conn):
    r.table_create("t", durability="soft").run(conn)
    r.table("t").insert(ROWS).run(conn)
    return r.table("t")


def error_of(browser, text):
    """Runs a script, and returns its error message or an empty string."""
    paste(browser, f"const t = r.table('t');\n{text}")
    assert browser.js_async(RUN_TO_THE_END) is None
    return browser.text(".explore > [role=alert]")


@pytest.mark.needs("npm")
def test_random_scripts_match_node(server, conn, table, page, programs):  # noqa: F811
    scripts = [RandomScript(JAVASCRIPT, seed) for seed in range(80)]
    request = json.dumps({"port": server.port, "rows": ROWS, "scripts": [script.reference for script in scripts]})
    lines = subprocess.check_output(["node", "reference.js"], input=request.encode(), cwd=programs, timeout=DEADLINE_S)
    browser, outcomes = page("explore"), Counter()
    for script, (outcome, expected) in zip(scripts, map(json.loads, lines.splitlines()), strict=True):
        r.expr([table.delete(), table.insert(ROWS)]).run(conn)
        error = error_of(browser, f"{script.typed};r.expr(0)")
        found = "failed" if error.startswith("Query") else "refused" if error else "done"
        if found == "refused" and "refused()" in script.reference and not error.startswith("After"):
            outcome, expected = "refused", ROWS  # by the dry run
        assert (found, table.order_by("id").run(conn)) == (outcome, expected), f"{error}\n{script.typed}"
        outcomes[outcome] += 1
    assert min(outcomes[name] for name in ("done", "failed", "refused")) >= 3, outcomes


STOPPED = {
    "t.delete(); t.get(": "Syntax error",
    "console.log(await t.delete()); switch (1) {}": "does not support",
    "console.log(await t.delete()); misspelled": "not defined",
    "await t.delete().run(conn); t.filter(row => typeof row('n') !== 'number')": "`typeof` cannot",
    "t.filter(row => [1].some(n => row('n').eq(n))).delete()": "`some` cannot",
    "t.filter(row => ![row('n')].includes(1)).delete()": "`includes` cannot",
    "t.filter(row => !Number.isInteger(row('n'))).delete()": "`isInteger` cannot",
    "t.filter(t.filter({n: r.row('id')}).isEmpty().not()).delete()": "Cannot use r.row in nested queries",
    "t.filter(row => row('tags').length).delete()": ".count() for the length",
    "t.delete().run(conn, options)": "`options` is not defined",
    "t.filter(({n}) => n).delete()": "cannot see the fields",
    "t.replace(row => ({...row, id: row('id')}))": "cannot see the fields",
    "t.update(row => { row.n = 1; return row })": "Only plain objects",
    "t.update(row => { t.delete(); return {} })": "callback cannot run a query",
    "t.get(010).delete()": "octal number 8",
    "const used = () => misspelled; console.log(await t.delete()); used()": "not defined",
    "const apply = q => true ? q : q.run(conn); const result = apply(t.delete()); result": "decides whether it runs",
    "const w = t.delete(); const result = true ? w : await w.run(conn); result": "decides whether it runs",
    "const w = t.delete(); let x; if (true) x = w; else x = await w.run(conn); x": "decides whether it runs",
    "t.update({n: Date('yesterday')})": "not a valid time",
    "t.update({n: new Date('yesterday')})": "invalid date",
    "t.update({n: new Date() + 1000})": "cannot be applied",
    "if (t.isEmpty().run(conn)) t.delete()": "Put `await`",
    "async function wipe() { await t.delete() }; wipe()": "Put `await`",
    "t.count().run(conn, () => t.delete())": "would not run",
    f"{DUPLICATE}.run(conn, () => t.delete().run(conn))": "Duplicate",
    "const copy = t.insert({id: 50})": "would not run",
    "const conn = await r.connect({port: 1})": "connected to this server",
    "while (true) {}": "without a query",
    f"const result = await {DUPLICATE}; console.log(result.inserted)": "After query 1: 1 write failed",
    f"const result = await {DUPLICATE}; try {{ t.delete() }} catch {{}}": "Duplicate",
    f"{DUPLICATE}.do(_ => t.delete())": "Duplicate",
    DUPLICATE: "Query 1 of 2: 1 write failed",
}


def test_mistakes_stop_the_script_before_its_next_write(conn, table, page):
    browser = page("explore")
    for text, message in STOPPED.items():
        assert message.replace("`", "") in error_of(browser, f"{text};\nt.delete()"), text
        assert table.order_by("id").run(conn) == ROWS, text
    capture(browser, "failed-write")


PASTED = {
    "t.get(3)('n').run(conn, callback)": 3,
    "t.get(3)('n').run(connection, {readMode: 'outdated'}, (error, n) => response.json(n))": 3,
    "t.map(r.row('nick').default(r.row('n'))).max()": 9,
    "t.filter(r.row('n').eq(3)).union(t.filter(r.row('n').eq(6))).sum('n')": 9,
    "t.map(package => package('n')).reduce(() => 7)": 7,
    "const n = t.count(); const n = t.max('n')('n'); [n].pop()": 9,
    "r.binary(Buffer.from('6869', 'hex')).coerceTo('string').match(new RegExp('H', 'i'))('str')": "h",
    "r.expr(isNaN('x') ? encodeURIComponent('a b') + Buffer.from('hi').toString('base64') : '')": "a%20baGk=",
    "r.time(2024, 01, 09, 'Z').day().add(007)": 16,
    "r.expr(Date()).typeOf()": "STRING",
    "[null, t.count()].filter(x => x)": [4],
    "const unused = () => missing; t.count()": 4,
    "const w = t.get(50).delete()('skipped'), f = () => w; f(); f()": 1,
    "let n; t.count().run(conn, (error, count) => { n = count }); r.expr(n + 1)": 5,
    "t('n').run(conn, (e, rows) => rows.toArray((e, all) => r.sum(all).run(conn, callback)))": 18,
    "t.count().run(conn, twice); function twice(error, n) { r.expr(n * 2).run(conn) }": 8,
    "const name = 'n'; t.max(name)(name).run(conn, (error, n) => response.json({name, n}))": 9,
}


UNSENT = [
    "const apply = q => true ? q : q.run(conn); [0, 3].map(key => apply(t.get(key).delete())); t.count()",
    "async function apply(q) { if (true) return q; await q }; await apply(t.delete()); t.count()",
    "const wipe = t.delete(); t.count()",
    "const steps = {up: t.count(), down: t.delete()}; steps.up",
    "const wipe = t.delete(), other = t.get(0).delete(); other",
    "const wipe = t.delete(); if (await t.isEmpty()) await wipe; t.count()",
]


def test_write_that_is_built_and_never_sent_is_an_error(conn, table, page):
    browser = page("explore")
    for text in UNSENT:
        assert re.search("line 2 was built and never sent|would not run", error_of(browser, text)), text
    capture(browser, "unsent-write")
    assert table.order_by("id").run(conn) == ROWS


def test_pasted_queries_run(conn, table, page):
    browser = page("explore")
    for text, expected in PASTED.items():
        assert error_of(browser, text) == "", text
        browser.click("text=JSON")
        assert json.loads(browser.until(".results pre")) == expected, text
    assert table.order_by("id").run(conn) == ROWS


def test_atomic_covers_the_whole_script(conn, table, page):
    browser = page("explore")
    browser.click("[name=atomic]")
    add = "for (const key of [0, 3]) await t.get(key).update({n: r.row('n').add(1)}).run(conn);\n"
    assert "Duplicate" in error_of(browser, add + DUPLICATE)
    assert "cannot use a result" in error_of(browser, add + "const n = await t.count()")
    assert "no" in error_of(browser, add + "throw new Error('no')")
    assert table.order_by("id").run(conn) == ROWS
    assert error_of(browser, add + "t.filter(r.row('n').ne(r.row('id')))") == ""
    browser.until(".results [role=status]", "^2 rows")


def test_values_of_the_document_editor_keep_their_meaning(conn, table, page):
    text = 't.get(0).update({at: Date("2020-01-01T00:00:00+02:00"), data: Binary("aGk=")})'
    assert error_of(page("explore"), text) == ""
    row = table.get(0).run(conn)
    assert (row["at"].isoformat(), row["data"]) == ("2020-01-01T00:00:00+02:00", b"hi")


def test_script_reads_a_changefeed_and_is_stopped_there(conn, table, page):
    browser = page("explore")
    text = """const t = r.table('t'), feed = await t.changes().run(conn);
        t.insert({id: 50});
        try { while (true) console.log((await feed.next()).new_val.id) } catch {} finally { t.delete() }"""
    run(browser, text)
    browser.until(".output", "50")
    browser.press("Escape")
    browser.until("#main", "Stopped after")
    feeds = r.db("rethinkdb").table("jobs").filter(r.row["info"]["query"].match("^r.table"))
    wait_until(lambda: feeds.is_empty().run(conn))
    assert error_of(browser, "t.count()") == ""
    assert table.count().run(conn) == len(ROWS) + 1


def test_examples_of_the_manual_can_be_pasted(conn, page):
    blocks = [block.code for block in read_blocks("docs/javascript.md") if block.language == "typescript"]
    text = "".join(code for code in blocks if not re.search("runOnce|follow|vaults|recovery_targets", code))
    text = re.sub(r".*r\.connect\(.*", "", text).replace("bank.accounts", "test.accounts")
    browser = page("explore")
    assert error_of(browser, text) == ""
    expected = re.findall(r"^console\.log\(.*; // (.*)", text, re.MULTILINE)
    assert browser.text(".output").replace(" ", "").split() == [line.replace(" ", "") for line in expected] != []
    capture(browser, "script")
