"""What one side of a cutover contains, in a form that can be compared with the other side.

`read_inventory` reads it from the source, without any cache. A table that cannot be read is listed with its error.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from rewinddb.backup.cut_over.connections import Connections
from rewinddb.backup.cut_over.fence import hook_of, is_fenced
from rewinddb.backup.cut_over.layouts import shape_of
from rewinddb.backup.driver_link import r
from rewinddb.backup.selection import SYSTEM_DATABASE
from rewinddb.model.errors import ToolFailed

EVERYTHING: Final = ""  # the scope of a global grant
_DELETED_DATABASE: Final = "__deleted_database__"

Row = dict[str, Any]
Grants = dict[str, dict[str, bool]]
"""A user's permissions by scope: EVERYTHING, "db" or "db.table"."""


class IndexEntry(Struct):
    """function: in base64, as `index_status` returns it."""

    function: str
    is_ready: bool


class TableEntry(Struct):
    """id: at the source; empty for a table that is not replicated. write_hook: in base64. rows: None if not counted.
    replicas: of the shard that has the fewest. error: why the other fields are unknown."""

    id: str
    primary_key: str = ""
    durability: str = "hard"
    write_acks: str = "majority"
    indexes: dict[str, IndexEntry] = {}
    write_hook: str | None = None
    is_fenced: bool = False
    shards: int = 1
    replicas: int = 1
    are_replicas_ready: bool = True
    rows: int | None = None
    error: str = ""


class UserEntry(Struct):
    """is_password_shared: whether the other side accepts the same password, as far as this side knows."""

    has_password: bool
    grants: Grants = {}
    is_password_shared: bool = True


class Inventory(Struct):
    """databases: IDs by name. tables: by "db.table". servers: their IDs."""

    databases: dict[str, str] = {}
    tables: dict[str, TableEntry] = {}
    users: dict[str, UserEntry] = {}
    servers: list[str] = []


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


def read_inventory(connections: Connections, counted: Collection[str] | None) -> Inventory:
    """counted: the IDs of the tables whose rows are counted; None for all. Raises ToolFailed."""
    names = ("db_config", "table_config", "table_status", "users", "permissions", "server_config")
    databases, configs, statuses, users, permissions, servers = connections.run_all(
        [r.db(SYSTEM_DATABASE).table(name) for name in names]
    )
    status_of = {row["id"]: row.get("status", {}) for row in statuses}
    readable = [row for row in configs if not row.get("error") and status_of.get(row["id"], {}).get("ready_for_writes")]
    queries = [_details(row, counted is None or row["id"] in counted) for row in readable]
    details = dict(zip((row["id"] for row in readable), connections.try_all(queries), strict=True))
    grants = grants_by_user(permissions)
    return Inventory(
        databases={row["name"]: row["id"] for row in databases},
        tables={
            f"{row['db']}.{row['name']}": _table_entry(row, status_of.get(row["id"], {}), details.get(row["id"]))
            for row in configs
        },
        users={row["id"]: UserEntry(row["password"] is not False, grants.get(row["id"], {})) for row in users},
        servers=[row["id"] for row in servers],
    )


def _details(config: Row, is_counted: bool) -> Any:
    table = r.db(config["db"]).table(config["name"])
    indexes = table.index_status().pluck("index", "function", "ready") if config["indexes"] else []
    return r.expr({"indexes": indexes, "rows": table.count() if is_counted else None})


def _table_entry(config: Row, status: Mapping[str, bool], details: Row | ToolFailed | None) -> TableEntry:
    if details is None or isinstance(details, ToolFailed):
        return TableEntry(config["id"], error=str(details or "Too few of its replicas are available."))
    shards, replicas = shape_of(config["shards"])
    return TableEntry(
        id=config["id"],
        primary_key=config["primary_key"],
        durability=config["durability"],
        write_acks=config["write_acks"],
        indexes={row["index"]: IndexEntry(row["function"]["data"], row["ready"]) for row in details["indexes"]},
        write_hook=hook_of(config),
        is_fenced=is_fenced(config),
        shards=shards,
        replicas=replicas,
        are_replicas_ready=status["all_replicas_ready"],
        rows=details["rows"],
    )
