"""Inspects the source before a change of owner: its version, its direct clients and its inventory.

RethinkDB lists a client's address only while one of its queries runs, so `jobs` is sampled repeatedly. Idle connections
can only be counted.
"""

import time
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r, server_version
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.migration.cutover.worker.connections import SourcePool
from rewinddb.migration.cutover.worker.inventory import (
    IndexEntry,
    Inventory,
    TableEntry,
    UserEntry,
    grants_by_user,
)
from rewinddb.migration.cutover.worker.layouts import shape_of
from rewinddb.migration.cutover.worker.messages import DirectClient, ReadInventory, SurveyResult
from rewinddb.migration.cutover.worker.write_block import hook_of, is_blocked
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import DELETED_DATABASE, SYSTEM_DATABASE
from rewinddb.model.table_definition import SETTINGS

SAMPLE_INTERVAL_S: Final = 0.03


def survey(target: ConnectionParams, own_ports: Callable[[], Collection[int]], duration_s: float) -> SurveyResult:
    """`own_ports` returns the local ports of this server's own connections to the source."""
    with closing(DriverSession(target, dict(RAW_FORMATS))) as session:
        text, version = server_version(session)
        clients = _clients(session, own_ports, duration_s)
        return SurveyResult(text, has_write_hooks(version), clients, _connections(session, len(own_ports())))


def _clients(session: DriverSession, own_ports: Callable[[], Collection[int]], duration_s: float) -> list[DirectClient]:
    jobs = r.db(SYSTEM_DATABASE).table("jobs").filter({"type": "query"})["info"]
    own_job = jobs.filter({"client_port": session.connection.client_port()})["client_address"].nth(0)
    own_address = session.run("", own_job.default(session.connection.client_address()))  # as the source sees it
    clients = set()
    until_s = time.monotonic() + duration_s
    while time.monotonic() < until_s:
        ports = own_ports()
        for info in session.run("", jobs.pluck("client_address", "client_port", "user")):
            if info["client_address"] != own_address or info["client_port"] not in ports:
                clients.add(DirectClient(info["client_address"], info.get("user", "")))
        time.sleep(SAMPLE_INTERVAL_S)
    return sorted(clients)


def _connections(session: DriverSession, own: int) -> int | None:
    stats = r.db(SYSTEM_DATABASE).table("stats").filter(lambda row: row["id"][0] == "server")
    try:
        return max(int(stats["query_engine"]["client_connections"].sum().run(session.connection)) - own, 0)
    except ReqlError:
        return None


def read_inventory(connections: SourcePool, request: ReadInventory) -> Inventory:
    """Uses no cache. A table that cannot be read is listed with its error. Raises ToolFailed."""
    names = ("db_config", "table_config", "table_status", "users", "permissions", "server_config")
    databases, configs, statuses, users, permissions, servers = connections.run_all(
        [r.db(SYSTEM_DATABASE).table(name) for name in names]
    )
    dropped = {DELETED_DATABASE} - {row["name"] for row in databases}
    orphans = sorted(f"{row['db']}.{row['name']}" for row in configs if row["db"] in dropped)
    configs = [row for row in configs if row["db"] not in dropped]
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
        orphans=orphans,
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
        settings={name: config[name] for name in SETTINGS},
        indexes={row["index"]: IndexEntry(row["function"]["data"], row["ready"]) for row in details["indexes"]},
        write_hook=hook_of(config),
        is_blocked=is_blocked(config),
        shards=shards,
        replicas=replicas,
        are_replicas_ready=status["all_replicas_ready"],
        rows=details["rows"],
    )
