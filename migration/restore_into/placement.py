"""Creates databases and tables with the shards, replicas and grants that they had at the source.

Invariant: an object with grants or settings has a temporary name until they are set. An interrupted run therefore
leaves no table that the next would fill without its denials. Existing objects and users are never changed.
"""

import hashlib
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

from rewinddb.dump.driver_client import DriverSession, PermissionDenied, r
from rewinddb.dump.schema import wait_for_new_table
from rewinddb.migration.cutover.worker.layouts import Layout, fits, shape_of
from rewinddb.migration.replication.documents import Placement, UserPermissions
from rewinddb.migration.restore_into.permissions import Need, missing_permissions
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.model.table_definition import DEFAULT_SETTINGS, valid_settings
from rewinddb.model.text.formatting import plural

_SYSTEM: Final = r.db(SYSTEM_DATABASE)


class TableCreator:
    """Creates the tables of a restore on another server.

    Methods raise ToolFailed. `warn` receives whatever cannot be applied.
    """

    def __init__(self, session: DriverSession, warn: Callable[[str], None]) -> None:
        self._session = session
        self._warn = warn

    def needs(self, past: TableAtTarget, name: TableName) -> Iterator[Need]:
        """Yields the permissions without which a table would not be created, or would lack grants."""
        is_new = name.database not in self._session.run("list databases", r.db_list())
        yield ("config",) if is_new else ("config", name.database)
        if (placement := past.placement) is not None:
            if is_new and placement.database_grants:
                yield from _granting("db_config")
            if self._table_grants(past, placement, name):
                yield from _granting("table_config")

    def create(self, past: TableAtTarget, placement: Placement, name: TableName) -> None:
        database = r.db(name.database)
        if placement.grants is None:
            self._warn(f"{name} gets no grants or denials, because those of {past.name} could not be read.")
        if name.database not in (databases := self._session.run("list databases", r.db_list())):
            first = self._first_name(name.database, bool(placement.database_grants), "db_config")
            if first not in databases:
                self._write(f"create database {name.database}", r.db_create(first))
            self._grant(r.db(first), name.database, placement.database_grants or {})
            if first != name.database:
                self._write(f"rename {first}", r.db(first).config().update({"name": name.database}))
        grants = self._table_grants(past, placement, name)
        settings = dict(valid_settings(past.info.settings).items() - DEFAULT_SETTINGS.items())
        first = self._first_name(str(name.table), bool(grants or settings), "table_config")
        if first not in self._session.run("list tables", database.table_list()):
            self._create_table(name, first, past.primary_key, placement.shards)
        table = database.table(first)
        wait_for_new_table(self._session, TableName(name.database, first))
        self._grant(table, str(name), grants)
        if changes := settings | ({} if first == name.table else {"name": str(name.table)}):
            self._write(f"configure {name}", table.config().update(changes))

    def _table_grants(self, past: TableAtTarget, placement: Placement, name: TableName) -> UserPermissions:
        """Returns the grants for a restored table.

        These are its former ones, plus the denials of its former database and those that the original has now.
        """
        grants = {user: dict(one) for user, one in (placement.grants or {}).items()}
        for user, one in (placement.database_grants or {}).items() if name.database != past.name.database else ():
            grants[user] = _denials(one) | grants.get(user, {})
        for row in self._permissions:
            if row["id"][2:] == [placement.id]:
                grants[row["user"]] = grants.get(row["user"], {}) | _denials(row["permissions"])
        return {user: one for user, one in grants.items() if one}

    def _first_name(self, name: str, needs_setup: bool, config: str) -> str:
        """Returns the name under which to create an object: a temporary one if it needs setup and can be renamed."""
        if not needs_setup or missing_permissions(self._session, _granting(config)):
            return name
        return temporary_name(name)

    def _create_table(self, name: TableName, first: str, primary_key: str, layout: Layout) -> None:
        """Creates a table on its former servers if possible, or else with as many shards and replicas."""
        action, servers = f"create table {name}", self._list("server_config")
        may_place = not missing_permissions(self._session, [("write", SYSTEM_DATABASE, "table_config")])
        if layout and may_place and fits(layout, {server["name"] for server in servers}):
            row = {"db": name.database, "name": first, "primary_key": primary_key, "shards": layout}
            self._write(action, _SYSTEM.table("table_config").insert(row))
            return
        shards, replicas = shape_of(layout) if layout else (1, 1)
        possible = max(min(replicas, sum("default" in server["tags"] for server in servers)), 1)
        create = r.db(name.database).table_create(first, primary_key=primary_key, shards=shards, replicas=possible)
        self._write(action, create)
        if (shards, replicas) != (1, 1):
            fewer = f" in place of {replicas}" if possible < replicas else ""
            self._warn(
                f"{name} could not be placed on its former servers. It has {plural(shards, 'shard')} with "
                f"{plural(possible, 'replica')}{fewer}, on servers that the cluster chose."
            )

    def _grant(self, scope: Any, name: str, grants: UserPermissions) -> None:
        users = {user["id"] for user in self._list("users")} if grants else ()
        for user, permissions in sorted(grants.items()):
            skipped = f"The permissions of `{user}` on {name} were not restored"
            if user not in users:
                self._warn(f"{skipped}: {'there is no such user' if users else 'the users cannot be listed'}.")
                continue
            try:
                self._session.run("", scope.grant(user, permissions))
            except PermissionDenied as error:
                self._warn(f"{skipped}: {error}")

    @cached_property
    def _permissions(self) -> list[Any]:
        return self._list("permissions")

    def _list(self, table: str) -> list[Any]:
        """Reads a system table. Returns no rows if the user may not read it, of which the callers warn."""
        try:
            return list(self._session.run(f"read {table}", _SYSTEM.table(table)))
        except PermissionDenied:
            return []

    def _write(self, action: str, query: Any) -> None:
        if (result := self._session.run(action, query)).get("errors"):
            raise ToolFailed(f"{action}: {result['first_error']}")


def temporary_name(name: str) -> str:
    return f"restoring_{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def _granting(config: str) -> list[Need]:
    return [("read", SYSTEM_DATABASE, "users"), *(("write", SYSTEM_DATABASE, name) for name in ("permissions", config))]


def _denials(permissions: dict[str, bool]) -> dict[str, bool]:
    return {permission: False for permission, is_granted in permissions.items() if not is_granted}
