"""Formatting and redaction of queries in the server log."""

from typing import Any

import pytest
from rethinkdb import r
from rethinkdb.ast import Table

from rewinddb.proxy.query_log import MAX_CHARACTERS, MAX_LOGGED_QUERY_BYTES, QueryLog
from tests.proxy.query_bodies import body_of

SECRET = "hunter2"
QUERIES = [
    (r.table("users").get(SECRET), 'r.table("users").get(...)'),
    (r.db("a").table("users").insert({"password": SECRET}), 'r.db("a").table("users").insert({...})'),
    (r.table("t").filter(lambda row: row["name"] == SECRET), 'r.table("t").filter(x => x("name").eq(...))'),
    (r.expr([SECRET, r.now()]), "[...]"),
    (r.expr({SECRET: r.now()}), "{...}"),
    (r.table('evil"\n2026-01-01 error'), 'r.table("evil\\"\\n2026-01-01 error")'),
]


@pytest.mark.parametrize(("query", "text"), QUERIES, ids=range(len(QUERIES)))
def test_names_are_logged_and_literals_redacted(query: Any, text: str) -> None:
    assert QueryLog().text(body_of(query)) == text


def test_literals_are_logged_when_enabled() -> None:
    log = QueryLog(shows_data=True)
    assert log.text(body_of(r.table("users").get(SECRET))) == f'r.table("users").get("{SECRET}")'
    assert log.text(body_of(r.expr([1, 2]))) == "[1, 2]"


SYSTEM = r.db("rethinkdb")
NEW = {"name": SECRET}  # no field name marks it as secret
SECRET_QUERIES = [
    SYSTEM.table("users").get("admin").update({"password": SECRET}),
    SYSTEM.table("users").get("admin").update(r.object("pass" + "word", SECRET)),
    SYSTEM.table("vaults").insert(NEW),
    r.expr([NEW]).for_each(lambda row: SYSTEM.table("users").insert(row)),
    r.do(SYSTEM, lambda system: Table(system, "users").insert(NEW)),
    r.db(r.expr("rethink") + "db").table("users").insert(NEW),
    r.db("a").table("t").insert(r.http("http://x/", auth={"user": "a", "pass": SECRET})),
    r.http(f"http://x/?key={SECRET}"),
    r.table("members").filter({"password": SECRET}),
    r.table("members").filter(r.row["api_key"] == SECRET),
    r.table("members").get(SECRET).update({"TOKEN": "x"}),
]


@pytest.mark.parametrize("query", SECRET_QUERIES, ids=range(len(SECRET_QUERIES)))
def test_possible_secrets_are_always_redacted(query: Any) -> None:
    text = QueryLog(shows_data=True).text(body_of(query))
    assert SECRET not in text
    assert text == QueryLog().text(body_of(query))


def test_default_system_database_is_redacted() -> None:
    log = QueryLog(shows_data=True)
    query = r.table("users").insert(NEW)
    assert SECRET in log.text(body_of(query, db=r.db("a")))
    assert SECRET not in log.text(body_of(query, db=SYSTEM))


def test_escaped_field_names_are_recognized() -> None:
    log = QueryLog(shows_data=True)
    assert log.text(rb'[1,[56,[[15,["t"]],{"p\u0061ssword":"x"}]],{}]') == 'r.table("t").insert({...})'
    assert log.text(rb'[1,[56,[[15,["t"]],{"caf\u00e9":"x"}]],{}]') == r'r.table("t").insert({"caf\u00e9": "x"})'


def test_malformed_or_large_query_is_logged_by_size() -> None:
    log = QueryLog()
    assert log.text(b"[1,[999,[]]]") == "a malformed query of 12 bytes"
    assert log.text(b"x" * (MAX_LOGGED_QUERY_BYTES + 1)) == f"a query of {MAX_LOGGED_QUERY_BYTES + 1} bytes"
    assert len(log.text(body_of(r.add(*[r.table("t" * 90).count()] * 30)))) == MAX_CHARACTERS + 3


def test_user_and_address_are_logged() -> None:
    assert QueryLog().name("ann\n", ("::1", 9), body_of(r.now())) == 'r.now() (user "ann\\n" from ::1:9)'


def test_label_and_tags_are_logged_on_one_line() -> None:
    body = body_of(r.table("t").insert("x" * MAX_LOGGED_QUERY_BYTES), query_label="report", tags={"user": "a\nb"})
    assert QueryLog().name("app", ("10.0.0.1", 5), body) == (
        f'report: a query of {len(body)} bytes (user "app" from 10.0.0.1:5, tags {{"user": "a\\nb"}})'
    )
    invalid = body_of(r.now(), query_label="a\nb")
    assert QueryLog().name("app", ("10.0.0.1", 5), invalid) == 'r.now() (user "app" from 10.0.0.1:5)'
