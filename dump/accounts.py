"""Restores the users and permissions of a full dump.

A dump holds passwords as RewindDB stores them, as SCRAM stored and server keys, which cannot be used to log in. A user
who had a password never ends up without one: if the credentials cannot be restored, the user keeps the password that it
has on the server, or else gets a random one. The server's own `admin` is left unchanged, so that the operator is not
locked out.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

from rewinddb.dump.driver_client import DriverSession, r
from rewinddb.dump.formats.archive_format import DumpManifest
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, Renames, TableName

_ADMIN = "admin"


def restore_accounts(
    session: DriverSession,
    manifest: DumpManifest,
    renames: Renames,
    force: bool,
    notify: Callable[[str], None],
    warn: Callable[[str], None],
) -> int:
    """Creates missing users, or all with `force`, and grants their permissions. Returns the number written."""
    if not manifest.users:
        return 0
    system = r.db(SYSTEM_DATABASE)
    try:
        existing = session.run("list users", system.table("users").pluck("id", "password"))
    except ToolFailed as error:
        warn(f"Users and permissions were not restored: {error}")
        return 0
    present = {user["id"] for user in existing}
    with_password = {user["id"] for user in existing if user.get("password")}
    count = 0
    written = set()
    for user in manifest.users:
        name = user.get("id")
        if not isinstance(name, str) or name == _ADMIN:
            continue
        if name in present and not force:
            notify(f"NOTE: the user `{name}` exists and was not changed; --force replaces users.")
            continue
        try:
            _write_user(session, name, user, name in with_password, warn)
        except ToolFailed as error:
            warn(f"The user `{name}` was not restored: {error}")
            continue
        count += 1
        written.add(name)
    rows = [row for row in manifest.permissions or [] if row.get("user") in written]
    for row in manifest.permissions or []:
        if row.get("user") in present - written - {_ADMIN} and _is_denial(row):
            scope = ".".join(filter(None, (row["database"], row.get("table"))))
            notify(f"NOTE: `{row['user']}` was denied permissions on {scope}, and that denial was not restored.")
    present = _existing_scopes(session) if rows else set()
    for row in rows:
        _grant(session, row, renames, present, notify, warn)
    return count


def _is_denial(row: dict[str, Any]) -> bool:
    """Whether a row of `permissions` withdraws a permission on a database or table that a wider grant may give."""
    permissions = row.get("permissions")
    return isinstance(row.get("database"), str) and isinstance(permissions, dict) and False in permissions.values()


def _write_user(
    session: DriverSession, name: str, user: dict[str, Any], has_password: bool, warn: Callable[[str], None]
) -> None:
    users = r.db(SYSTEM_DATABASE).table("users")
    credentials = user.get("credentials")
    password: Any = False
    if user.get("password") is not False:
        password = has_password or secrets.token_urlsafe(32)  # true leaves the current one
    outcome = "it keeps the one that it has on this server" if has_password else "it has a random one now"
    limits = {field: value for field, value in user.items() if field not in ("id", "password", "credentials")}
    row = {"id": name, "password": password}
    try:
        _expect_no_errors(session.run(f"user {name}", users.insert({**row, **limits}, conflict="replace")))
    except ToolFailed:
        if not limits:
            raise
        _expect_no_errors(session.run(f"user {name}", users.insert(row, conflict="replace")))
        warn(f"The server rejected the limits of the user `{name}`: {', '.join(sorted(limits))}.")
    if password is False:
        return
    if isinstance(credentials, dict):
        put = r.db(SYSTEM_DATABASE).table("user_credentials").insert({**credentials, "id": name}, conflict="replace")
        try:
            _expect_no_errors(session.run(f"user {name}", put))
        except ToolFailed:
            warn(f"The server rejected the password of `{name}`; {outcome}.")
        return
    warn(f"The archive does not hold the password of `{name}`; {outcome}.")


def _existing_scopes(session: DriverSession) -> set[TableName]:
    """All databases and tables."""
    tables = session.run("list tables", r.db(SYSTEM_DATABASE).table("table_config").pluck("db", "name"))
    names = {TableName(database) for database in [SYSTEM_DATABASE, *session.run("list dbs", r.db_list())]}
    return names | {TableName(table["db"], table["name"]) for table in tables}


def _grant(
    session: DriverSession,
    row: dict[str, Any],
    renames: Renames,
    present: set[TableName],
    notify: Callable[[str], None],
    warn: Callable[[str], None],
) -> None:
    """Applies one row of `permissions`, at global, database or table scope.

    Servers keep grants on databases that were dropped, so a missing scope is not a failure.
    """
    user, permissions = row["user"], row.get("permissions")
    database, table = row.get("database"), row.get("table")
    if not isinstance(permissions, dict):
        return
    scope: Any = r
    where = "everything"
    if isinstance(database, str):
        name = TableName(database, table) if isinstance(table, str) else TableName(renames.database(database))
        name = renames.table(name) if name.table is not None else name
        scope = r.db(name.database) if name.table is None else r.db(name.database).table(name.table)
        where = str(name)
        if name not in present and name.database != SYSTEM_DATABASE:
            notify(f"NOTE: the permissions of `{user}` on {where} were left out: the archive does not hold it.")
            return
    try:
        session.run(f"permissions of {user}", scope.grant(user, permissions))
    except ToolFailed as error:
        warn(f"The permissions of `{user}` on {where} were not restored: {error}")


def _expect_no_errors(result: Any) -> None:
    if isinstance(result, dict) and result.get("errors"):
        raise ToolFailed(str(result.get("first_error")))
