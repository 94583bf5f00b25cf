"""Each write to a system table succeeds with all of its permissions, and fails if any one is missing.

Add every new kind of write to WRITES.
"""

from collections.abc import Callable
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlPermissionError
from tests.reql.conftest import DATABASE, SmallWorld

SYSTEM = r.db("rethinkdb")
USERS, PERMISSIONS = SYSTEM.table("users"), SYSTEM.table("permissions")
DATABASES, TABLES = SYSTEM.table("db_config"), SYSTEM.table("table_config")
SERVERS, CLUSTER = SYSTEM.table("server_config"), SYSTEM.table("cluster_config")
TEST, OTHER = r.db("test"), r.db("other")
T, U = TEST.table("t"), TEST.table("u")
IN_TEST, IN_OTHER, IN_T, IN_U, ANYWHERE = (
    (TEST, "config"),
    (OTHER, "config"),
    (T, "config"),
    (U, "config"),
    (r, "config"),
)
T_ROW, TEST_ROW = TABLES.filter({"name": "t"}), DATABASES.filter({"name": "test"})

Grant = tuple[Any, str]


def on(table: Any, *more: Grant) -> tuple[Grant, ...]:
    """Reading and writing a system table, and what the change itself needs."""
    return (table, "read"), (table, "write"), *more


WRITES: dict[str, tuple[Any, tuple[Grant, ...]]] = {
    "a new user": (USERS.insert({"id": "bob", "password": False}), on(USERS)),
    "another's password": (USERS.get("eve").update({"password": "mine"}), on(USERS)),
    "a user is deleted": (USERS.get("eve").delete(), on(USERS)),
    "grant": (r.grant("eve", {"read": True}), on(PERMISSIONS)),
    "grant to oneself": (r.grant("ann", {"connect": True}), on(PERMISSIONS)),
    "grant on a database": (TEST.grant("eve", {"read": True}), on(PERMISSIONS)),
    "grant on a table": (T.grant("eve", {"read": True}), on(PERMISSIONS)),
    "a row of permissions": (
        PERMISSIONS.insert({"id": ["eve", DATABASE], "permissions": {"read": True}}),
        on(PERMISSIONS),
    ),
    "permissions are changed": (PERMISSIONS.get(["eve"]).update({"permissions": {"write": True}}), on(PERMISSIONS)),
    "permissions are deleted": (PERMISSIONS.get(["eve"]).delete(), on(PERMISSIONS)),
    "a new database": (DATABASES.insert({"name": "new"}), on(DATABASES, ANYWHERE)),
    "a database gets another name": (TEST_ROW.update({"name": "new"}), on(DATABASES, IN_TEST)),
    "the same by its config": (TEST.config().update({"name": "new"}), on(DATABASES, IN_TEST)),
    "a database is dropped": (TEST_ROW.delete(), on(DATABASES, IN_TEST, IN_T, IN_U)),
    "a new table": (TABLES.insert({"name": "new", "db": "test"}), on(TABLES, IN_TEST)),
    "a table is changed": (T_ROW.update({"durability": "soft"}), on(TABLES, IN_T)),
    "a table is changed by its config": (T.config().update({"durability": "soft"}), on(TABLES, IN_T)),
    "a table gets another name": (T_ROW.update({"name": "new"}), on(TABLES, IN_T)),
    "a table is moved": (T_ROW.update({"db": "other"}), on(TABLES, IN_T, IN_OTHER)),
    "a table is dropped": (T_ROW.delete(), on(TABLES, IN_T)),
    "a server's settings": (SERVERS.update({"tags": ["new"]}), on(SERVERS)),
    "the cluster's settings": (CLUSTER.update({"heartbeat_timeout_secs": 20}), on(CLUSTER)),
}


class TwoUserWorld(SmallWorld):
    """A test server with two users, two tables and another database. `as_ann` runs a query as one of the users."""

    def __init__(self, grants: tuple[Grant, ...]) -> None:
        super().__init__()
        self.make_table("t", [{"id": 1}])
        self.make_table("u", [])
        self.run(r.db_create("other"))
        self.run(USERS.insert([{"id": name, "password": False} for name in ("ann", "eve")]))
        self.run(r.grant("eve", {"read": False}))
        for scope, permission in grants:
            self.run(scope.grant("ann", {permission: True}))

    def as_ann(self, query: Any) -> Any:
        self.user = "ann"
        try:
            return self.run(query)
        finally:
            self.user = "admin"


@pytest.mark.sampled
@pytest.mark.parametrize("name", WRITES)
def test_write_needs_each_permission(name: str) -> None:
    query, grants = WRITES[name]
    for scope, permission in grants:
        world = TwoUserWorld(grants)
        world.run(scope.grant("ann", {permission: False}))
        before = world.machine.catalog.revision
        with pytest.raises(ReqlPermissionError, match=f"`ann` does not have the required `{permission}`"):
            world.as_ann(query)
        assert world.machine.catalog.revision == before
    world = TwoUserWorld(grants)
    before = world.machine.catalog.revision
    assert not world.as_ann(query).get("errors")
    assert world.machine.catalog.revision > before


@pytest.mark.parametrize("name", ["user_credentials", "_debug_scratch"])
def test_admin_only_tables_ignore_grants(name: str) -> None:
    table = SYSTEM.table(name)
    world = TwoUserWorld(on(table, (SYSTEM, "read"), (SYSTEM, "write"), (SYSTEM, "config"), ANYWHERE))
    queries: list[Callable[[], Any]] = [lambda: table.insert({"id": "eve"}), lambda: table, lambda: table.delete()]
    for query in queries:
        with pytest.raises(ReqlPermissionError, match="`admin`"):
            world.as_ann(query())
