"""Which rights each write through a system table needs: with all of them it is done, with any one less it is refused.

One rule: a new way to write through a system table gets a line in WRITES.
"""

from __future__ import annotations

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

Right = tuple[Any, str]


def on(table: Any, *more: Right) -> tuple[Right, ...]:
    """Reading and writing a system table, and what the change itself needs."""
    return (table, "read"), (table, "write"), *more


WRITES: dict[str, tuple[Any, tuple[Right, ...]]] = {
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


class Town(SmallWorld):
    """A world with two users, two tables and another database; `as_ann` runs a query as one of the users."""

    def __init__(self, rights: tuple[Right, ...]) -> None:
        super().__init__()
        self.make_table("t", [{"id": 1}])
        self.make_table("u", [])
        self.run(r.db_create("other"))
        self.run(USERS.insert([{"id": name, "password": False} for name in ("ann", "eve")]))
        self.run(r.grant("eve", {"read": False}))
        for place, permission in rights:
            self.run(place.grant("ann", {permission: True}))

    def as_ann(self, query: Any) -> Any:
        self.user = "ann"
        try:
            return self.run(query)
        finally:
            self.user = "admin"


@pytest.mark.parametrize("name", WRITES)
def test_a_write_needs_each_of_its_rights(name: str) -> None:
    query, rights = WRITES[name]
    for place, permission in rights:
        town = Town(rights)
        town.run(place.grant("ann", {permission: False}))
        before = town.machine.catalog.revision
        with pytest.raises(ReqlPermissionError, match=f"`ann` does not have the required `{permission}`"):
            town.as_ann(query)
        assert town.machine.catalog.revision == before
    town = Town(rights)
    before = town.machine.catalog.revision
    assert not town.as_ann(query).get("errors")
    assert town.machine.catalog.revision > before


@pytest.mark.parametrize("name", ["user_credentials", "_debug_scratch"])
def test_some_tables_are_for_admin_alone_whatever_is_granted(name: str) -> None:
    table = SYSTEM.table(name)
    town = Town(on(table, (SYSTEM, "read"), (SYSTEM, "write"), (SYSTEM, "config"), ANYWHERE))
    queries: list[Callable[[], Any]] = [lambda: table.insert({"id": "eve"}), lambda: table, lambda: table.delete()]
    for query in queries:
        with pytest.raises(ReqlPermissionError, match="`admin`"):
            town.as_ann(query())
