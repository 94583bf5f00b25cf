"""Nobody gets in without a password who had one, whatever the archive or the server lacks."""

from __future__ import annotations

import json
from typing import Any

from rethinkdb.ast import ReQLEncoder

from rewinddb.dump.accounts import restore_accounts
from rewinddb.dump.archive_format import DumpManifest
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Renames
from tests.dump.fake_server import SYSTEM, populated_server

CREDENTIALS = {"salt": "c2FsdA==", "iterations": 4096, "stored_key": "a2V5", "server_key": "c2VydmVy"}


class Notebook(DriverSession):
    """A session with a server that only notes what it is asked, and refuses some of it."""

    def __init__(self, present: list[str], refuse: str = "") -> None:
        super().__init__(ConnectionParams())
        self.present = present
        self.refuse = refuse
        self.queries: list[str] = []

    def run(self, what: str, query: Any, **options: Any) -> Any:
        text = ReQLEncoder().encode(query)
        if self.refuse and self.refuse in text:
            raise ToolFailed("refused")
        if what == "list users":
            return [{"id": name} for name in self.present]
        if what == "list dbs":
            return ["store"]
        if what == "list tables":
            return [{"db": "store", "name": "sales"}]
        self.queries.append(text)
        return {"errors": 0}


def restored(session: Notebook, users: list[dict[str, Any]], force: bool = False) -> tuple[int, list[str], list[str]]:
    said: list[str] = []
    warned: list[str] = []
    permissions = [
        {"user": "ann", "permissions": {"read": True}},
        {"user": "ann", "database": "shop", "permissions": {"write": True}},
        {"user": "ann", "database": "shop", "table": "orders", "permissions": {"read": False}},
        {"user": "bob", "permissions": {"connect": True}},
        {"user": "ann", "permissions": "malformed"},
    ]
    manifest = DumpManifest({}, users, permissions)
    renames = Renames.parse(["shop=store", "shop.orders=store.sales"])
    count = restore_accounts(session, manifest, renames, force, said.append, warned.append)
    return count, said, warned


def test_users_come_back_with_their_credentials_and_permissions() -> None:
    session = Notebook(["admin"])
    users = [{"id": "admin", "password": True}, {"id": "ann", "password": True, "credentials": CREDENTIALS}]
    assert restored(session, users) == (1, [], [])
    insert, credentials, *grants = session.queries
    assert '"ann"' in insert and json.loads(insert)[1][1]["password"] not in (False, "", None)
    assert '"user_credentials"' in credentials and '"stored_key":"a2V5"' in credentials
    assert [json.loads(grant)[0] for grant in grants] == [188, 188, 188]
    assert '"store"' in grants[1] and '"sales"' in grants[2] and '"shop"' not in "".join(grants)


def test_permissions_on_what_was_dropped_long_ago_are_left_out() -> None:
    """RethinkDB names the database so; a restore has not failed for that."""
    session = Notebook(["admin"])
    said: list[str] = []
    warned: list[str] = []
    rows = [
        {"user": "ann", "database": "__deleted_database__", "permissions": {"read": True}},
        {"user": "ann", "database": "store", "table": "gone", "permissions": {"read": True}},
        {"user": "ann", "database": "store", "table": "sales", "permissions": {"read": True}},
    ]
    manifest = DumpManifest({}, [{"id": "ann", "password": False}], rows)
    assert restore_accounts(session, manifest, Renames.parse([]), False, said.append, warned.append) == 1
    assert warned == []
    assert ["__deleted_database__" in said[0], "store.gone" in said[1], len(said)] == [True, True, 2]
    assert [json.loads(asked)[0] for asked in session.queries[1:]] == [188]


def test_a_user_without_a_password_stays_without_one() -> None:
    session = Notebook([])
    assert restored(session, [{"id": "ann", "password": False}])[0] == 1
    assert '"password":false' in session.queries[0]


def test_limits_of_a_user_come_back_where_the_server_knows_them() -> None:
    user = {"id": "ann", "password": False, "max_connections": 5}
    session = Notebook([])
    assert restored(session, [user]) == (1, [], [])
    assert '"max_connections":5' in session.queries[0]
    session = Notebook([], refuse="max_connections")
    count, _, warned = restored(session, [user])
    assert (count, "max_connections" in session.queries[0]) == (1, False)
    assert warned == ["The server does not take what limits the user `ann`: max_connections."]


def test_what_is_missing_becomes_a_random_password_and_a_warning() -> None:
    for refuse, user in (
        ("", {"id": "ann", "password": True}),
        ("user_credentials", {"id": "ann", "password": True, "credentials": CREDENTIALS}),
        ("", {"id": "ann"}),
    ):
        session = Notebook([], refuse)
        count, _, warned = restored(session, [user])
        assert count == 1
        assert "random" in warned[0]
        assert len(json.loads(session.queries[0])[1][1]["password"]) > 30


def test_present_users_are_left_alone_without_force() -> None:
    session = Notebook(["ann"])
    count, said, warned = restored(session, [{"id": "ann", "password": False}])
    assert (count, warned, session.queries) == (0, [], [])
    assert "--force" in said[0]
    assert restored(Notebook(["ann"]), [{"id": "ann", "password": False}], force=True)[0] == 1
    both = [{"id": "ann", "password": False}, {"id": "bob", "password": False}]
    assert restored(Notebook(["ann"]), both)[0] == 1


def test_a_user_that_is_refused_keeps_no_other_from_coming_back() -> None:
    users = [{"id": "ann", "password": False}, {"id": 5}, {"id": "bob", "password": False}]
    count, _, warned = restored(Notebook([], refuse='"id":"ann"'), users)
    assert count == 1 and warned == ["The user `ann` was not restored: refused"]


def test_a_server_that_knows_one_form_of_a_password_gets_that() -> None:
    credentials = {**CREDENTIALS, "latin1": CREDENTIALS}
    session = Notebook([], refuse='"latin1"')
    count, _, warned = restored(session, [{"id": "ann", "password": True, "credentials": credentials}])
    assert count == 1 and not any("random" in line for line in warned)
    assert any('"stored_key"' in asked for asked in session.queries)


def test_a_server_that_refuses_is_warned_of() -> None:
    assert restored(Notebook([], refuse='"users"'), [{"id": "ann", "password": False}])[2][0].startswith(
        "Users and permissions were not restored"
    )
    count, _, warned = restored(Notebook([], refuse="[188,"), [{"id": "ann", "password": False}])
    assert count == 1
    assert len(warned) == 3
    assert restored(Notebook([]), []) == (0, [], [])


def test_each_permission_comes_back_on_what_it_was_on_and_only_for_users_that_were_written() -> None:
    server = populated_server()
    said: list[str] = []
    users = [{"id": name, "password": False} for name in ("admin", "ann", "bob")]
    scopes: list[dict[str, str]] = [
        {},
        {"database": "old"},
        {"database": "old", "table": "orders"},
        {"database": "old", "table": "moved"},
        {"database": "rethinkdb"},
        {"database": "rethinkdb", "table": "users"},
        {"database": "gone"},
    ]
    rows = [{"user": user, "permissions": {"write": True}, **scope} for user in ("ann", "bob") for scope in scopes]
    renames = Renames.parse(["old=shop", "old.moved=logs.lines"])
    session = DriverSession(server.target)
    assert restore_accounts(session, DumpManifest({}, users, rows), renames, False, said.append, said.append) == 1
    granted = SYSTEM.table("permissions").filter(r.row["permissions"]["write"] & (r.row["user"] != "admin"))
    assert sorted((row["user"], row.get("database", ""), row.get("table", "")) for row in server.run(granted)) == [
        ("bob", "", ""),
        ("bob", "logs", "lines"),
        ("bob", "rethinkdb", ""),
        ("bob", "rethinkdb", "users"),
        ("bob", "shop", ""),
        ("bob", "shop", "orders"),
    ]
    assert said == [
        "NOTE: the user `ann` exists and was left as it is; --force replaces users.",
        "NOTE: the permissions of `bob` on gone were left out: the archive does not hold it.",
    ]


def test_credentials_that_are_none_leave_a_password_that_nobody_knows_and_one_warning() -> None:
    server = populated_server()
    for credentials, why in (({"salt": 5}, "The server does not take"), ("text", "The archive does not hold")):
        warned: list[str] = []
        manifest = DumpManifest({}, [{"id": "ann", "password": True, "credentials": credentials}])
        before = server.accounts()[1]
        assert (
            restore_accounts(DriverSession(server.target), manifest, Renames.parse([]), True, print, warned.append) == 1
        )
        assert warned == [f"{why} the password of `ann`; it has a random one now."]
        assert server.accounts()[0] == [{"id": "ann", "password": True}] and server.accounts()[1] != before
