"""Explore asks before it changes a whole table, and offers to undo exactly what a run has written."""

import pytest
from rethinkdb import r

from integration.kit.console import capture, paste, people, run  # noqa: F401

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SHIFT, CONTROL, HOME = "\ue008", "\ue009", "\ue011"
WRITTEN = "[aria-label='Written rows']"


def test_whole_table_is_deleted_only_after_a_question_and_can_be_restored(conn, people, page):  # noqa: F811
    before, browser = people.order_by("id").run(conn), page("explore")
    run(browser, "r.table('people').get(0).update({age: 1}); r.table('people').delete()")
    browser.until(".dialog h1", "^Delete all 30 rows of test.people")
    capture(browser, "confirm-delete")
    browser.press("Escape")
    browser.until("[role=alert]", "Nothing was run")
    assert people.order_by("id").run(conn) == before
    assert not browser.exists(WRITTEN)

    browser.click(".explore .button.main")
    browser.click(".dialog .danger")
    browser.until(WRITTEN, "wrote 31 rows")
    assert people.is_empty().run(conn)
    capture(browser, "undo-offer")
    browser.click(f"{WRITTEN} button")
    browser.until(".undo-summary", "30 deleted rows will be restored")
    capture(browser, "undo-of-a-run")
    browser.click(".undo-summary button")
    browser.until("#main", "Done: 30 rows")
    assert people.order_by("id").run(conn) == before


def test_each_form_of_a_whole_table_write_asks(conn, people, page):  # noqa: F811
    browser = page("explore")
    for text, question in {
        "r.db('test').table('people').filter({}).update({age: 0})": "Update all 30 rows of test.people",
        "r.tableList().forEach(name => r.table(name).delete())": "Delete all rows of each table",
        "if (await r.expr(true)) r.table('people').replace(null)": "Replace all 30 rows",
        "const t = r.table('people'); t.update({age: 0}); t.delete()": "Update all 30 rows.*\nDelete all 30 rows",
    }.items():
        run(browser, text)
        browser.until(".dialog", question)
        browser.click("text=Cancel")
        browser.until("[role=alert]", "Cancelled")
    assert people.filter(r.row["age"] > 0).count().run(conn) == 30


def test_undo_covers_only_the_latest_run_even_if_it_failed(server, conn, people, page):  # noqa: F811
    browser, raise_age = (
        page("explore"),
        "r.table('people').filter(r.row('id').lt(2)).update({age: r.row('age').add(1)})",
    )
    run(browser, raise_age)
    browser.until(WRITTEN, "wrote 2 rows")
    run(browser, f"{raise_age}; r.table('people').insert([{{id: 50}}, {{id: 0}}])")
    browser.until("[role=alert]", "Duplicate")
    people.get(5).update({"age": 99}).run(conn)
    browser.click(f"{WRITTEN} button")
    browser.click(".undo-summary button:enabled")
    browser.until("#main", "Done: 3 rows")
    assert people.get_all(0, 1, 5, 50).order_by("id")["age"].run(conn) == [21, 22, 99]

    browser = page("explore")
    run(browser, "r.table('people').get(5).update({age: 99})")
    browser.until(".results")
    assert not browser.exists(WRITTEN)


def test_drops_and_writes_to_a_small_table_ask(conn, people, page):  # noqa: F811
    people.between(1, 30).delete().run(conn)
    browser = page("explore")
    for text, question in {
        "r.table('people').delete()": "Delete the only row of test.people",
        "r.db('test').tableDrop('people')": "Drop the table test.people with 1 row",
        "r.dbDrop('test')": "Drop the database test",
        "r.tableList().forEach(name => r.tableDrop(name))": "Drop each table",
        "r.table('people').config().delete()": "Drop the table test.people",
        "r.db('rethinkdb').table('db_config').filter({name: 'test'}).delete()": "Drop each database",
    }.items():
        run(browser, text)
        browser.until(".dialog", question)
        browser.click("text=Cancel")
        browser.until("[role=alert]", "Cancelled")
    assert people.count().run(conn) == 1


def test_only_the_selection_runs_even_if_it_has_no_query(conn, people, page):  # noqa: F811
    browser = page("explore")
    for last_line, place, shown in (
        ("// a note", "[role=alert]", "Nothing was run"),
        ("r.expr(6).mul(7)", ".results", "42"),
    ):
        paste(browser, f"r.table('people').get(0).delete();\n{last_line}")
        browser.press(SHIFT, HOME)
        browser.until(".explore .button.main", "Run selection")
        browser.press(CONTROL, "Enter")
        browser.until(place, shown)
    capture(browser, "run-selection")
    assert people.count().run(conn) == 30


@pytest.mark.parametrize(
    ("drop", "name"), [("r.db('old').tableDrop('staff')", "old.staff"), ("r.dbDrop('old')", "old")]
)
def test_undo_is_offered_only_after_the_dropped_rows_are_back(conn, people, page, drop, name):  # noqa: F811
    staff = r.db("old").table("staff")
    for query in (r.db_create("old"), r.db("old").table_create("staff"), staff.insert({"id": 99})):
        query.run(conn)
    browser = page("explore")
    run(browser, f"r.db('test').table('people').insert(r.db('old').table('staff')); {drop}")
    browser.until(".dialog", "Drop")
    capture(browser, "confirm-drop")
    browser.click(".dialog .danger")
    assert "Undo" not in browser.until(WRITTEN, f"Restore {name}$")
    capture(browser, "restore-offer")
    browser.click(f"{WRITTEN} button")
    browser.until(f"{WRITTEN} button:enabled", "Undo")
    browser.click(f"{WRITTEN} button")
    browser.click(".undo-summary button:enabled")
    browser.until("#main", "Done: 1 row")
    assert (staff.count().run(conn), people.count().run(conn)) == (1, 30)
