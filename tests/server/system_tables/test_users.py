"""The system tables users, user_credentials and permissions."""

from collections.abc import Callable
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest
from rethinkdb import r
from twisted.internet import threads
from twisted.internet.defer import maybeDeferred

from rewinddb.model import users
from rewinddb.model.documents import to_datum
from rewinddb.model.users import UserGrants
from rewinddb.proxy.auth import DEFAULT_ITERATIONS, Credential, make_credential
from rewinddb.server.system_tables.table import system_table_uuid
from rewinddb.server.system_tables.users import CHEAP_ITERATIONS, MAX_ITERATIONS, MAX_LIMIT, derive_in_thread
from tests.reql.conftest import DATABASE, SmallWorld
from tests.user_documents import user_effect

SYSTEM = r.db("rethinkdb")
USERS = SYSTEM.table("users")
CREDENTIALS = SYSTEM.table("user_credentials")
PERMISSIONS = SYSTEM.table("permissions")
SYSTEM_DB_UUID = "b99b9572-8e53-5fef-9a2b-5e6aba3edf1c"
USERS_UUID = system_table_uuid("users")


LATIN1 = to_datum(make_credential("Schlüssel", 1).to_document())["latin1"]


@pytest.fixture(autouse=True)
def _people(world: SmallWorld) -> None:
    world.make_table("t", [])
    world.apply(user_effect("admin"), user_effect("ann"))


def credential(world: SmallWorld, user: str) -> Credential:
    return Credential.from_document(users.USERS.get(world.machine.catalog, user))


def test_set_keep_and_unset_a_password(world: SmallWorld) -> None:
    assert world.run(USERS.insert({"id": "bob", "password": "secret"}))["inserted"] == 1
    assert credential(world, "bob").matches("secret")
    assert world.run(USERS.get("bob")) == {"id": "bob", "password": True}
    assert world.run(USERS.get("bob").update({"password": True}))["unchanged"] == 1
    assert credential(world, "bob").matches("secret")
    assert world.run(USERS.get("bob").update({"password": {"password": "new", "iterations": 5}}))["replaced"] == 1
    assert (credential(world, "bob").iterations, credential(world, "bob").matches("new")) == (5, True)
    assert world.run(USERS.get("bob").update({"password": False}))["replaced"] == 1
    assert credential(world, "bob").matches("")
    assert world.run(USERS.get("bob").delete())["deleted"] == 1
    assert world.run(USERS.order_by("id")["id"]) == ["admin", "ann"]


def test_locked_user_has_a_null_password_until_set(world: SmallWorld) -> None:
    world.apply(user_effect("bob", password="nobody knows", is_locked=True))
    bob = USERS.get("bob")
    assert world.run(bob) == {"id": "bob", "password": None}
    assert world.run(bob.replace(lambda row: row))["unchanged"] == 1
    assert world.run(bob) == {"id": "bob", "password": None} and credential(world, "bob").matches("nobody knows")
    assert world.run(bob.update({"max_connections": 5}))["replaced"] == 1
    assert world.run(bob.update({"max_connections": None}))["replaced"] == 1
    assert world.run(bob) == {"id": "bob", "password": None} and credential(world, "bob").matches("nobody knows")
    assert world.run(bob.update({"password": "secret"}))["replaced"] == 1
    assert world.run(bob) == {"id": "bob", "password": True}
    assert "got null" in world.run(bob.update({"password": None}))["first_error"]


@pytest.mark.parametrize("iterations", [None, CHEAP_ITERATIONS, CHEAP_ITERATIONS + 1])
def test_expensive_derivation_runs_in_a_thread(iterations: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    waited: list[Any] = []

    def wait(made: Any) -> Any:
        made.addCallback(waited.append)
        return waited[0]

    monkeypatch.setattr(threads, "deferToThread", maybeDeferred)
    made = derive_in_thread(SimpleNamespace(fibers=SimpleNamespace(wait=wait)), "secret", iterations)
    assert made.matches("secret") and made.iterations == (iterations or DEFAULT_ITERATIONS)
    assert len(waited) == ((iterations or 0) > CHEAP_ITERATIONS)


def test_password_is_never_stored_or_returned(world: SmallWorld) -> None:
    result = world.run(USERS.insert({"id": "bob", "password": "s3cr3t"}, return_changes=True))
    again = world.run(USERS.get("bob").update({"password": "s3cr3t2"}, return_changes=True))
    assert "s3cr3t" not in repr((result, again, world.machine.catalog.system))
    assert again["replaced"] == 1


def test_password_change_keeps_permissions(world: SmallWorld) -> None:
    world.run(r.grant("ann", {"read": True}))
    world.run(USERS.get("ann").update({"password": "x"}))
    assert world.run(PERMISSIONS.get(["ann"])["permissions"]) == {"read": True}


@pytest.mark.parametrize(
    ("password", "message"),
    [
        (5, "Expected an object, string or boolean for `password`, got 5."),
        (
            True,
            "Expected an object or string to set the password, or `false` to keep it unset, got true.",
        ),
        ({"password": "x"}, "Expected a field named `iterations`."),
        ({"iterations": 1}, "Expected a field named `password`."),
        ({"iterations": 0, "password": "x"}, "Expected `iterations` to be an integer greater than zero, got 0."),
        ({"iterations": 1.5, "password": "x"}, "Expected `iterations` to be an integer greater than zero, got 1.5."),
        (
            {"iterations": MAX_ITERATIONS + 1, "password": "x"},
            f"Expected `iterations` to be at most {MAX_ITERATIONS}, got {MAX_ITERATIONS + 1}.",
        ),
        ({"iterations": 1, "password": 5}, "Expected `password` to be a string, got 5."),
        ({"iterations": 1, "password": "x", "y": 1}, "Unexpected key(s) `y`."),
    ],
)
def test_invalid_passwords(complaint: Callable[..., str], password: Any, message: str) -> None:
    assert complaint(USERS.insert({"id": "bob", "password": password})) == message


def test_invalid_users(complaint: Callable[..., str]) -> None:
    assert complaint(USERS.insert({"id": "bob"})) == "Expected a field named `password`."
    assert complaint(USERS.insert({"id": "", "password": False})) == "Empty username"
    assert complaint(USERS.insert({"id": "bob", "password": False, "x": 1})) == "Unexpected key(s) `x`."
    assert complaint(USERS.insert({"id": 5, "password": False})) == ("Expected a username as the primary key, got 5.")
    assert complaint(USERS.insert({"password": False})).startswith("Expected a username as the primary key")
    assert complaint(USERS.get("admin").delete()) == "The user `admin` can't be deleted."
    assert complaint(USERS.get("nobody").delete()) == "User `nobody` not found."


def test_primary_key_cannot_change(complaint: Callable[..., str]) -> None:
    for write in (USERS.get("ann").update({"id": "bob"}), USERS.get("ann").replace({"id": "bob", "password": False})):
        assert complaint(write).startswith("Primary key `id` cannot be changed")
    assert complaint(USERS.get("ann").replace(5)) == "Inserted value must be an OBJECT (got NUMBER):\n5"


def test_user_limits(world: SmallWorld, complaint: Callable[..., str]) -> None:
    row = {"id": "bob", "password": True, "max_connections": 10, "max_query_seconds": 30}
    world.run(USERS.insert({**row, "password": "x"}))
    assert world.run(USERS.get("bob")) == row
    assert world.run(USERS.get("bob").update({"max_connections": 20}))["replaced"] == 1
    assert world.run(USERS.get("bob").update({"max_connections": 20}))["unchanged"] == 1
    assert world.run(USERS.get("bob").update({"password": "y"}))["replaced"] == 1
    assert credential(world, "bob").matches("y")
    assert world.run(USERS.get("bob").update({"max_query_seconds": None}))["replaced"] == 1
    assert world.run(USERS.get("bob")) == {"id": "bob", "password": True, "max_connections": 20}
    assert world.run(USERS.get("bob").replace(r.row.without("max_connections")))["replaced"] == 1
    assert world.run(USERS.get("bob")) == {"id": "bob", "password": True}
    for wrong in (0, -1, 1.5, "5", True, 1e12):
        assert "Expected `max_connections` to be an integer from 1" in complaint(
            USERS.get("bob").update({"max_connections": wrong})
        )
    assert "`admin`" in complaint(USERS.get("admin").update({"max_connections": 1}))


@pytest.mark.parametrize("password", ["secret", "Schlüssel"])
def test_credentials_can_be_copied_between_servers(world: SmallWorld, password: str) -> None:
    world.run(USERS.insert({"id": "bob", "password": password}))
    rows = world.run(CREDENTIALS)
    assert [row["id"] for row in rows] == ["bob"]  # ann has no password
    other = SmallWorld()
    other.run(USERS.insert({"id": "bob", "password": "random"}))
    assert other.run(CREDENTIALS.insert(rows, conflict="replace"))["replaced"] == 1
    assert credential(other, "bob") == credential(world, "bob")


def test_stale_latin1_keys_are_dropped(world: SmallWorld) -> None:
    older, newer = (
        to_datum(make_credential("Schlüssel", 1).to_document()),
        to_datum(make_credential("secret", 1).to_document()),
    )
    world.run(CREDENTIALS.insert({"id": "ann", **newer, "latin1": older["latin1"]}, conflict="replace"))
    assert credential(world, "ann").matches("secret")
    assert not credential(world, "ann").matches("Schlüssel".encode("latin-1"))
    assert "latin1" not in world.run(CREDENTIALS.get("ann"))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        *(
            ({"iterations": wrong}, f"Expected `iterations` to be an integer from 1 to {MAX_ITERATIONS}.")
            for wrong in (0, 1.5, True, "1", MAX_ITERATIONS + 1)
        ),
        ({"salt": ""}, "Expected `salt` to be a key in base64."),
        ({"salt": "eHh4" * 22}, "Expected `salt` to be a key in base64."),
        ({"salt": "eHh4?"}, "Expected `salt` to be a key in base64."),
        ({"stored_key": "?"}, "Expected `stored_key` to be a key in base64."),
        ({"server_key": "eHg="}, "Expected `server_key` to be a key in base64."),
        ({"more": 1}, "Unexpected key(s): more"),
        ({"latin1": {}}, "In `latin1`: Expected a field named `salt`."),
        ({"latin1": {**LATIN1, "more": 1}}, "In `latin1`: Unexpected key(s): more"),
    ],
)
def test_invalid_credentials(complaint: Callable[..., str], change: dict[str, Any], message: str) -> None:
    row = {"id": "ann", **to_datum(make_credential("x", 1).to_document()), **change}
    assert complaint(CREDENTIALS.insert(row, conflict="replace")) == message


def test_credentials_need_an_existing_user(complaint: Callable[..., str]) -> None:
    row = {"id": "nobody", **to_datum(make_credential("x", 1).to_document())}
    assert complaint(CREDENTIALS.insert(row)) == "User `nobody` not found."


def test_credentials_cannot_be_deleted(world: SmallWorld, complaint: Callable[..., str]) -> None:
    world.run(USERS.insert({"id": "bob", "password": "secret"}))
    assert "deleted with their user" in complaint(CREDENTIALS.get("bob").delete())
    assert credential(world, "bob").matches("secret")


def test_permissions_as_rows(world: SmallWorld) -> None:
    table = next(iter(world.machine.catalog.tables.values())).uuid
    key = ["ann", DATABASE, table]
    row = {"id": key, "permissions": {"read": True}, "user": "ann", "database": "test", "table": "t"}
    assert world.run(PERMISSIONS.insert(row))["inserted"] == 1
    assert world.run(PERMISSIONS.get(key)) == row
    assert world.run(SYSTEM.table("permissions", identifier_format="uuid").get(key).pluck("database", "table")) == {
        "database": DATABASE,
        "table": table,
    }
    assert world.run(PERMISSIONS.get(key).update({"permissions": {"read": None}}))["deleted"] == 1
    assert (
        world.run(PERMISSIONS.insert({"id": ["ann", SYSTEM_DB_UUID], "permissions": {"read": True}}))["inserted"] == 1
    )
    assert world.run(PERMISSIONS.get(["ann", SYSTEM_DB_UUID]).delete())["deleted"] == 1
    assert world.run(PERMISSIONS.count()) == 2  # admin's


def test_admin_has_all_permissions(world: SmallWorld) -> None:
    local = {"config": True, "read": True, "write": True}
    assert world.run(PERMISSIONS) == [
        {"id": ["admin"], "permissions": {**local, "connect": True}, "user": "admin"},
        {"id": ["admin", SYSTEM_DB_UUID], "permissions": local, "user": "admin", "database": "rethinkdb"},
    ]


def test_grants_on_system_tables(world: SmallWorld) -> None:
    status = system_table_uuid("table_status")
    key = ["ann", SYSTEM_DB_UUID, status]
    world.run(SYSTEM.table("table_status").grant("ann", {"read": True}))
    row = {"id": key, "permissions": {"read": True}, "user": "ann", "database": "rethinkdb", "table": "table_status"}
    assert world.run(PERMISSIONS.get(key)) == row
    assert world.run(PERMISSIONS.get(key).update({"permissions": {"write": False}}))["replaced"] == 1
    assert world.run(PERMISSIONS.get(key)["permissions"]) == {"read": True, "write": False}
    assert world.run(PERMISSIONS.get(key).delete())["deleted"] == 1
    assert world.run(PERMISSIONS.insert(row))["inserted"] == 1
    assert world.run(SYSTEM.table("permissions", identifier_format="uuid").get(key).pluck("database", "table")) == {
        "database": SYSTEM_DB_UUID,
        "table": status,
    }


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ({}, "You must specify a primary key."),
        ({"id": []}, "Expected an array of one to three items in the primary key, got []."),
        ({"id": [5]}, "Expected a string as the username, got 5."),
        ({"id": ["admin"]}, "The permissions of the user `admin` can't be modified."),
        ({"id": ["nobody"]}, "No user named `nobody`."),
        ({"id": ["ann"]}, "Expected a field `permissions`."),
        ({"id": ["ann"], "user": "bob", "permissions": {}}, "The key `user` does not match the primary key."),
        (
            {"id": ["ann", DATABASE], "database": "x", "permissions": {}},
            "The key `database` does not match the primary key.",
        ),
        ({"id": ["ann", DATABASE], "database": 5, "permissions": {}}, "Expected a database name; got 5"),
        ({"id": ["ann"], "permissions": {"read": True}, "database": "test"}, "Unexpected key(s) `database`."),
        (
            {"id": ["ann", DATABASE], "permissions": {"connect": True}},
            "The `connect` permission is only valid at the global scope.",
        ),
        ({"id": ["ann", 5], "permissions": {}}, "Expected a UUID as the database, got 5."),
        ({"id": ["ann", "test"], "permissions": {}}, 'Expected a UUID as the database, got "test".'),
        ({"id": ["ann", SYSTEM_DB_UUID[:-1] + "0"]}, f"No database with UUID `{SYSTEM_DB_UUID[:-1]}0` exists."),
        ({"id": ["ann", DATABASE, "x"]}, 'Expected a UUID as the table, got "x".'),
        ({"id": ["ann", DATABASE, USERS_UUID]}, f"No table with UUID `{USERS_UUID}` exists."),
        (
            {"id": ["ann", SYSTEM_DB_UUID, USERS_UUID], "table": "jobs", "permissions": {}},
            "The key `table` does not match the primary key.",
        ),
        ({"id": ["ann", DATABASE, DATABASE]}, f"No table with UUID `{DATABASE}` exists."),
    ],
)
def test_invalid_permissions(complaint: Callable[..., str], row: dict[str, Any], message: str) -> None:
    assert complaint(PERMISSIONS.insert(row, conflict="replace")) == message


def test_true_does_not_set_a_password(world: SmallWorld, complaint: Callable[..., str]) -> None:
    before = world.machine.catalog.revision
    assert world.run(USERS.get("ann").update({"password": False}))["unchanged"] == 1
    assert world.machine.catalog.revision == before
    assert complaint(USERS.get("ann").update({"password": True})).endswith("to keep it unset, got true.")
    assert world.run(USERS.get("ann").update({"password": ""}, return_changes="always"))["changes"][0]["new_val"] == {
        "id": "ann",
        "password": False,
    }
    assert complaint(USERS.insert({"id": "bob", "password": None})).endswith("got null.")


def test_replacing_a_row_sets_the_password_and_drops_limits(world: SmallWorld) -> None:
    assert world.run(USERS.get("admin").update({"password": "secret", "max_connections": None}))["replaced"] == 1
    assert credential(world, "admin").matches("secret")
    for limit in (1, MAX_LIMIT):
        assert world.run(USERS.get("ann").update({"max_connections": limit}))["replaced"] == 1
    world.run(USERS.get("ann").replace({"id": "ann", "password": "new"}))
    assert world.run(USERS.get("ann")) == {"id": "ann", "password": True}


def test_writing_credentials_keeps_permissions(world: SmallWorld) -> None:
    world.run(r.grant("ann", {"read": True}))
    row = {"id": "ann", **to_datum(make_credential("secret", 1).to_document())}
    assert world.run(CREDENTIALS.insert(row))["inserted"] == 1
    assert (world.run(CREDENTIALS), world.run(USERS.get("ann")["password"])) == ([row], True)
    assert world.run(PERMISSIONS.get(["ann"])["permissions"]) == {"read": True}


@pytest.mark.parametrize("name", ["users", "db_config", "table_config", "table_status", "server_config"])
def test_non_string_key_matches_no_row(world: SmallWorld, name: str) -> None:
    row = SYSTEM.table(name).get(["ann"])
    assert world.run(row) is None
    deleted = world.run(row.delete())
    assert (deleted["deleted"], deleted["skipped"]) == (0, 0 if name in ("users", "table_status") else 1)


def test_dropped_or_revoked_grants_are_not_shown_as_active(world: SmallWorld) -> None:
    gone = {"0de00000-0000-4000-8000-000000000000": {"read": True}}
    world.apply(user_effect("ann", permissions=UserGrants(databases=gone, tables=gone)))
    assert world.run(PERMISSIONS.filter({"user": "ann"}).without("id")) == [
        {"user": "ann", "database": "__deleted_database__", "permissions": {"read": True}}
    ]


def test_permissions_row_changes_only_its_scope(world: SmallWorld, complaint: Callable[..., str]) -> None:
    table = world.run(r.table("t").info()["id"])
    for place in (r, r.db("test"), r.table("t")):
        world.run(place.grant("ann", {"read": True}))
    by_id = SYSTEM.table("permissions", identifier_format="uuid")
    before = world.machine.catalog.revision
    for rows in (PERMISSIONS, by_id):
        assert world.run(rows.filter({"user": "ann"}).replace(lambda row: row))["unchanged"] == 3
    assert world.run(r.grant("ann", {"read": True}))["granted"] == 1
    assert world.machine.catalog.revision == before
    world.run(PERMISSIONS.get(["ann", DATABASE]).replace({"id": ["ann", DATABASE], "permissions": {"write": False}}))
    shown = world.run(PERMISSIONS.filter({"user": "ann"}))
    assert {tuple(row["id"][1:]): row["permissions"] for row in shown} == {
        (): {"read": True},
        (DATABASE,): {"read": True, "write": False},
        (DATABASE, table): {"read": True},
    }
    assert "one to three items" in complaint(PERMISSIONS.insert({"id": ["ann", DATABASE, table, 1], "permissions": {}}))
    assert "one to three items" in complaint(PERMISSIONS.insert({"id": "ann", "permissions": {}}))
    assert complaint(PERMISSIONS.get(["ann", DATABASE]).update({"table": "t"})) == "Unexpected key(s) `table`."
    assert (
        complaint(
            PERMISSIONS.insert({"id": ["ann", DATABASE, table], "database": "test", "table": "x"}, conflict="replace")
        )
        == "The key `table` does not match the primary key."
    )


@pytest.mark.parametrize("place", [r, r.db("test"), r.db("test").table("t")])
def test_grant_returns_old_and_new_scope(world: SmallWorld, place: Any) -> None:
    reported = [
        world.run(place.grant("ann", change))
        for change in ({"read": True}, {"write": False}, {"read": None, "write": None})
    ]
    scopes = [None, {"read": True}, {"read": True, "write": False}, None]
    assert reported == [
        {"granted": 1, "permissions_changes": [{"old_val": old, "new_val": new}]} for old, new in pairwise(scopes)
    ]
    assert world.run(PERMISSIONS.filter({"user": "ann"})) == []
