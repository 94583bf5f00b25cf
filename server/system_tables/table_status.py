"""The `table_status` system table: table availability and replica states (tables/calculate_status.cc).

Every table is on every server, so all tables have the same availability.
"""

from collections.abc import Iterator
from typing import Any

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import constraints_of
from rewinddb.model.documents import Row
from rewinddb.model.pacing import paced
from rewinddb.reql.context.env import Env
from rewinddb.server.system_tables.server_info import ClusterServer, ServerRegistry, database_identifier
from rewinddb.server.system_tables.table import SystemTable
from rewinddb.server.system_tables.table_constraints import count_timeless_rows


def has_leader(servers: list[ClusterServer]) -> bool:
    """Whether there is a leader. Without one, tables serve only outdated reads."""
    return any(server.is_leader for server in servers)


def table_status_row(registry: ServerRegistry, env: Env, table: Table, identifier_format: str = "name") -> Row:
    """A row of `table_status`, which is also the result of `status`."""
    catalog = env.rows.catalog
    return _status_row(env, registry.servers(catalog), catalog, table, identifier_format)


def _status_row(env: Env, servers: list[ClusterServer], catalog: Catalog, table: Table, identifier_format: str) -> Row:
    expiry = constraints_of(table).expiry if table.table_id in env.rows.catalog.tables else None
    return {
        **({} if expiry is None else {"never_expiring_rows": count_timeless_rows(env, expiry)}),
        "db": database_identifier(catalog, table, identifier_format),
        "id": table.uuid,
        "name": table.name,
        **table_availability(servers, table, identifier_format),
    }


def table_availability(servers: list[ClusterServer], table: Table, identifier_format: str) -> Row:
    leaders = [server.identifier(identifier_format) for server in servers if server.is_leader]
    reached = "ready" if leaders else "waiting_for_primary"
    replicas = [
        {"server": server.identifier(identifier_format), "state": reached if server.is_reachable else "disconnected"}
        for server in servers
    ]
    shard = {"primary_replicas": leaders, "replicas": replicas}
    return {
        "raft_leader": leaders[0] if leaders else None,
        "shards": [shard] * table.options.get("shards", 1),
        "status": {
            "all_replicas_ready": bool(leaders) and all(server.is_reachable for server in servers),
            "ready_for_outdated_reads": True,
            "ready_for_reads": bool(leaders),
            "ready_for_writes": bool(leaders),
        },
    }


def table_status_table(registry: ServerRegistry) -> SystemTable:
    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        catalog = env.rows.catalog.snapshot()
        servers = registry.servers(catalog)
        return (
            _status_row(env, servers, catalog, table, identifier_format)
            for table in paced(catalog.tables.values(), env.maybe_yield)
        )

    def row(env: Env, key: Any, identifier_format: str) -> Row | None:
        table = env.rows.catalog.tables_by_uuid.get(key) if key.__class__ is str else None
        return None if table is None else table_status_row(registry, env, table, identifier_format)

    return SystemTable("table_status", rows, row, is_listed=True)
