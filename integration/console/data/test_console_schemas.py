"""The editors mark a syntax error, and a refused schema leads to the documents that do not match."""

import pytest
from rethinkdb import r

from integration.kit.console import capture, people  # noqa: F401
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

MISTAKES = {
    '{\n  "a": 1\n  "b": 2\n}': (2, "column 9: Expected a comma or }"),
    '{\n  "a": [1,\n 2,\n]}': (3, "Remove the comma"),
    "{\n  a: 1\n}": (2, "field name in double quotes"),
    '{"at": Date("2026-03-01"),\n "b": Date("2026-02-30")}': (2, "not a valid time"),
    '{"a": "\\d"}': (1, "invalid escape"),
    '{\n\n"a": "open\n}': (3, "no closing quote"),
}


def test_document_editor_marks_the_line_of_a_syntax_error(conn, people, page):  # noqa: F811
    browser = page("data/test/people?doc=0")
    browser.click("text=Edit")
    for text, (line, reason) in MISTAKES.items():
        browser.fill(".drawer textarea", text)
        browser.until(".syntax", f"^Line {line},.*{reason}")
        assert browser.js("return find('.json-area mark').textContent") == text.splitlines()[line - 1] + "\n"
    browser.click("text=Save")
    browser.until(".drawer [role=alert]", "^Line 3, column 6")
    capture(browser, "document-syntax")

    long_text = '{"a": [\n' + "1,\n" * 200 + "oops]}"
    browser.fill(".drawer textarea", long_text)
    browser.until(".syntax", "^Line 202,")
    browser.js("find('.json-area').scrollTop = 0")
    browser.click(".syntax button")
    assert browser.js("return document.activeElement.selectionStart") == long_text.index("oops")
    assert browser.js("return find('.json-area').scrollTop") > 3000


def test_refused_schema_counts_and_opens_the_documents(conn, people, page):  # noqa: F811
    people.get(3).update({"name": None}).run(conn)
    browser = page("data/test/people/settings")
    browser.click("text=Add a schema")
    scrolling = "return ['html', '#main', '.content'].filter(one => find(one).scrollHeight > find(one).clientHeight)"
    browser.emulate(1400, 600)
    assert browser.js(scrolling) == [".content"]
    browser.fill(".dialog textarea", '{\n  "required": [name]\n}')
    browser.until(".syntax", "^Line 2, column 16")
    capture(browser, "schema-syntax")
    browser.fill(".dialog textarea", '{"properties": {"name": {"type": "string"}, "age": {"maximum": 37}}}')
    browser.click(".dialog .main")
    browser.until(".violations", "13 of 30 documents do not match")
    capture(browser, "schema-violations")
    assert not browser.exists(".violations [title='29']")
    browser.click("text=Show more")
    browser.until(".violations [title='29']")
    people.filter(r.row["age"] > 37).delete().run(conn)
    browser.click(".violations li:last-child .link")
    browser.until(".drawer", "age: 23")
    browser.js("[...document.querySelectorAll('.drawer button')].find(one => one.innerText === 'Edit').click()")
    browser.fill(".drawer textarea", '{"id": 3, "name": "P3"}')
    browser.click(".drawer footer .main")
    browser.until(".dialog", "All documents match now")
    browser.click(".drawer [aria-label=Close]")
    browser.click(".dialog .main")
    wait_until(lambda: "schema" in people.config().run(conn))
