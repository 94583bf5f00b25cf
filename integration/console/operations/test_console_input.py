"""A field is empty, valid or invalid, and no action runs beside an invalid one."""

import re
import time
from datetime import UTC, datetime

import pytest
from rethinkdb import r

from integration.kit.console import capture, edit_cell, last_query, now, paste, type_keys
from integration.kit.vaults import SYSTEM, add_vault
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

SUBMIT = ".dialog footer button:last-child"
UNTIL = "#main .field:nth-child(2) [type=datetime-local]"
RECORD_WRITES = """const send = fetch;
window.writes = [];
window.fetch = (url, init) => {
  const query = init?.body instanceof Uint8Array ? new TextDecoder().decode(init.body) : '';
  const isPreview = /"dry_run":true|\\[1,\\[54,/.test(query); // its row is inserted and deleted
  if (/\\[1,\\[(5[3-8]|6[01]|7[56]|18[89]),/.test(query) && !isPreview) writes.push(query);
  return send(url, init);
}"""


def keys_of(moment):
    """The keys for a time in the American locale, without the last one: A or P."""
    return moment.strftime("%m%d%Y%I%M%S")


@pytest.fixture
def vault(conn, tmp_path):
    add_vault(conn, (tmp_path / "vault").as_uri())
    yield
    SYSTEM.table("vaults").delete().run(conn)


def test_half_typed_until_holds_up_the_undo(conn, page):
    r.table_create("items").run(conn)
    items = r.table("items")
    items.insert([{"id": n, "price": 1} for n in range(60)]).run(conn)
    for key in range(60):
        if key == 30:
            until = datetime.now(UTC)
            time.sleep(1.1)  # Until includes its whole second
        items.get(key).update({"price": 2}).run(conn, durability="soft")
    browser = page(f"time/{last_query(conn, each=False)}")
    browser.until(".undo-summary", "Undo 60 rows")
    type_keys(browser, UNTIL, keys_of(until))
    browser.js("document.activeElement.blur()")
    browser.until("#main .field [role=alert]", "Complete this time, or clear it")
    browser.until(".undo-summary", "Correct or clear the marked field")
    assert not browser.exists(".undo-summary button")
    browser.js("find(arguments[0]).scrollIntoView()", UNTIL)
    capture(browser, "half-typed-until")
    type_keys(browser, UNTIL, keys_of(until) + until.strftime("%p")[0])
    browser.press("Enter")
    browser.until(".undo-summary", "Undo 30 rows")
    browser.send("/refresh")
    browser.click("text=Undo 30 rows")
    browser.until("#main", "Done: 30 rows")
    assert items.order_by("id")["price"].run(conn) == [1] * 30 + [2] * 30


def test_selection_of_an_undo_survives_a_reload_and_back(conn, people, page):
    people.update({"age": 0, "name": "x"}).run(conn)
    query = last_query(conn)
    people.get(0).update({"age": 5}).run(conn)
    browser = page(f"time/{query}")
    browser.click(".undo-fields [aria-label=name]")
    browser.click(".conflicts [name=overwrite]")
    browser.until(".conflicts", "will be overwritten")
    browser.send("/refresh")
    browser.until(".undo-summary", "Undo 30 rows")
    browser.click("nav a[title=Logs]")
    browser.until("#main h1", "Logs")
    browser.send("/back")
    browser.until(".undo-fields", r"name\s+kept")
    browser.until(".conflicts", "will be overwritten")
    browser.click("text=Undo 30 rows")
    browser.until("#main", "Done: 30 rows")
    assert people.order_by("id").run(conn) == [{"id": n, "age": 20 + n, "name": "x"} for n in range(30)]
    for selection in ('{"unchecked":"name"}', '{"until":"soon"}', "{"):
        page(f"time/{query}?selection={selection}").until("#main", "selection in this URL is malformed")


def test_selection_of_a_restore_survives_a_reload(conn, people, page):
    timestamp = now()
    people.delete().run(conn)
    browser = page(f"time?at={timestamp}")
    browser.click("#main a.main + button")
    browser.until(".dialog option:nth-child(3)")
    browser.fill(".dialog select", "test.people")
    browser.click("text=In place")
    browser.fill(".dialog [name=where]", "name=P3")
    browser.send("/refresh")
    browser.until(".dialog [aria-live]", "to insert: 1,")
    browser.click("text=New tables")
    browser.until(".dialog .field [role=alert]", "Conditions apply only in place")
    browser.click("text=In place")
    browser.click("text=Replace")
    browser.until(".dialog", "1 inserted")
    assert people["id"].coerce_to("array").run(conn) == [3]


# The page, the buttons that open the form, valid values, and then a field with its unfinished text.
FORMS = {
    "database": ("data", ["text=Database"], {}, "name", "my db"),
    "table": ("data", ["[aria-label='New table in test']"], {"name": "t"}, "key", " "),
    "database name": ("data", ["[aria-label='Actions for test']", "text=Rename"], {}, "name", "a.b"),
    "mail target": ("cluster", ["text=Add a target"], {"kind": "mail", "name": "a", "url": "smtp://x"}, "to", ","),
    "index": ("data/test/people/indexes", ["text=Index"], {"field": "age"}, "name", " "),
    "expiry": ("data/test/people/settings", ["text=Set up"], {}, None, ""),
    "user": ("users", ["text=User"], {"password": "x"}, "id", " "),
    "password": ("users", ["text=Set password"], {}, "password", ""),
    "grant": ("users", ["text=Set permissions", "[aria-label=Read] button"], {}, None, ""),
    "vault": ("backups", ["text=Add a vault"], {"name": "b", "url": "/nowhere"}, "days", "1e"),
    "schedule": ("backups", ["text=Add"], {}, "clock", "03"),
    "branch": ("branches", ["text=New branch"], {}, "name", "-a"),
    "invitation": ("cluster", ["text=Invite a server"], {}, "hours", "-"),
    "alert target": ("cluster", ["text=Add a target"], {"name": "a"}, "url", " "),
    "replication": ("cluster", ["text=Replicate a RethinkDB"], {"url": "127.0.0.1:1"}, "only", ","),
    "restore": ("time?at={now}", ["#main a.main + button"], {}, "suffix", "_a b"),
}


@pytest.mark.parametrize("form", FORMS)
def test_half_typed_field_is_flagged_and_nothing_is_sent(form, conn, people, vault, page):
    path, buttons, valid, name, text = FORMS[form]
    people.index_create("name").run(conn)
    SYSTEM.table("users").insert({"id": "eve", "password": False}, conflict="replace").run(conn)
    browser = page(path.format(now=now()))
    browser.js(RECORD_WRITES)
    for button in buttons:
        browser.click(button)
    for field, value in valid.items():
        browser.fill(f".dialog [name={field}]", value)
    if name:
        browser.fill(f".dialog [name={name}]", "")
        type_keys(browser, f".dialog [name={name}]", text)
    browser.js("find('.dialog form').requestSubmit()")
    browser.until(".dialog .field:has([aria-invalid=true]) [role=alert]", r"\w")
    assert "undefined" not in browser.text(".dialog")
    capture(browser, f"invalid-{form.replace(' ', '-')}")
    assert browser.js("return writes") == []


@pytest.mark.parametrize(
    ("path", "button", "text", "error"),
    [
        ("data/test/people", "Document", '{"id": 99', "Expected a comma"),
        ("data/test/people", "Document", "null", "Write a document in"),
        ("data/test/people/settings", "Add a schema", '{"required": [', "Expected a value"),
        ("data/test/people?doc=1", "Edit", '{"id": 1, "age":', "Expected a value"),
        ("data/test/people/settings", "Add a hook", "(context, before, after) => ", r"\w"),
    ],
)
def test_half_typed_text_is_refused(path, button, text, error, people, page):
    browser = page(path)
    browser.js(RECORD_WRITES)
    browser.click(f"text={button}")
    if "hook" in button:
        paste(browser, text, ".dialog .editor")
    else:
        browser.fill("dialog textarea", text)
    browser.click("dialog footer .main")
    browser.until("dialog .error", error)
    assert browser.js("return writes") == []


def test_half_typed_fields_outside_dialogs(conn, people, page):
    browser = page("explore")
    paste(browser, "r.table('people').insert({})")
    type_keys(browser, "#main [type=datetime-local]", "0302")
    browser.click(".explore .button.main")
    browser.until("#main .field [role=alert]", "Complete this time")
    capture(browser, "half-typed-explore")

    browser = page(f"time?from={now()}")
    browser.until("#main", "What changed")
    type_keys(browser, UNTIL, "0302")
    browser.until("#main .field [role=alert]", "Complete this time")
    wait_until(lambda: "What changed" not in browser.text("#main"))
    capture(browser, "half-typed-compare")
    browser.press("Escape")
    browser.until("#main", "What changed")

    browser = page(f"time?at={now()}")
    type_keys(browser, "#main [type=datetime-local]", "\ue003")  # Backspace
    browser.until("#main [inert]", "Restore")

    browser = page("time")
    type_keys(browser, "#main [type=datetime-local]", [*"0302", "Enter"])
    browser.until("#main .field [role=alert]", "Complete this time")
    assert browser.js("return location.hash") == "#/time"

    browser = page("data/test/people")
    browser.click("text=Condition")
    browser.fill(".condition [aria-label=Field]", "age")
    browser.until(".condition [role=alert]", "Not applied without a value")
    assert browser.js("return find('text=Export').disabled")
    capture(browser, "half-typed-condition")

    browser = page("data/test/people/settings")
    browser.fill(".content form input", "two words")
    browser.click(".content form button")
    browser.until(".content form [role=alert]", "Use only letters")
    capture(browser, "half-typed-rename")
    browser.click("text=Erase rows …")
    browser.fill(".dialog textarea", "1")
    browser.fill(".dialog [name=confirm]", "test.peo")
    browser.until(".dialog .preview", "1 current row")
    assert browser.js("return find(arguments[0]).disabled", SUBMIT)

    browser = page("time/writes")
    browser.fill("[aria-label=Tags]", "request")
    browser.until("#main .field [role=alert]", "A tag is NAME=VALUE")
    capture(browser, "half-typed-tag")
    assert people.count().run(conn) == 30


def test_half_typed_login_is_flagged_and_not_sent(conn, page):
    SYSTEM.table("users").insert({"id": "eve", "password": " right "}).run(conn)
    browser = page("login")
    browser.js("const send = fetch; window.sent = []; window.fetch = (url, init) => (sent.push(url), send(url, init))")
    browser.fill("[name=password]", " right ")
    browser.fill("[name=user]", " ")
    browser.press("Enter")
    browser.until(".field:has([name=user][aria-invalid=true]) [role=alert]", "Fill in this field")
    capture(browser, "invalid-login")
    assert "./session" not in browser.js("return sent")
    browser.fill("[name=user]", "eve ")
    browser.click("text=Log in")
    browser.until("[aria-label='User eve']")
    assert browser.js("return sent").count("./session") == 1


def test_half_typed_confirmation_drops_nothing(conn, people, page):
    browser = page("data/test/people/settings")
    browser.js(RECORD_WRITES)
    browser.click("text=Drop this table")
    type_keys(browser, ".dialog [name=name]", [*"peopl", "Enter"])
    browser.js("find('.dialog form').requestSubmit()")
    assert browser.js("return [find(arguments[0]).disabled, writes]", SUBMIT) == [True, []]


@pytest.mark.parametrize(
    ("field", "keys", "shown"),
    [
        (".fields [type=datetime-local]", "0302", "Complete this time"),
        ("[aria-label=Tags]", "request=", "A tag is NAME=VALUE"),
        ("[aria-label='Rows where']", "name", "A condition is FIELD=VALUE"),
    ],
)
def test_half_typed_selection_holds_up_the_undo(field, keys, shown, conn, people, page):
    people.update({"age": 0}).run(conn)
    browser = page(f"time/{last_query(conn)}")
    browser.until(".undo-summary", "Undo 30 rows")
    type_keys(browser, field, keys)
    browser.js("document.activeElement.blur()")
    browser.until("#main .field [role=alert]", shown)
    assert not browser.exists(".undo-summary button")
    capture(browser, f"half-typed-undo-{keys.rstrip('=')}")


def test_click_on_undo_does_not_overtake_a_condition_that_was_just_typed(conn, people, page):
    people.update({"age": 0}).run(conn)
    browser = page(f"time/{last_query(conn)}")
    browser.until(".undo-summary", "Undo 30 rows")
    type_keys(browser, "[aria-label='Rows where']", "name=P3")
    browser.double_click_with_mouse(".undo-summary button")
    browser.until(".undo-summary", "Undo 1 row")
    assert people["age"].distinct().run(conn) == [0]


def test_half_typed_condition_holds_up_a_restore_an_erasure_and_a_comparison(people, page):
    unclosed, rule = 'name="P1', "A condition is FIELD=VALUE"
    browser = page(f"time?at={now()}")
    browser.js(RECORD_WRITES)
    browser.click("#main a.main + button")
    browser.click("text=In place")
    browser.fill(".dialog [name=where]", unclosed)
    browser.until(".dialog .field [role=alert]", rule)
    browser.until(".dialog [aria-live] :is(.error, strong)")
    browser.js("find('.dialog form').requestSubmit()")
    capture(browser, "half-typed-where")
    assert browser.js("return writes") == []

    browser = page("data/test/people/settings")
    browser.js(RECORD_WRITES)
    browser.click("text=Erase rows …")
    browser.click("text=By field")
    browser.fill(".dialog [name=where]", "name=P2 " + unclosed)
    browser.fill(".dialog [name=confirm]", "test.people")
    browser.until(".dialog .field [role=alert]", rule)
    browser.until_gone("text=Reading the history …")
    browser.js("find('.dialog form').requestSubmit()")
    capture(browser, "half-typed-erasure")
    assert browser.js("return writes") == []

    browser = page(f"time?from={now()}")
    browser.until("#main", "What changed")
    browser.fill("[aria-label='Rows where']", unclosed)
    browser.until("#main .field [role=alert]", rule)
    wait_until(lambda: "What changed" not in browser.text("#main"))


def test_comparison_ends_at_the_typed_time_and_keeps_its_start(conn, people, page):
    start = now()
    browser = page(f"time?at={start}")
    browser.click("text=Compare")
    browser.until("#main", "No table differs")
    people.get(0).delete().run(conn)
    time.sleep(1.1)
    end = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S")  # later than the timeline
    people.get(1).delete().run(conn)
    browser.fill(UNTIL, end)
    browser.until("#main [data-label=Deleted]", "^1$")
    capture(browser, "compare-until")
    address = browser.js("return location.hash")
    browser.click("text=Point in time")
    browser.until("#main .pill.past", "test.people")
    browser.click("text=Compare")
    assert sorted(browser.js("return location.hash").split("?")[1].split("&")) == sorted(
        address.split("?")[1].split("&")
    )
    browser.click("#main .fields button:last-child")
    browser.until(".dialog [aria-live]", "to insert: 30")


def test_future_time_is_explained(people, page):
    browser = page("time?at=2999-01-01T00:00:00Z")
    assert "clock_leap" not in browser.until("#main .error", "(?s)in the future: the server's time is.*earlier time")
    capture(browser, "future-time")


@pytest.mark.parametrize("scope", ["test.people", "rethinkdb"])
def test_permission_that_is_chosen_before_its_scope_is_granted(scope, conn, people, page):
    SYSTEM.table("users").get("eve").delete().run(conn)
    SYSTEM.table("users").insert({"id": "eve", "password": False}).run(conn)
    browser = page("users")
    browser.click("text=Set permissions")
    browser.click(".dialog [aria-label=Read] button")
    browser.until(".dialog [name=scope]", "test.people")
    browser.fill(".dialog [name=scope]", scope)
    browser.click(SUBMIT)
    browser.until_gone(".dialog")
    [grant] = SYSTEM.table("permissions").filter({"user": "eve"}).run(conn)
    assert ".".join(filter(None, (grant["database"], grant.get("table")))) == scope
    assert grant["permissions"] == {"read": True}


def test_cell_takes_the_type_of_its_column(conn, page):
    r.table_create("places").run(conn)
    places, noon = r.table("places"), r.iso8601("2026-03-01T12:00:00Z")
    places.insert([{"id": 0, "at": None}, {"id": 1, "at": noon, "zip": "10115"}]).run(conn)
    browser = page("data/test/places")
    edit_cell(browser, 0, "at", "tomorrow")
    browser.until(".grid [role=alert]", "Write a time")
    browser.fill(".grid input", "2026-03-01T12:00:00Z")
    browser.press("Enter")
    browser.until(".toasts", "Saved at as a time")
    edit_cell(browser, 0, "zip", "10117")
    browser.until(".toasts", "Saved zip as a string")
    assert places.get(0).eq({"id": 0, "at": noon, "zip": "10117"}).run(conn)
    edit_cell(browser, 1, "at", "2026-03-01T13:00:00+01:00")
    browser.until(".grid [role=alert]", "Nothing was changed")
    capture(browser, "offset-only")


def test_new_offset_is_stored_or_said_to_be_no_change(conn, people, page):
    people.get(0).update({"at": r.iso8601("2026-03-01T12:00:00Z")}).run(conn)
    browser = page("data/test/people?doc=0")
    browser.click("text=Edit")
    browser.until(".drawer textarea")
    text = re.sub(r"T12:00[^\"]*", "T13:00:00+01:00", browser.js("return find('.drawer textarea').value"))
    browser.fill(".drawer textarea", text)
    browser.click("text=Save")
    browser.until(".drawer .error", "Nothing was changed.*only in their offset")
    assert people.get(0)["at"].timezone().run(conn) == "+00:00"
    browser.fill(".drawer textarea", text.replace("P0", "Ann"))
    browser.click("text=Save")
    browser.until(".drawer .tree", "Ann")
    assert people.get(0)["at"].timezone().run(conn) == "+01:00"


def test_range_of_dates_finds_date_strings_in_an_index(conn, page):
    r.table_create("days").run(conn)
    days = r.table("days")
    texts = [f"2026-03-{day:02}{clock}" for day in range(1, 10) for clock in ("", "T12:00")]
    days.insert([{"day": text} for text in texts] + [{"day": r.iso8601("2026-03-02T12:00:00Z")}]).run(conn)
    r.expr([days.index_create("day"), days.index_wait()]).run(conn)
    for look_in in ("index", "field"):
        for value, count in (("2026-03-01..2026-03-05", 11), ("2026-03-08..", 4), ("..2026-03-01", 2)):
            page(f"data/test/days?{look_in}=day&value={value}").until("[role=status].muted", f"^{count} documents$")
    browser = page("data/test/days?index=day&value=2026-03-01..2026-03-05&order=down")
    browser.until("#row-0", "2026-03-05T12:00")


def test_refused_vault_can_be_added_once_it_is_repaired(conn, page, tmp_path):
    (tmp_path / "disk").write_text("a file")
    browser = page("backups")
    browser.click("text=Add the first vault")
    browser.fill(".dialog [name=url]", f" {tmp_path}/disk/vault ")
    browser.click(SUBMIT)
    browser.until(".dialog .field [role=alert]", "disk/vault")
    (tmp_path / "disk").unlink()
    (tmp_path / "disk").mkdir()
    browser.click(SUBMIT)
    browser.until(".dialog [role=status]", "Done in")
    [removed] = SYSTEM.table("vaults").delete(return_changes=True)["changes"].run(conn)
    assert removed["old_val"]["url"] == f"file://{tmp_path}/disk/vault"
