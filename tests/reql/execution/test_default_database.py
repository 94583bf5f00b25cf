"""A connection's default database is resolved only by terms that do not name one.

RethinkDB evaluates the `db` option lazily (db_term.cc), so a program can connect with the name of a database that it is
about to create.
"""

import pytest
from rethinkdb import r

ABSENT = r.db("absent")
ROWS = [{"id": 1}, {"id": 2}]
ELSEWHERE = r.db("test").table("t")


@pytest.mark.parametrize(
    ("query", "value"),
    [
        (ELSEWHERE.get(1), {"id": 1}),
        (ELSEWHERE.order_by(index="id"), ROWS),
        (ELSEWHERE.count(), 2),
        (ELSEWHERE.insert({"id": 3})["inserted"], 1),
        (ELSEWHERE.get(1).update({"a": 1})["replaced"], 1),
        (ELSEWHERE.eq_join("id", ELSEWHERE).count(), 2),
        (r.db("test").table(r.args(["t"])).count(), 2),
        (r.db("test").table_list(), ["t"]),
        (r.db("test").table_create("u")["tables_created"], 1),
        (r.db("test").table_drop("t")["tables_dropped"], 1),
        (r.db_create("absent")["dbs_created"], 1),
        (r.db_list(), ["rethinkdb", "test"]),
        (r.db("rethinkdb").table("db_config")["name"], ["test"]),
    ],
)
def test_missing_default_database_is_ignored_if_another_is_named(run, table, query, value):
    table("t", ROWS)
    assert run(query, db=ABSENT) == value


@pytest.mark.parametrize(
    "query",
    [
        r.table("t"),
        r.table("t").get(1),
        r.table("t").insert({}),
        r.table_list(),
        r.table_create("t"),
        r.table_drop("t"),
    ],
)
def test_missing_default_database_fails_queries_that_use_it(failure, query):
    kind, message, _ = failure(query, db=ABSENT)
    assert (kind, message) == ("ReqlOpFailedError", "Database `absent` does not exist.")


def test_default_database_is_found_once_created(run, table):
    table("t", ROWS)
    assert run(r.db_create("absent"), db=ABSENT)["dbs_created"] == 1
    assert run(r.table_create("mine"), db=ABSENT)["tables_created"] == 1
    assert run(r.table_list(), db=ABSENT) == ["mine"]
    assert run(r.table("mine").insert({"id": 1}), db=ABSENT)["inserted"] == 1
    assert run(r.table_list()) == ["t"]
