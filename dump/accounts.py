"""Restores the users and permissions of a dump, without giving anybody access that the server refuses today.

A dump holds passwords as RewindDB stores them, as SCRAM stored and server keys, which cannot be used to log in. They
are as old as the dump, so they are loaded only into a server that has no user but `admin`, and `admin` keeps a
password that it has. A user who had a password never ends up without one: if the credentials cannot be restored,
the user gets a random one.
"""

import secrets
from collections.abc import Callable
from typing import Any

from rewinddb.dump.driver_client import DriverSession, r, table_configs
from rewinddb.dump.formats.archive_format import DumpManifest
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import DELETED_DATABASE, SYSTEM_DATABASE, Renames, TableName
from rewinddb.model.text.formatting import plural

_ADMIN = "admin"


def restore_accounts(
    session: DriverSession,
    manifest: DumpManifest,
    renames: Renames,
    notify: Callable[[str], None],
    warn: Callable[[str], None],
) -> int:
    """Loads the users and their permissions if the server has none. Returns their number, without `admin`."""
    users = {user["id"]: user for user in manifest.users or () if isinstance(user.get("id"), str)}
    admin = users.pop(_ADMIN, {})
    if not users and not admin.get("password"):
        return 0
    try:
        existing = session.run("list users", r.db(SYSTEM_DATABASE).table("users").pluck("id", "password"))
    except ToolFailed as error:
        warn(f"Users and permissions were not restored: {error}")
        return 0
    keeps_password = any(user["id"] == _ADMIN and user.get("password") is not False for user in existing)
    if keeps_password and not users:
        notify(f"NOTE: `{_ADMIN}` keeps the password that it has on this server.")
        return 0
    if any(user["id"] != _ADMIN for user in existing):
        warn(
            "The archive's users, passwords and permissions were not loaded, because this server has users of its own. "
            "To restore only the tables, add --no-users."
        )
        return 0
    written = set()
    for name, user in users.items():
        try:
            _write_user(session, name, user, warn)
            written.add(name)
        except ToolFailed as error:
            warn(f"The user `{name}` was not restored: {error}")
    rows = [row for row in manifest.permissions or [] if row.get("user") in written]
    present = _existing_scopes(session) if rows else set()
    for row in rows:
        _grant(session, row, renames, present, notify, warn)
    loaded = f"NOTE: the archive's accounts were loaded: {plural(len(written), 'user')}"
    if keeps_password:
        loaded += f". `{_ADMIN}` keeps the password that it has on this server"
    elif admin.get("password") and (problem := _write_credentials(session, _ADMIN, admin)):  # last: it ends our login
        warn(f"{problem}, so `{_ADMIN}` has none. Set one.")
    elif admin.get("password"):
        loaded += f", and the password of `{_ADMIN}`, which clients need from now on"
    notify(f"{loaded}.")
    return len(written)


def _write_user(session: DriverSession, name: str, user: dict[str, Any], warn: Callable[[str], None]) -> None:
    users = r.db(SYSTEM_DATABASE).table("users")
    password = user.get("password") is not False and secrets.token_urlsafe(32)
    limits = {field: value for field, value in user.items() if field not in ("id", "password", "credentials")}
    row = {"id": name, "password": password}
    try:
        _expect_no_errors(session.run(f"user {name}", users.insert({**row, **limits}, conflict="replace")))
    except ToolFailed:
        if not limits:
            raise
        _expect_no_errors(session.run(f"user {name}", users.insert(row, conflict="replace")))
        warn(f"The server rejected the limits of the user `{name}`: {', '.join(sorted(limits))}.")
    if password and (problem := _write_credentials(session, name, user)):
        warn(f"{problem}; it has a random one now.")


def _write_credentials(session: DriverSession, name: str, user: dict[str, Any]) -> str:
    """Returns why the password was not restored, or ""."""
    if not isinstance(credentials := user.get("credentials"), dict):
        return f"The archive does not hold the password of `{name}`"
    put = r.db(SYSTEM_DATABASE).table("user_credentials").insert({**credentials, "id": name}, conflict="replace")
    try:
        _expect_no_errors(session.run(f"user {name}", put))
    except ToolFailed:
        return f"The server rejected the password of `{name}`"
    return ""


def _existing_scopes(session: DriverSession) -> set[TableName]:
    tables = table_configs(session)
    return {*tables, *map(TableName, [SYSTEM_DATABASE, *session.run("list dbs", r.db_list())])}


def _grant(
    session: DriverSession,
    row: dict[str, Any],
    renames: Renames,
    present: set[TableName],
    notify: Callable[[str], None],
    warn: Callable[[str], None],
) -> None:
    """Applies one row of `permissions`, at global, database or table scope.

    RethinkDB keeps grants on what was dropped, so a missing scope is not a failure. An archive omits empty databases,
    which are created for their grants.
    """
    user, permissions = row["user"], row.get("permissions")
    database, table = row.get("database"), row.get("table")
    if not isinstance(permissions, dict):
        warn(f"Some permissions of `{user}` were not restored: the archive's entry is malformed.")
        return
    scope: Any = r
    where, empty_database = "everything", None
    if isinstance(database, str):
        name = TableName(database, table) if isinstance(table, str) else TableName(renames.database(database))
        name = renames.table(name) if name.table is not None else name
        scope = r.db(name.database) if name.table is None else r.db(name.database).table(name.table)
        where = str(name)
        if name not in present and name.table is None and database != DELETED_DATABASE:
            empty_database = name.database
        elif name not in present and name.database != SYSTEM_DATABASE:
            notify(f"NOTE: the permissions of `{user}` on {where} were left out: the archive does not hold it.")
            return
    try:
        if empty_database is not None:
            missing = r.expr([empty_database]).set_difference(r.db_list())
            session.run(f"create db: {empty_database}", missing.for_each(lambda name: r.db_create(name)))
        session.run(f"permissions of {user}", scope.grant(user, permissions))
    except ToolFailed as error:
        warn(f"The permissions of `{user}` on {where} were not restored: {error}")


def _expect_no_errors(result: Any) -> None:
    if isinstance(result, dict) and result.get("errors"):
        raise ToolFailed(str(result.get("first_error")))
