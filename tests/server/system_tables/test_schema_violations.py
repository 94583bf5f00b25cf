"""`schema_violations` counts exactly the rows for which a schema would be refused."""

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.server.system_tables.schema_violations import MAX_KEYS, MAX_PROBLEMS

T = r.table("t")
SCHEMA = {"required": ["n"], "properties": {"n": {"type": "number"}, "tags": {"items": {"type": "string"}}}}


def violations(schema=SCHEMA, table="t"):
    return r.db("rethinkdb").table("schema_violations").get(["test", table, schema])


@pytest.fixture(autouse=True)
def table(world):
    world.run(r.table_create("t"))


def test_repairing_the_listed_rows_lets_the_schema_be_set(world):
    world.run(T.insert([{"id": key, "n": key} for key in range(200)]))
    world.run(T.insert([{"id": "a"}, {"id": ["b", 1], "n": None}, {"id": "c", "n": "1"}]))
    found = world.run(violations())
    assert (found["checked"], found["rows"]) == (203, 3)
    assert [(one["rows"], one["keys"]) for one in found["problems"]] == [(2, [["b", 1], "c"]), (1, ["a"])]
    assert world.run(T.get_all(r.args(violations()["problems"].concat_map(r.row["keys"]))).delete())["deleted"] == 3
    assert world.run(violations().without("id")) == {"checked": 200, "rows": 0, "problems": []}


def test_lists_are_limited_but_the_count_is_complete(world):
    world.run(T.insert([{"id": key} for key in range(MAX_KEYS + 5)]))
    world.run(T.insert([{"id": f"k{at}", "n": 1, "tags": [""] * at + [1]} for at in range(MAX_PROBLEMS + 5)]))
    found = world.run(violations())
    assert (found["rows"], len(found["problems"])) == (MAX_KEYS + MAX_PROBLEMS + 10, MAX_PROBLEMS)
    assert (found["problems"][0]["rows"], len(found["problems"][0]["keys"])) == (MAX_KEYS + 5, MAX_KEYS)


@pytest.mark.parametrize("query", [violations("{"), violations(None), violations(table="missing")])
def test_bad_request_is_an_error(world, query):
    with pytest.raises(ReqlOpFailedError):
        world.run(query)


@pytest.mark.parametrize("withheld", ["read", "config"])
def test_permissions_of_setting_a_schema_are_required(world, withheld):
    world.run(r.db("rethinkdb").table("users").insert({"id": "anna", "password": False}))
    world.run(T.grant("anna", {"read": True, "config": True}))
    world.user = "anna"
    assert world.run(violations())["rows"] == 0
    world.user = "admin"
    world.run(T.grant("anna", {withheld: False}))
    world.user = "anna"
    with pytest.raises(ReqlPermissionError):
        world.run(violations())
