"""Reads the inventory of the source, without any cache. A table that cannot be read is listed with its error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rewinddb.dump.driver_client import r
from rewinddb.migration.cutover.worker.connections import SourcePool
from rewinddb.migration.cutover.worker.fence import hook_of, is_fenced
from rewinddb.migration.cutover.worker.inventory import (
    IndexEntry,
    Inventory,
    Row,
    TableEntry,
    UserEntry,
    grants_by_user,
)
from rewinddb.migration.cutover.worker.layouts import shape_of
from rewinddb.migration.cutover.worker.messages import ReadInventory
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE


def read_inventory(connections: SourcePool, request: ReadInventory) -> Inventory:
    """Raises ToolFailed."""
    names = ("db_config", "table_config", "table_status", "users", "permissions", "server_config")
    databases, configs, statuses, users, permissions, servers = connections.run_all(
        [r.db(SYSTEM_DATABASE).table(name) for name in names]
    )
    status_of = {row["id"]: row.get("status", {}) for row in statuses}
    readable = [row for row in configs if not row.get("error") and status_of.get(row["id"], {}).get("ready_for_writes")]
    queries = [_details(row, request.counts_rows and row["id"] not in request.uncounted) for row in readable]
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
