"""Editing documents, users and write hooks in the console, and resolving issues."""

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError, ReqlPermissionError

from integration.kit.console import address, now, paste
from integration.kit.vaults import add_vault, without_automatic_backups

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SYSTEM = r.db("rethinkdb")
F2 = "\ue032"
RIGHT = "\ue014"


def test_cell_edit_detects_a_concurrent_change(conn, people, page):
    browser = page("data/test/people")
    browser.until(".grid .line")
    browser.js("find('.grid').focus()")
    for key in ("ArrowDown", RIGHT, RIGHT, F2):  # to the field `age` of the first document
        browser.press(key)
    browser.fill(".grid input", "many")
    browser.press("Enter")
    browser.until(".grid [role=alert]", "Write JSON")
    browser.fill(".grid input", "77")
    browser.press("Enter")
    browser.until("text=Saved age.")
    assert people.get(0).run(conn) == {"id": 0, "age": 77, "name": "P0"}
    browser.press(F2)
    browser.until(".grid input")
    people.get(0).update({"age": 78, "city": "Oslo"}).run(conn)
    browser.fill(".grid input", "79")
    browser.press("Enter")
    browser.until(".grid [role=alert]", "Someone else changed this to 78")
    assert people.get(0)["age"].run(conn) == 78
    browser.press("Enter")
    browser.until_gone(".grid input")
    assert people.get(0).run(conn) == {"id": 0, "age": 79, "name": "P0", "city": "Oslo"}


def test_document_edit_detects_a_concurrent_change(conn, people, page):
    browser = page("data/test/people")
    browser.click(".grid .line")
    browser.click("text=Edit")
    browser.until(".drawer textarea")
    people.get(0).update({"age": 1}).run(conn)
    browser.fill(".drawer textarea", '{"id": 0, "name": "Mine"}')
    browser.click("text=Save")
    assert "20 1" in browser.until(".drawer [role=alert]", "changed by someone else")
    assert people.get(0)["name"].run(conn) == "P0"
    browser.click("text=Save")
    browser.until(".drawer .tree", "Mine")
    assert people.get(0).run(conn) == {"id": 0, "name": "Mine"}


def test_user_is_created_with_permissions(server, conn, people, page):
    browser = page("users")
    browser.until("[aria-label=admin]", "Has all permissions")
    browser.click("text=User")
    browser.fill(".dialog input", "eve")
    browser.fill(".dialog [type=password]", "right")
    browser.click("text=Create")
    browser.fill(".dialog label:nth-of-type(2) select", "test")
    browser.click(".dialog [aria-label=Read] button")
    browser.click("text=Save")
    browser.until("[aria-label=eve] table", r"Database test\s+read")
    eve = r.connect(port=server.port, user="eve", password="right")
    assert people.count().run(eve) == 30
    with pytest.raises(ReqlPermissionError):
        people.delete().run(eve)
    browser.click("text=User")
    browser.fill(".dialog input", " eve ")
    browser.click("text=Create")
    browser.until(".dialog [role=alert]", "^A user named eve already exists")


def test_write_hook_is_added(conn, people, page):
    browser = page("data/test/people/settings")
    browser.click("text=Add a hook")
    paste(browser, "(context, before, after) => after.merg({seen: true})", ".dialog .editor")
    browser.click("text=Save")
    browser.until(".dialog [role=alert]", "ReQL has no term merg")
    paste(
        browser,
        "(context, before, after) => r.branch(after('age').gt(99), r.error('too old'), after)",
        ".dialog .editor",
    )
    browser.click("text=Save")
    browser.until("#main pre", "too old")
    with pytest.raises(ReqlOpFailedError, match="too old"):
        raise ReqlOpFailedError(people.insert({"id": 1000, "age": 100}).run(conn)["first_error"])


def test_issue_has_a_button_that_resolves_it(start, browser, tmp_path):
    server = start(command=without_automatic_backups())
    with server.connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, (tmp_path / "vault").as_uri(), state="awaiting backup")
        browser.open(f"{address(server)}/#/")
        browser.until("#main [role=alert]", "backup")
        browser.click("text=Back up now")
        browser.until(".dialog [role=status]", "Done in")
        browser.click("text=Close")
        browser.until_gone("#main [role=alert]")
        assert SYSTEM.table("backups").count().run(conn) == 1


def test_backups_page_lists_chains_and_consolidates_them(conn, people, page, tmp_path):
    add_vault(conn, tmp_path.as_uri())
    try:
        SYSTEM.table("backups").insert({"wait": True}).run(conn)
        browser = page("backups")
        browser.until("#main", "incremental")
        browser.click("text=Consolidate")
        browser.until(".dialog [role=status]", "Done in")
        browser.click("text=Close")
        browser.click("text=Full backup")
        browser.until(".dialog [role=status]", "Done in")
        kinds = SYSTEM.table("vault_contents").get("main")["images"]["kind"].run(conn)
        assert kinds == ["full", "incremental", "full", "full"]
    finally:
        SYSTEM.table("vaults").delete().run(conn)


def test_past_document_opens_with_a_custom_primary_key(conn, page):
    r.table_create("books", primary_key="isbn").run(conn)
    r.table("books").insert({"isbn": "1-23", "title": "Before"}).run(conn)
    timestamp = now()
    r.table("books").get("1-23").update({"title": "After"}).run(conn)
    browser = page(f"data/test/books?at={timestamp}")
    browser.click(".grid .line")
    browser.until(".drawer .tree", "Before")


def test_documents_are_found_by_any_field(conn, people, page):
    browser = page("data/test/people")
    browser.until(".grid .line")
    browser.fill(".content select", "field:name")
    browser.fill("[type=search]", "p1")
    browser.until("[role=status].muted", "^11 documents$")
    browser.fill(".content select", "field:age")
    browser.fill("[type=search]", "20..22")
    browser.until("[role=status].muted", "^3 documents$")


def test_revert_keeps_a_field_that_was_changed_and_changed_back(conn, people, page):
    people.get(5).update({"age": 99, "name": "Wrong"}).run(conn)
    for name in ("Other", "Wrong"):
        people.get(5).update({"name": name}).run(conn)
    browser = page("data/test/people?doc=5")
    browser.until(".versions li:nth-child(3)", "99")
    browser.click(".versions li:nth-child(3) button.link")
    browser.until(".dialog", "Conflicts")
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert people.get(5).run(conn) == {"id": 5, "age": 25, "name": "Wrong"}


def test_one_change_of_a_document_is_reverted(conn, people, page):
    """A field that was changed again is kept, unless only that field is reverted."""
    people.get(4).update({"age": 99, "name": "Wrong", "city": "Oslo"}).run(conn)
    people.get(4).update({"name": "Right"}).run(conn)
    browser = page("data/test/people?doc=4")
    browser.until(".versions li:nth-child(2)", "Wrong")
    browser.click(".versions li:nth-child(2) button.link")
    browser.until(".dialog", r"age[\s\S]*99[\s\S]*24[\s\S]*Conflicts[\s\S]*name[\s\S]*P4[\s\S]*Right")
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert people.get(4).run(conn) == {"id": 4, "age": 24, "name": "Right"}
    browser.until(".versions li:nth-child(3)", "99")
    browser.click(".versions li:nth-child(3) [aria-label='Revert name']")
    browser.click("text=Apply")
    browser.until_gone(".dialog")
    assert people.get(4).run(conn) == {"id": 4, "age": 24, "name": "P4"}
