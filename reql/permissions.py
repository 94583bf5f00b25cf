"""Permission checks, following RethinkDB's rules (auth/user.cc, user_context.cc, permissions.cc). No I/O.

A permission is granted, denied or unset at three scopes: table, database and global. The narrowest scope that sets it
wins, and the default is to deny. `admin` may do everything; its `env.permissions` is None, so a check costs one
comparison. Other users are checked on every access, so a grant takes effect from the next batch. Successful checks are
cached per catalog revision, which every permission change increments.

The system database does not inherit from the global scope, so by default only `admin` sees it. Tables that a restore is
still building (model/scratch_databases) are accessible only to `admin`; grants apply once they get their final names.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.scratch_databases import SCRATCH_UUID

ADMIN: Final = "admin"
USERS: Final = "users"  # the catalog collection whose documents hold the grants
SYSTEM_DB: Final = "rethinkdb"
SYSTEM_DB_UUID: Final = "b99b9572-8e53-5fef-9a2b-5e6aba3edf1c"

LOCAL: Final = ("config", "read", "write")
GLOBAL: Final = ("config", "connect", "read", "write")

Scope = dict[str, bool]  # permission name -> granted or denied; absent if unset
_EMPTY: Final[dict[str, Any]] = {}

MAX_CACHED_USERS: Final = 1000  # users whose permission checks are cached


class UserGrants:
    """What a user's document grants: `{"global": Scope, "databases": {uuid: Scope}, "tables": {uuid: Scope}}`."""

    __slots__ = ("databases", "global_scope", "tables")

    def __init__(self, granted: Mapping[str, Any]) -> None:
        self.global_scope: Scope = granted.get("global", _EMPTY)
        self.databases: Mapping[str, Scope] = granted.get("databases", _EMPTY)
        self.tables: Mapping[str, Scope] = granted.get("tables", _EMPTY)

    def has(self, permission: str, database: str | None = None, table: str | None = None) -> bool:
        """Whether the user has the permission on a table (UUID), on a database, or globally."""
        setting = self._setting(permission, database, table)
        if setting is None and database != SYSTEM_DB_UUID:
            setting = self.global_scope.get(permission)
        return setting is True and not (database is not None and database.startswith(SCRATCH_UUID))

    def denies(self, permission: str, database: str, table: str) -> bool:
        """Whether the permission is explicitly denied on the table or its database."""
        return self._setting(permission, database, table) is False

    def _setting(self, permission: str, database: str | None, table: str | None) -> bool | None:
        setting = None
        if table is not None:
            setting = self.tables.get(table, _EMPTY).get(permission)
        if setting is None and database is not None:
            setting = self.databases.get(database, _EMPTY).get(permission)
        return setting


def affects_permissions(effect: Effect) -> bool:
    """Whether a catalog change may affect table permissions, so that changefeeds must check them again."""
    kind = effect[0]
    return kind == Kind.ALTER_TABLE or (kind in (Kind.PUT_SYSTEM, Kind.DELETE_SYSTEM) and effect[1] == USERS)


class Permissions:
    """Checks one user's permissions against the latest catalog. Not used for `admin`."""

    __slots__ = ("_allowed", "_catalog", "_revision", "_world", "user")

    def __init__(self, world: Any, user: str) -> None:
        self.user = user
        self._world = world
        self._catalog: Any = None
        self._revision = -1  # the catalog revision for which `_allowed` is valid
        self._allowed: set[tuple[str, str | None, str | None]] = set()

    def refusal(self, permission: str) -> ReqlPermissionError:
        return ReqlPermissionError(f"User `{self.user}` does not have the required `{permission}` permission.")

    def require(self, permission: str, database: str | None = None, table: str | None = None) -> None:
        """Raises ReqlPermissionError unless the user has the permission. "write" also requires "read"."""
        catalog, check = self._world.data.catalog, (permission, database, table)
        if catalog is not self._catalog or catalog.revision != self._revision:
            self._catalog, self._revision = catalog, catalog.revision
            self._allowed.clear()
        elif check in self._allowed:
            return
        document = catalog.documents(USERS).get(self.user, _EMPTY)  # empty for an unknown or deleted user
        grants = UserGrants(document.get("permissions", _EMPTY))
        if not grants.has(permission, database, table) or (
            permission == "write" and not grants.has("read", database, table)
        ):
            raise self.refusal(permission)
        self._allowed.add(check)


class PermissionsCache:
    """A cache of `Permissions` by user, shared by all queries."""

    def __init__(self, world: Any) -> None:
        self._world = world
        self._known: dict[str, Permissions] = {}

    def of(self, user: str) -> Permissions:
        """Must not be called for `admin`."""
        cached = self._known.get(user)
        if cached is None:
            if len(self._known) >= MAX_CACHED_USERS:
                self._known.clear()
            cached = self._known[user] = Permissions(self._world, user)
        return cached


def require_config(env: Any, database: str | None = None, table: str | None = None) -> None:
    """Raises unless the query's user may configure the table, the database, or everything."""
    if env.permissions is not None:
        env.permissions.require("config", database, table)


def require_config_of_all(env: Any, database: str, tables: Iterable[str]) -> None:
    """Raises unless the query's user may configure a database and each of its tables."""
    if env.permissions is not None:
        env.permissions.require("config", database)
        for table in tables:
            env.permissions.require("config", database, table)


def require_connect(env: Any) -> None:
    """Raises unless the query's user may open outbound connections (`r.http`)."""
    if env.permissions is not None:
        env.permissions.require("connect")


def require_table(env: Any, permission: str, table: Any) -> None:
    """Raises unless the query's user may read or write a table of terms (`values.Table`)."""
    if env.permissions is not None:
        env.permissions.require(permission, table.db.uuid, table.source.uuid)


def apply_grant(scope: Scope, change: Any, is_global: bool) -> Scope:
    """Applies a `grant` to a scope: true and false set a permission, null unsets it. Raises RethinkDB's errors."""
    if d.type_name(change) != "OBJECT":
        raise ReqlOpFailedError(f"Expected an object, got {d.print_datum(change)}.")
    out = dict(scope)
    for name in ("read", "write", "config", "connect"):
        if name not in change:
            continue
        if name == "connect" and not is_global:
            raise ReqlOpFailedError("The `connect` permission is only valid at the global scope.")
        setting = change[name]
        if setting is None:
            out.pop(name, None)
        elif setting.__class__ is bool:
            out[name] = setting
        else:
            raise ReqlOpFailedError(f"Expected a boolean or null for `{name}`, got {d.print_datum(setting)}.")
    reject_unexpected_keys(set(change) - set(GLOBAL))
    return out


def reject_unexpected_keys(keys: Iterable[str]) -> None:
    """Raises RethinkDB's error for unexpected keys, if there are any."""
    names = sorted(keys, key=str.encode)
    if names:
        raise ReqlOpFailedError(f"Unexpected key(s) `{'`, `'.join(names)}`.")


def with_scope(granted: Mapping[str, Any], target: tuple[str, ...], scope: Scope) -> dict[str, Any]:
    """Returns grants with one scope replaced. `target` is (), (database UUID,) or (database UUID, table UUID)."""
    out = {**granted}
    if not target:
        out["global"] = scope
        return out
    kind = "databases" if len(target) == 1 else "tables"
    targets = {**granted.get(kind, _EMPTY)}
    if scope:
        targets[target[-1]] = scope
    else:
        targets.pop(target[-1], None)
    out[kind] = targets
    return out


def scope_at(granted: Mapping[str, Any], target: tuple[str, ...]) -> Scope:
    """Returns the scope of a user's grants for one target."""
    kind = "databases" if len(target) == 1 else "tables"
    scope: Scope = granted.get(kind, _EMPTY).get(target[-1], {}) if target else granted.get("global", {})
    return scope
