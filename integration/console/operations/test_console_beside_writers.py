"""Each repair works while an application keeps writing the same rows, and loses none of its writes."""

from uuid import uuid4

import pytest
from rethinkdb import r

from integration.kit.console import capture, counting_visits, edit_cell, last_query, now, run
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

DOCUMENT = "data/test/people?doc=0"


@pytest.fixture
def spoiled(conn, people):
    """Returns the time before an update that has spoiled all names, its query ID, and its tag `request`."""
    people.update({"visits": 0, "address": {"city": "Bonn", "zip": "53111"}}).run(conn)
    before, tag = now(), uuid4().hex  # the shared server still has the writes of earlier tests
    people.update({"name": "wrong", "address": {"city": "wrong"}}).run(conn, tags={"request": tag})
    return before, last_query(conn), tag


def open_versions(page):
    browser = page(DOCUMENT)
    browser.until(".versions", "wrong")
    return browser


def click_in_spoiled_version(browser, selector):
    browser.js("[...document.querySelectorAll('.versions li')].find(one => /wrong/.test(one.innerText)).id = 'spoiled'")
    browser.click(f"#spoiled {selector}")


@pytest.mark.parametrize(
    ("button", "name", "city"),
    [
        ("[aria-label='Revert name']", "P0", "wrong"),
        ("[aria-label='Revert address.city']", "wrong", "Bonn"),
        ("button.link", "P0", "Bonn"),
    ],
)
def test_field_or_change_is_reverted(button, name, city, server, conn, people, spoiled, page):
    browser = open_versions(page)
    with counting_visits(server, people) as visits:
        browser.until("[aria-label=Versions]", r"Show \d\d+ newer versions")
        capture(browser, "busy-document")
        click_in_spoiled_version(browser, button)
        browser.click("text=Apply")
        browser.until(".toast", "reverted")
        browser.until(".versions", "wrong")
    row = people.get(0).without("id", "age").run(conn)
    assert row == {"name": name, "address": {"city": city, "zip": "53111"}, "visits": len(visits)}


def test_version_is_restored(server, conn, people, spoiled, page):
    browser = open_versions(page)
    with counting_visits(server, people):
        browser.until("[aria-label=Versions]", "newer versions")
        click_in_spoiled_version(browser, "+ li .version")  # the one before it
        browser.click("text=Restore this version")
        browser.click("text=Apply")
        browser.until(".toast", "Restored the version")
    assert people.get(0).pluck("name", {"address": "city"}).run(conn) == {"name": "P0", "address": {"city": "Bonn"}}


def test_document_and_cell_are_edited(server, conn, people, spoiled, page):
    with counting_visits(server, people) as visits:
        browser = page(DOCUMENT)
        browser.click("text=Edit")
        browser.until(".drawer textarea")
        browser.fill(".drawer textarea", browser.js("return find('.drawer textarea').value").replace("wrong", "right"))
        seen = len(visits)
        wait_until(lambda: len(visits) > seen + 1)
        browser.click("text=Save")
        browser.until(".drawer .tree", "right")
        edit_cell(page("data/test/people"), 0, "age", "77")
        browser.until(".toast", "Saved age")
    assert people.get(0).pluck("name", "age", "visits").run(conn) == {"name": "right", "age": 77, "visits": len(visits)}


@pytest.mark.parametrize("path", ["time/{query}", "time/selected?tags=request={tag}"])
def test_query_is_undone_and_the_undo_is_reversed(path, server, conn, people, spoiled, page):
    with counting_visits(server, people) as visits:
        browser = page(path.format(query=spoiled[1], tag=spoiled[2]))
        browser.click("text=Undo 30 rows")
        browser.until("#main", "Done: 30 rows")
        assert people.order_by("id")["name"].run(conn) == [f"P{n}" for n in range(30)]
        browser.click("text=View or reverse the undo")
        browser.click("text=Undo 30 rows")
        browser.until("#main", "Done: 30 rows")
    assert people["name"].distinct().run(conn) == ["wrong"]
    assert people.get(0)["visits"].run(conn) == len(visits)


def test_run_of_explore_is_undone(server, conn, people, spoiled, page):
    with counting_visits(server, people) as visits:
        browser = page("explore")
        run(browser, "r.table('people').getAll(0, 1).update({age: 0})")
        browser.click("text=Undo …")
        browser.click("text=Undo 2 rows")
        browser.until("#main", "Done: 2 rows")
    assert people.get(0).pluck("age", "visits").run(conn) == {"age": 20, "visits": len(visits)}


def test_counter_is_reverted_by_its_difference(server, conn, people, spoiled, page):
    people.update({"visits": r.row["visits"] + 1000}).run(conn)
    query = last_query(conn)
    with counting_visits(server, people) as visits:
        wait_until(lambda: visits)
        browser = page(f"time/{query}")
        browser.click(".conflicts [name=delta]")
        browser.click("text=Undo 30 rows")
        browser.until("#main", "Done: 30 rows")
        browser.send("/refresh")  # the selection is still in the URL, and must not subtract the difference again
        browser.until(".undo-summary", "nothing to undo")
    assert people.order_by("id")["visits"].run(conn) == [len(visits)] + [0] * 29


def test_conflict_is_overwritten(server, conn, people, spoiled, page):
    people.get(0).update({"name": "later"}).run(conn)
    with counting_visits(server, people) as visits:
        browser = page(f"time/{spoiled[1]}")
        browser.click(".conflicts [name=overwrite]")
        browser.until(".conflicts", "will be overwritten")
        browser.click("text=Undo 30 rows")
        browser.until("#main", "Done: 30 rows")
    assert people.get(0).pluck("name", "visits").run(conn) == {"name": "P0", "visits": len(visits)}


def open_restore(page, timestamp):
    browser = page(f"time?at={timestamp}")
    browser.click("#main a.main + button")
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test.people")
    return browser


@pytest.mark.parametrize(("where", "restored"), [("", 30), ("age=20", 1)])
def test_table_is_restored_in_place(where, restored, server, conn, people, spoiled, page):
    with counting_visits(server, people):
        browser = open_restore(page, spoiled[0])
        browser.click("text=In place")
        browser.fill(".dialog [name=where]", where)
        browser.until(".dialog [aria-live]", f"to change: {restored},")
        browser.click("text=Replace")
        browser.until(".dialog [role=status]", "restored|changed")
    assert people.order_by("id")["name"].run(conn) == [f"P{n}" if n < restored else "wrong" for n in range(30)]


def test_table_is_restored_as_a_new_one(server, conn, people, spoiled, page):
    with counting_visits(server, people) as visits:
        browser = open_restore(page, spoiled[0])
        browser.fill(".dialog [name=suffix]", "_then")
        browser.click(".dialog footer .main")
        browser.until(".dialog a", "test.people_then")
    assert r.table("people_then").get(0).pluck("name", "visits").run(conn) == {"name": "P0", "visits": 0}
    assert people.get(0).pluck("name", "visits").run(conn) == {"name": "wrong", "visits": len(visits)}


def test_table_is_undropped_beside_its_successor(server, conn, people, page):
    for query in (r.table_drop("people"), r.table_create("people"), people.insert({"id": 0, "visits": 0})):
        query.run(conn)
    with counting_visits(server, people) as visits:
        browser = page("data")
        browser.click(".tables .gone button")
        browser.click(".dialog footer .main")
        browser.until(".dialog a", "test.people_restored")
    assert r.table("people_restored").count().run(conn) == 30
    assert list(people.run(conn)) == [{"id": 0, "visits": len(visits)}]


@pytest.mark.parametrize("button", ["Delete", "Erase …"])
def test_document_is_removed(button, server, conn, people, spoiled, page):
    with counting_visits(server, people):
        browser = page(DOCUMENT)
        browser.click(f"text={button}")
        if button != "Delete":
            browser.fill(".dialog [name=confirm]", "test.people")
        browser.click(".dialog footer .danger")
        wait_until(lambda: people.get(0).run(conn) is None)
    assert people.count().run(conn) == 29
