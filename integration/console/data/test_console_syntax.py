"""In Explore, a query that was written for another driver means what it means there, or is refused."""

import json

import pytest
from rethinkdb import r

from integration.kit.console import run
from integration.kit.index_hints import check_index_hints
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

ORDERS = [{"id": 77, "customer_id": 5}, {"id": 1, "customer_id": 77}, {"id": 2, "customer_id": 77}]

PYTHON = [
    'r.table("orders").get_all(77, index="customer_id")["id"].order_by(r.row)',
    'r.table("orders").between(1, 77, left_bound="open", right_bound="closed").count()',
    'r.table("orders").order_by(index=r.desc("id"))[0]',
    'r.table("orders", read_mode="outdated").filter(r.row["customer_id"].eq(5))["id"].coerce_to("array")',
    'r.table("orders").insert({"id": 77, "customer_id": 5}, conflict="replace", return_changes=False)',
    "r.expr([[1, 2], [3, 4]])[-1][r.expr(0)]",
    'r.expr({"count": [True, False, None]})["count"]',
    r'r.expr("a1").match("\\d")["str"]',
]

REFUSED = {
    'get_all(77, indx="customer_id").delete()': "`get_all` has no option `indx`. Its options are: index",
    "getAll(77, {indx: 'customer_id'}).delete()": "`getAll` has no option `indx`",
    "getAll(77, {index: 'customer_id', limit: 1}).delete()": "has no option `limit`",
    "get(key=77).delete()": "`get` has no option `key`",
    'get_all(index="customer_id", 77).delete()': "cannot follow a keyword argument",
    'get_all(77, index="customer_id", index="id").delete()': "`index` is given twice",
    "get(r.expr(1, nesting_depth=77)).delete()": "takes one value",
    "get(r.expr(value=77)).delete()": "Keyword arguments are not accepted",
    "get((1, 77)).delete()": "for an array",
    "get([7] * 11).delete()": "cannot be applied to these values",
    "filter(row => customer_id = 5).delete()": "must be a statement of its own",
    'filter(lambda row: row["id"] == 1).delete()': "in place of `lambda",
    'filter(r.row["id"] == 1).delete()': r"write \.eq",
    'filter(r.row["id"].eq(1) & r.row["id"].eq(2)).delete()': "`&` cannot be applied",
    r'filter(r.row["id"].coerce_to("string").match("\d").not_()).delete()': "is not an escape sequence",
    'delete().run(conn, db="staging")': "Run options are not supported",
    'get_all(77, index: "customer_id").delete()': "Syntax error",
    "delete().run({db: 'staging'})": "Run options are not supported",
    'get_all(77).optArg("index", "customer_id").delete()': "no term `optArg`",
    'delete(); old = r.table("orders").get(1).run(conn)': r"result of `\.run",
    "delete(); n = 1; m = n += 1": "must be a statement of its own",
}


@pytest.fixture
def orders(conn):
    r.table_create("orders").run(conn)
    table = r.table("orders")
    table.insert(ORDERS).run(conn)
    table.index_create("customer_id").run(conn)
    table.index_wait().run(conn)
    return table


def test_keyword_argument_selects_the_index_of_a_delete(conn, orders, page):
    browser = page("explore")
    run(browser, 'r.db("test").table("orders").get_all(77, index="customer_id").delete().run(conn)')
    browser.until(".results [role=status]", "^one value")
    assert list(orders["id"].run(conn)) == [77]


def test_python_queries_return_what_the_python_driver_returns(conn, orders, page):
    browser = page("explore")
    run(browser, f"[{', '.join(PYTHON)}]")
    browser.until(".results [role=status]", f"^{len(PYTHON)} rows in")
    browser.click("text=JSON")
    assert json.loads(browser.until(".results pre", r"\]\s*$")) == [eval(text).run(conn) for text in PYTHON]


def test_ambiguous_queries_are_refused_before_anything_is_written(conn, orders, page):
    browser = page("explore")
    for text, shown in REFUSED.items():
        run(browser, "r.error('next')")
        browser.until("[role=alert]", "^next$")
        run(browser, f'r.table("orders").{text}')
        browser.until("[role=alert]", shown.replace("`", "`?"))
    assert orders.count().run(conn) == len(ORDERS)


def test_hints_of_the_query_history_work_when_pasted(conn, page):
    def run_hints(changes):
        browser = page("time/writes")
        hints = [change["bring_back"] for change in changes]
        wait_until(lambda: set(hints) <= set(browser.text("#main").splitlines()))
        browser = page("explore")
        run(browser, ";\n".join(hints))
        assert "one value" in browser.until(".results, [role=alert]")

    check_index_hints(conn, run_hints)


def test_example_queries_work(conn, page):
    for _ in ("without a table", "with the one that an example has created"):
        browser = page("explore")
        browser.until(".hints", "people")
        if r.table_list().run(conn):
            browser.until(".hints", "limit")
        for example in browser.js("return [...document.querySelectorAll('.hints button')].map(one => one.innerText)"):
            browser = page("explore")
            run(browser, example)
            browser.until(".results")
