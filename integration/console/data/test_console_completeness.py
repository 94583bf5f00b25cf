"""Grids, counts, files and reports are complete, or say what they omit."""

import json

import pytest
from rethinkdb import r

from integration.kit.browser import CONTROL
from integration.kit.console import capture, download, now
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SUBMIT = ".dialog footer button:last-child"


def test_late_field_has_a_column_and_omitted_ones_are_named(conn, page):
    r.expr([r.table_create("late"), r.table_create("wide")]).run(conn)
    r.table("late").insert([{"id": n} | ({"rare": 1} if n == 150 else {}) for n in range(160)]).run(conn)
    r.table("wide").insert({"id": 1} | {f"f{n:02}": n for n in range(62)}).run(conn)
    page("data/test/late").until(".grid .head", "rare")
    browser = page("data/test/wide")
    browser.until(".omitted", "No column for 3 more fields: f59, f60, f61. Click a row")
    capture(browser, "omitted-columns")
    browser.click("text=Export")
    assert len(download(browser, SUBMIT).splitlines()[0].split(",")) == 63
    browser.click("#row-0")
    browser.until(".drawer .tree", "f61")


def test_multi_index_yields_each_document_once_and_a_geospatial_one_is_not_offered(conn, people, page):
    people.between(0, 20).update({"tags": ["a", "b", "c"]}).run(conn)
    r.expr([people.index_create("tags", multi=True), people.index_create("at", geo=True), people.index_wait()]).run(
        conn
    )
    browser = page("data/test/people?index=tags")
    browser.until("[role=status].muted", "^20 documents in the index tags$")
    browser.until_gone("option[value='index:at']")
    capture(browser, "multi-index")
    browser.click("text=Export")
    browser.click("text=JSON")
    assert sorted(row["id"] for row in json.loads(download(browser, SUBMIT))) == list(range(20))


def test_expiry_says_which_rows_it_cannot_delete(conn, people, page):
    r.expr([people.index_create("age"), people.index_wait()]).run(conn)
    browser = page("data/test/people/settings")
    browser.click("text=Set up")
    browser.fill(".dialog select", "age")
    browser.click(SUBMIT)
    assert "but not for all rows" in browser.until(".expiry", "30 rows will never expire")
    browser.js("find('.expiry').scrollIntoView()")
    capture(browser, "never-expiring")
    page("overview").click("text=View the row expiry")
    browser.until(".expiry", "will never expire")


def test_duplicates_of_a_unique_index_are_opened(conn, people, page):
    people.get(1).update({"age": 20}).run(conn)
    people.index_create("age").run(conn)
    browser = page("data/test/people/indexes")
    browser.click("button[name=unique]")
    browser.click(SUBMIT)
    browser.until(".violations")
    capture(browser, "duplicates")
    browser.click(".violations button:last-of-type")
    browser.until(".drawer .tree", "P1")


def test_writes_that_were_undone_by_their_tag_are_marked(conn, people, page):
    r.table_create("pets").run(conn)
    r.table("pets").insert({"id": 0, "age": 3}).run(conn)
    people.update({"age": 0}).run(conn, tags={"request": "9f31"})
    r.table("pets").update({"age": 0}).run(conn, tags={"request": "9f31"})
    people.get(1).update({"age": 5}).run(conn, tags={"request": "other"})
    browser = page("time/selected?tags=request=9f31")
    browser.until(".returned", r"test\.people 0")
    capture(browser, "undo-by-tag")
    browser.click("text=Undo 30 rows")
    browser.until("#main", "Done: 30 rows")
    page("overview").until(".c6:last-child .list", r"undo successful\s+30 rows")  # of 31, since one has a conflict
    browser = page("time/writes")
    browser.until("ul.writes li", r"undo by the tag request\s+request=9f31")
    wait_until(lambda: browser.text("ul.writes").count("· undone") == 2)
    capture(browser, "undone-by-tag")


def test_erasure_is_shown_as_deliberate_and_final(conn, people, page):
    browser = page("data/test/people/settings")
    browser.click("text=Erase rows …")
    browser.fill(".dialog textarea", "\n".join(map(str, range(25))))
    browser.fill(".dialog [name=confirm]", "test.people")
    browser.click(SUBMIT)
    assert "current rows" not in browser.until(".dialog [role=status]", "25 rows erased")
    page("time").click(".marks a.over[title*=erase]")
    browser.until("#main", "Erasures are final")
    capture(browser, "undo-of-erasure")


def test_key_that_never_existed_is_not_called_deleted(people, page):
    browser = page("data/test/people?doc=999")
    browser.until_gone("text=Reading earlier versions …")
    assert "deleted" not in browser.until(".drawer", "There is no document with this key")


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("schema", "Add a schema"),
        ("expiry", "Row expiry"),
        ("new table", "New table in test"),
        ("slow", "By shape"),
        ("export", "Export"),
    ],
)
def test_search_finds_tasks(words, shown, people, page):
    browser = page("users")
    browser.press(CONTROL, "k")
    browser.fill(".palette input", words)
    browser.until("#found-0", f"(?i){words}")
    browser.press("Enter")
    browser.until("#main", shown)


def test_long_name_fits_the_restore_dialog(conn, page):
    r.table_create(name := "orders_" * 17).run(conn)
    browser = page(f"time?at={now()}")
    browser.click("#main a.main + button")
    browser.until(".dialog select", name)
    browser.fill(".dialog select", f"test.{name}")
    browser.until(".dialog [aria-live]", "insert|long")
    capture(browser, "long-name")


def test_large_binary_is_a_label_in_the_editor_and_is_kept(conn, people, page):
    people.get(0).update({"photo": r.binary(data := bytes(range(250)) * 12_000)}).run(conn)
    browser = page("data/test/people?doc=0")
    browser.click("text=Edit")
    browser.until(".drawer textarea")
    text = browser.js("return find('.drawer textarea').value")
    assert 'Binary("#1, 3 MB")' in text
    capture(browser, "large-binary")
    browser.fill(".drawer textarea", text.replace("photo", "picture"))
    browser.click("text=Save")
    browser.until(".drawer .tree", "picture")
    assert people.get(0).run(conn) == {"id": 0, "age": 20, "name": "P0", "picture": data}
