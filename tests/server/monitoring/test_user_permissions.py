"""The report of a user's permissions agrees with what queries are allowed."""

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlPermissionError
from rewinddb.server.monitoring.user_permissions import permissions_of
from tests.reql.conftest import SmallWorld

SYSTEM = r.db("rethinkdb")


@pytest.mark.parametrize("setting", [None, True, False])
@pytest.mark.parametrize("inherited", [None, True, False])
def test_narrowest_scope_predicts_each_query(inherited, setting):
    world = SmallWorld()
    world.run(r.db_create("shop"))
    world.run(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    for name in ("granted", "plain"):
        world.run(r.db("shop").table_create(name))
    world.run(r.grant("ann", {"read": inherited, "write": True}))
    world.run(r.db("shop").grant("ann", {"config": inherited}))
    for table in (r.db("shop").table("granted"), SYSTEM.table("users")):
        world.run(table.grant("ann", {"read": setting, "config": setting}))
    report = permissions_of(world.data.catalog, world.system.definitions(), "ann")
    world.user = "ann"

    def is_allowed(query):
        try:
            world.run(query)
        except ReqlPermissionError:
            return False
        return True

    for name in ("granted", "plain"):
        table, listed = r.db("shop").table(name), report.get(f"shop.{name}", report.get("shop", report[""]))
        queries = {"config": table.config(), "read": table.count(), "write": table.insert({})}
        assert [one for one, query in queries.items() if is_allowed(query)] == [
            one for one in listed if one != "history"
        ]
    for name in ("users", "permissions", "user_credentials"):
        assert is_allowed(SYSTEM.table(name).count()) == ("read" in report[f"rethinkdb.{name}"])
