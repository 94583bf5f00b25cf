"""Permission checks, following RethinkDB's rules (auth/user.cc, user_context.cc, permissions.cc). No I/O.

`model/users` resolves a user's grants. `admin` may do everything; its `env.permissions` is None, so a check costs one
comparison. Other users are checked on every access, so a grant takes effect from the next batch. Successful checks are
cached per catalog revision, which every permission change increments.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.features import HISTORY_PERMISSION
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable, SystemEffect, named
from rewinddb.model.users import HISTORY, USERS, Scope, current_grants
from rewinddb.model.values import datum as d

ADMIN: Final = "admin"
SYSTEM_DB: Final = "rethinkdb"

LOCAL: Final = ("config", "read", "write")
GLOBAL: Final = ("config", "connect", "read", "write")

MAX_CACHED_USERS: Final = 1000  # users whose permission checks are cached


def affects_permissions(effect: Effect) -> bool:
    """Whether a catalog change may affect table permissions, so that changefeeds must check them again."""
    change = named(effect)
    return isinstance(change, AlterTable) or (isinstance(change, SystemEffect) and change.collection == USERS.name)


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
        grants = current_grants(catalog, self.user)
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
    """Raises unless the query's user may read or write a table of terms (`stored_values.Table`)."""
    if env.permissions is not None:
        env.permissions.require(permission, table.db.uuid, table.source.uuid)


def apply_grant(
    scope: Scope, change: Any, is_global: bool, require_feature: Callable[[str], None] = lambda feature: None
) -> Scope:
    """Applies a `grant` to a scope: true and false set a permission, null unsets it. Raises RethinkDB's errors."""
    if d.type_name(change) != "OBJECT":
        raise ReqlOpFailedError(f"Expected an object, got {d.print_datum(change)}.")
    out = dict(scope)
    for name in ("read", "write", "config", "connect", HISTORY):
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
    reject_unexpected_keys(set(change) - {*GLOBAL, HISTORY})
    if out.get(HISTORY) not in (None, scope.get(HISTORY)):
        require_feature(HISTORY_PERMISSION)
    return out


def reject_unexpected_keys(keys: Iterable[str]) -> None:
    """Raises RethinkDB's error for unexpected keys, if there are any."""
    names = sorted(keys, key=str.encode)
    if names:
        raise ReqlOpFailedError(f"Unexpected key(s) `{'`, `'.join(names)}`.")
