"""Restoring users: one who had a password never ends up without one, whatever the archive or server lacks."""

import json
from typing import Any

import pytest
from rethinkdb.ast import ReQLEncoder

from rewinddb.dump.accounts import restore_accounts
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.dump.formats.archive_format import DumpManifest
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Renames
from tests.dump.fake_server import SYSTEM, populated_server

CREDENTIALS = {"salt": "c2FsdA==", "iterations": 4096, "stored_key": "a2V5", "server_key": "c2VydmVy"}


class RecordingSession(DriverSession):
    """A session that only records its queries, and rejects some of them."""

    def __init__(self, present: list[str], refuse: str = "", *, has_passwords: bool = False) -> None:
        super().__init__(ConnectionParams())
        self.present = present
        self.refuse = refuse
        self.has_passwords = has_passwords
        self.queries: list[str] = []

    def run(self, what: str, query: Any, **options: Any) -> Any:
        text = ReQLEncoder().encode(query)
        if self.refuse and self.refuse in text:
            raise ToolFailed("refused")
        if what == "list users":
            return [{"id": name, "password": self.has_passwords} for name in self.present]
        if what == "list dbs":
            return ["store"]
        if what == "list tables":
            return [{"db": "store", "name": "sales"}]
        self.queries.append(text)
        return {"errors": 0}


def restored(session: RecordingSession, users: list[dict[str, Any]]) -> tuple[int, list[str], list[str]]:
    output: list[str] = []
    warned: list[str] = []
    permissions = [
        {"user": "ann", "permissions": {"read": True}},
        {"user": "ann", "database": "shop", "permissions": {"write": True}},
        {"user": "ann", "database": "shop", "table": "orders", "permissions": {"read": False}},
        {"user": "bob", "permissions": {"connect": True}},
    ]
    manifest = DumpManifest({}, users, permissions)
    renames = Renames.parse(["shop=store", "shop.orders=store.sales"])
    count = restore_accounts(session, manifest, renames, output.append, warned.append)
    return count, [line for line in output if "accounts were loaded" not in line], warned


def server_without_users():
    server = populated_server()
    server.run(SYSTEM.table("users").get("ann").delete())
    return server


def test_users_are_restored_with_credentials_and_permissions() -> None:
    session = RecordingSession(["admin"])
    users = [{"id": "admin", "password": False}, {"id": "ann", "password": True, "credentials": CREDENTIALS}]
    assert restored(session, users) == (1, [], [])
    insert, credentials, *grants = session.queries
    assert '"ann"' in insert and json.loads(insert)[1][1]["password"] not in (False, "", None)
    assert '"user_credentials"' in credentials and '"stored_key":"a2V5"' in credentials
    assert [json.loads(grant)[0] for grant in grants] == [188, 188, 188]
    assert '"store"' in grants[1] and '"sales"' in grants[2] and '"shop"' not in "".join(grants)


def test_grants_on_dropped_objects_are_skipped() -> None:
    """RethinkDB keeps such grants, so they must not fail a restore."""
    session = RecordingSession(["admin"])
    output: list[str] = []
    warned: list[str] = []
    rows = [
        {"user": "ann", "database": "__deleted_database__", "permissions": {"read": True}},
        {"user": "ann", "database": "store", "table": "gone", "permissions": {"read": True}},
        {"user": "ann", "database": "store", "table": "sales", "permissions": {"read": True}},
    ]
    manifest = DumpManifest({}, [{"id": "ann", "password": False}], rows)
    assert restore_accounts(session, manifest, Renames.parse([]), notify=output.append, warn=warned.append) == 1
    assert warned == []
    assert ["__deleted_database__" in output[0], "store.gone" in output[1], len(output)] == [True, True, 3]
    assert [json.loads(recorded)[0] for recorded in session.queries[1:]] == [188]


def test_user_without_password_stays_without() -> None:
    session = RecordingSession([])
    assert restored(session, [{"id": "ann", "password": False}])[0] == 1
    assert '"password":false' in session.queries[0]


def test_limits_are_restored_where_supported() -> None:
    user = {"id": "ann", "password": False, "max_connections": 5}
    session = RecordingSession([])
    assert restored(session, [user]) == (1, [], [])
    assert '"max_connections":5' in session.queries[0]
    session = RecordingSession([], refuse="max_connections")
    count, _, warned = restored(session, [user])
    assert (count, "max_connections" in session.queries[0]) == (1, False)
    assert warned == ["The server rejected the limits of the user `ann`: max_connections."]


def test_missing_credentials_give_random_password_and_warning() -> None:
    for refuse, user in (
        ("", {"id": "ann", "password": True}),
        ("user_credentials", {"id": "ann", "password": True, "credentials": CREDENTIALS}),
        ("", {"id": "ann"}),
    ):
        session = RecordingSession([], refuse)
        count, _, warned = restored(session, [user])
        assert count == 1
        assert "random" in warned[0]
        assert len(json.loads(session.queries[0])[1][1]["password"]) > 30


def test_server_with_a_user_gets_no_accounts() -> None:
    session = RecordingSession(["admin", "bob"])
    count, output, warned = restored(session, [{"id": "ann", "password": False}])
    assert (count, output, session.queries) == (0, [], [])
    assert "were not loaded" in warned[0] and "--no-users" in warned[0]


def test_server_with_only_a_password_gets_the_users_and_keeps_it() -> None:
    session = RecordingSession(["admin"], has_passwords=True)
    users = [{"id": name, "password": True, "credentials": CREDENTIALS} for name in ("admin", "ann")]
    assert restored(session, users) == (1, [], [])
    assert not any('"admin"' in query for query in session.queries)


def test_malformed_permissions_are_reported() -> None:
    manifest, warned = DumpManifest({}, [{"id": "ann", "password": False}], [{"user": "ann", "permissions": 1}]), []
    restore_accounts(RecordingSession([]), manifest, Renames.parse([]), notify=print, warn=warned.append)
    assert "malformed" in warned[0]


def test_password_of_admin_that_the_archive_lacks_is_reported() -> None:
    assert "`admin` has none" in restored(RecordingSession(["admin"]), [{"id": "admin", "password": True}])[2][0]


def test_rejected_user_does_not_block_others() -> None:
    users = [{"id": "ann", "password": False}, {"id": 5}, {"id": "bob", "password": False}]
    count, _, warned = restored(RecordingSession([], refuse='"id":"ann"'), users)
    assert count == 1 and warned == ["The user `ann` was not restored: refused"]


def test_server_rejection_is_a_warning() -> None:
    assert restored(RecordingSession([], refuse='"users"'), [{"id": "ann", "password": False}])[2][0].startswith(
        "Users and permissions were not restored"
    )
    count, _, warned = restored(RecordingSession([], refuse="[188,"), [{"id": "ann", "password": False}])
    assert count == 1
    assert len(warned) == 3
    assert restored(RecordingSession([]), []) == (0, [], [])


def test_grants_keep_their_scope() -> None:
    server = server_without_users()
    output: list[str] = []
    users = [{"id": name, "password": False} for name in ("admin", "bob")]
    scopes: list[dict[str, str]] = [
        {},
        {"database": "old"},
        {"database": "old", "table": "orders"},
        {"database": "old", "table": "moved"},
        {"database": "rethinkdb"},
        {"database": "rethinkdb", "table": "users"},
        {"database": "empty"},
        {"database": "shop", "table": "gone"},
    ]
    rows = [{"user": user, "permissions": {"write": True}, **scope} for user in ("ann", "bob") for scope in scopes]
    rows.append({"user": "ann", "permissions": {"read": False}, "database": "old", "table": "orders"})
    renames = Renames.parse(["old=shop", "old.moved=logs.lines"])
    session = DriverSession(server.target)
    assert (
        restore_accounts(session, DumpManifest({}, users, rows), renames, notify=output.append, warn=output.append) == 1
    )
    granted = SYSTEM.table("permissions").filter(r.row["permissions"]["write"] & (r.row["user"] != "admin"))
    assert sorted((row["user"], row.get("database", ""), row.get("table", "")) for row in server.run(granted)) == [
        ("bob", "", ""),
        ("bob", "empty", ""),
        ("bob", "logs", "lines"),
        ("bob", "rethinkdb", ""),
        ("bob", "rethinkdb", "users"),
        ("bob", "shop", ""),
        ("bob", "shop", "orders"),
    ]
    assert output == [
        "NOTE: the permissions of `bob` on shop.gone were left out: the archive does not hold it.",
        "NOTE: the archive's accounts were loaded: 1 user.",
    ]


@pytest.mark.parametrize(
    ("credentials", "why"), [({"salt": 5}, "The server rejected"), ("text", "The archive does not hold")]
)
def test_invalid_credentials_give_a_user_a_random_one(credentials, why) -> None:
    server, warned = server_without_users(), []
    manifest = DumpManifest({}, [{"id": name, "password": True, "credentials": credentials} for name in ("ann", "bob")])
    session = DriverSession(server.target)
    assert restore_accounts(session, manifest, Renames.parse([]), notify=print, warn=warned.append) == 2
    assert warned == [
        f"{why} the password of `ann`; it has a random one now.",
        f"{why} the password of `bob`; it has a random one now.",
    ]
    assert server.accounts()[0] == [{"id": "ann", "password": True}, {"id": "bob", "password": True}]
