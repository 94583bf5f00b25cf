"""What one side of a cutover contains, in a form that can be compared with the other side."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field

from rewinddb.model.documents import Row
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.model.table_definition import DEFAULT_SETTINGS

EVERYTHING: Final = ""  # the scope of a global grant
_DELETED_DATABASE: Final = "__deleted_database__"

Grants = dict[str, dict[str, bool]]
"""A user's permissions by scope: EVERYTHING, "db" or "db.table"."""


class IndexEntry(Struct):
    """`function` is in base64, as `index_status` returns it."""

    function: str
    is_ready: bool


class TableEntry(Struct):
    """One table.

    Attributes:
        id: Its ID at the source, or "" if it is not replicated.
        write_hook: The function in base64.
        replicas: The smallest number of replicas of any shard.
        rows: None if they were not counted.
        error: Why the other fields are unknown.
    """

    id: str
    primary_key: str = ""
    settings: dict[str, str] = field(default_factory=DEFAULT_SETTINGS.copy)
    indexes: dict[str, IndexEntry] = {}
    write_hook: str | None = None
    is_blocked: bool = False
    shards: int = 1
    replicas: int = 1
    are_replicas_ready: bool = True
    rows: int | None = None
    error: str = ""


class UserEntry(Struct):
    """`is_password_shared` is whether the other side accepts the same password, as far as this side knows."""

    has_password: bool
    grants: Grants = {}
    is_password_shared: bool = True


class Inventory(Struct):
    """Database IDs by name, tables by "db.table", users by name, and server IDs."""

    databases: dict[str, str] = {}
    tables: dict[str, TableEntry] = {}
    users: dict[str, UserEntry] = {}
    servers: list[str] = []
    orphans: list[str] = []  # tables of dropped databases, which are not in `tables`


def is_granted(grants: Grants, permission: str, scope: str) -> bool:
    """The narrowest scope that mentions a permission decides. The system database inherits nothing."""
    database = scope.partition(".")[0]
    scopes = (scope, database) if database == SYSTEM_DATABASE else (scope, database, EVERYTHING)
    return next((grants[one][permission] for one in scopes if permission in grants.get(one, ())), False)


def grants_by_user(rows: Iterable[Row]) -> dict[str, Grants]:
    """Groups rows of `rethinkdb.permissions`."""
    found: dict[str, Grants] = {}
    for row in rows:
        if row.get("database") != _DELETED_DATABASE:
            scope = ".".join(row[part] for part in ("database", "table") if part in row)
            found.setdefault(row["user"], {})[scope] = row["permissions"]
    return found
