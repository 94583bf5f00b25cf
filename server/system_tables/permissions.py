"""The `permissions` system table, with a row per user and scope (auth/permissions_artificial_table_backend.cc).

Permissions are stored in the user's document, so they are deleted with the user.
"""

from collections.abc import Callable, Iterator
from typing import Any, NotRequired, TypedDict

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row, replace
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.pacing import paced
from rewinddb.model.users import SYSTEM_DB_UUID, USERS, Scope, Target, current_grants
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import ADMIN, GLOBAL, LOCAL, SYSTEM_DB, apply_grant, reject_unexpected_keys
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.table import RowChange, SystemTable

SystemTableName = Callable[[str], str | None]
"""UUID of a system table -> its name, None if there is none."""


class PermissionRow(TypedDict):
    id: list[str]
    permissions: Scope
    user: str
    database: NotRequired[str]
    table: NotRequired[str]


def permissions_table(name_of: SystemTableName) -> SystemTable:
    """`name_of` resolves grants on system tables, which are not in the catalog."""

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        return paced(permission_rows(env.rows.catalog.snapshot(), name_of, identifier_format), env.maybe_yield)

    def row(env: Env, key: object, identifier_format: str) -> Row | None:
        if not isinstance(key, list) or not key or not isinstance(user := key[0], str):
            return None
        names, target = _IdentifierFormatter(env.rows.catalog, name_of, identifier_format), tuple(key[1:])
        return next((_row(names, user, *grant) for grant in _grants(names, user) if grant[0] == target), None)

    def write(change: RowChange) -> Row | None:
        return _write(change, _IdentifierFormatter(change.catalog, name_of, change.identifier_format))

    return SystemTable("permissions", rows, row, write=write, is_listed=True, changes_catalog=True)


def permission_rows(catalog: Catalog, name_of: SystemTableName, identifier_format: str) -> Iterator[Row]:
    names = _IdentifierFormatter(catalog, name_of, identifier_format)
    users = {ADMIN, *catalog.documents(USERS.name)}
    return (_row(names, user, *grant) for user in users for grant in _grants(names, user))


class _IdentifierFormatter(Struct, frozen=True):
    """Formats database and table identifiers for rows. `identifier_format` is "name" or "uuid"."""

    catalog: Catalog
    name_of: SystemTableName
    identifier_format: str

    def database_of(self, table: str) -> str | None:
        """The UUID of a table's database; None if there is no such table."""
        found = self.catalog.tables_by_uuid.get(table)
        if found is not None:
            return found.database
        return None if self.name_of(table) is None else SYSTEM_DB_UUID

    def database(self, uuid: str) -> str:
        if self.identifier_format == "uuid":
            return uuid
        if uuid == SYSTEM_DB_UUID:
            return SYSTEM_DB
        database = self.catalog.databases_by_uuid.get(uuid)
        return "__deleted_database__" if database is None else database.name

    def table(self, uuid: str) -> str:
        if self.identifier_format == "uuid":
            return uuid
        return self.name_of(uuid) or self.catalog.tables_by_uuid[uuid].name


def _grants(names: _IdentifierFormatter, user: str) -> Iterator[tuple[Target, Scope]]:
    if user == ADMIN:
        yield (), dict.fromkeys(GLOBAL, True)
        yield (SYSTEM_DB_UUID,), dict.fromkeys(LOCAL, True)
        return
    granted = current_grants(names.catalog, user)
    if granted.global_scope:
        yield (), granted.global_scope
    for database, scope in granted.databases.items():
        yield (database,), scope
    for table, scope in granted.tables.items():
        if (parent := names.database_of(table)) is not None:
            yield (parent, table), scope


def _row(names: _IdentifierFormatter, user: str, target: Target, scope: Scope) -> Row:
    row: PermissionRow = {"id": [user, *target], "permissions": scope, "user": user}
    if target:
        row["database"] = names.database(target[0])
    if len(target) > 1:
        row["table"] = names.table(target[1])
    return dict(row)


def _write(change: RowChange, names: _IdentifierFormatter) -> Row | None:
    if change.is_key_generated:
        raise ReqlOpFailedError("You must specify a primary key.")
    user, target = _parse_key(names, change.key)
    if user == ADMIN:
        raise ReqlOpFailedError(f"The permissions of the user `{user}` can't be modified.")
    document = USERS.get(change.catalog, user)
    if document is None:
        raise ReqlOpFailedError(f"No user named `{user}`.")
    granted = document.permissions
    scope: Scope = {}
    if change.new is not None:
        _check_names(change.new, names, user, target)
        if "permissions" not in change.new:
            raise ReqlOpFailedError("Expected a field `permissions`.")
        requested = change.new["permissions"]
        scope = apply_grant(granted.scope_at(target), requested, not target, change.env.writer.require_feature)
        known = ("id", "user", "permissions", "database", "table")[: 3 + len(target)]
        reject_unexpected_keys(set(change.new) - set(known))
    if scope != granted.scope_at(target):
        changed = replace(document, permissions=granted.with_scope(target, scope))
        change.effects.append(USERS.put(change.catalog, user, changed))
    if not scope:
        return None
    return _row(names, user, target, scope)


def _parse_key(names: _IdentifierFormatter, key: Any) -> tuple[str, Target]:
    if key.__class__ is not list or not 1 <= len(key) <= 3:
        raise ReqlOpFailedError(
            f"Expected an array of one to three items in the primary key, got {d.print_datum(key)}."
        )
    if key[0].__class__ is not str:
        raise ReqlOpFailedError(f"Expected a string as the username, got {d.print_datum(key[0])}.")
    if len(key) > 1:
        if not fields.is_uuid(key[1]):
            raise ReqlOpFailedError(f"Expected a UUID as the database, got {d.print_datum(key[1])}.")
        if key[1] != SYSTEM_DB_UUID and key[1] not in names.catalog.databases_by_uuid:
            raise ReqlOpFailedError(f"No database with UUID `{key[1]}` exists.")
    if len(key) > 2:
        if not fields.is_uuid(key[2]):
            raise ReqlOpFailedError(f"Expected a UUID as the table, got {d.print_datum(key[2])}.")
        if names.database_of(key[2]) != key[1]:
            raise ReqlOpFailedError(f"No table with UUID `{key[2]}` exists.")
    return key[0], tuple(key[1:])


def _check_names(new: Row, names: _IdentifierFormatter, user: str, target: Target) -> None:
    """Checks that a row's user, database and table fields match its primary key."""
    named: list[tuple[str, str]] = [("user", user)]
    if target:
        named.append(("database", names.database(target[0])))
    if len(target) > 1:
        named.append(("table", names.table(target[1])))
    for name, expected in named:
        if name not in new:
            continue
        given = new[name]
        if name != "user":
            given = fields.uuid(given) if names.identifier_format == "uuid" else fields.name(given, f"{name} name")
        if given != expected:
            raise ReqlOpFailedError(f"The key `{name}` does not match the primary key.")
