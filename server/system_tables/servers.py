"""The system tables `server_config`, `server_status` and `cluster_config` (clustering/administration/servers)."""

import logging
from collections.abc import Callable, Iterator
from typing import Any, Final, TypedDict

from rewinddb.model.documents import Collection, Document, Number, Row, to_datum
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values import datum as d
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.reql.context.env import Env
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.server_info import SERVERS, ClusterServer, ServerConfig, ServerInfo, ServerRegistry
from rewinddb.server.system_tables.table import RowChange, SystemTable

log = logging.getLogger("rewinddb.server")

HEARTBEAT_S: Final = 10
MIN_HEARTBEAT_S: Final = 2
MAX_CACHE_MB: Final = (1 << 63) / (1 << 20)
WRONG_FORMAT: Final = "The row you're trying to put into `rethinkdb.server_config` has the wrong format. "


class HeartbeatConfig(Document, frozen=True, kw_only=True):
    """The only row of `cluster_config`."""

    heartbeat_timeout_secs: Number


CLUSTER_CONFIG: Final = Collection("cluster", HeartbeatConfig)


def server_config_row(server: ClusterServer) -> Row:
    return {
        "cache_size_mb": server.cache_size_mb,
        "id": server.server_id,
        "name": server.name,
        "tags": sorted(server.tags),
    }


def server_config_table(registry: ServerRegistry) -> SystemTable:
    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        return map(server_config_row, registry.reachable(env.rows.catalog))

    def write(change: RowChange) -> Row | None:
        if change.old is None and change.new is None:
            return None
        if change.old is None:
            raise ReqlOpFailedError("It's illegal to insert new rows into the `rethinkdb.server_config` system table.")
        if change.new is None:
            raise ReqlOpFailedError("It's illegal to delete rows from the `rethinkdb.server_config` system table.")
        with fields.error_prefix(WRONG_FORMAT):
            server_id, document = _read_server(change.new)
        _check_collision(registry.servers(change.catalog), server_id, change.old["name"], document.name)
        if {"id": server_id, **to_datum(document)} != change.old:
            change.effects.append(SERVERS.put(change.catalog, server_id, document))
            if document.name != change.old["name"]:
                change.after = _logged(change.old["name"], change.new)
        return change.new

    return SystemTable("server_config", rows, write=write, is_listed=True, changes_catalog=True)


def _logged(old_name: str, new: Row) -> Callable[[], Row]:
    def after() -> Row:
        log.info("Changed server's name from `%s` to `%s`.", old_name, new["name"])
        return new

    return after


def _read_server(new: Row) -> tuple[str, ServerConfig]:
    """Validates a row. Returns (server ID, the document to store)."""
    row = fields.FieldReader(new)
    name = row.read("name", fields.name, "server name")
    server_id = row.read("id", fields.uuid, "server ID")
    tags = set(row.read("tags", fields.array_of, lambda tag: fields.name(tag, "server tag")))
    cache_mb = _read_cache_size(row.require("cache_size_mb"))
    row.end()
    return server_id, ServerConfig(name=name, tags=tuple(sorted(tags)), cache_size_mb=cache_mb)


def _read_cache_size(given: Any) -> Any:
    if given == "auto":
        return given
    if not d.is_number(given):
        raise ReqlOpFailedError(f"In `cache_size_mb`: Expected a number or 'auto', got {d.print_datum(given)}")
    if given > MAX_CACHE_MB:
        raise ReqlOpFailedError("In `cache_size_mb`: Value is too big.")
    if given < 0:
        raise ReqlOpFailedError("In `cache_size_mb`: Cache size cannot be negative.")
    return given


def _check_collision(servers: list[ClusterServer], server_id: str, old: str, new: str) -> None:
    if any(server.server_id != server_id and server.name == new for server in servers):
        raise ReqlOpFailedError(f"Cannot rename server `{old}` to `{new}` because server `{new}` already exists.")


class ServerNetwork(TypedDict):
    canonical_addresses: list[Row]
    cluster_port: int
    connected_to: dict[str, bool]
    hostname: str
    http_admin_port: int | str
    reql_port: int
    time_connected: Row


class ServerProcess(TypedDict):
    argv: list[str]
    cache_size_mb: float
    pid: int
    time_started: Row
    version: str


class ServerStatusRow(TypedDict):
    id: str
    name: str
    network: ServerNetwork
    process: ServerProcess


def server_status_table(registry: ServerRegistry) -> SystemTable:
    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        servers = registry.servers(env.rows.catalog)
        return (_server_status_row(server, servers, identifier_format) for server in servers if server.is_reachable)

    return SystemTable("server_status", rows, is_listed=True)


def _canonical_addresses(server_info: ServerInfo) -> list[Row]:
    advertised = ((host, port or server_info.cluster_port) for host, port in server_info.advertised)
    found = dict.fromkeys([*advertised, *((host, server_info.cluster_port) for host in server_info.addresses)])
    return [{"host": host, "port": port} for host, port in found or [(server_info.hostname, server_info.cluster_port)]]


def _server_status_row(server: ClusterServer, servers: list[ClusterServer], identifier_format: str) -> Row:
    server_info = server.server_info
    network: ServerNetwork = {
        "canonical_addresses": _canonical_addresses(server_info),
        "cluster_port": server_info.cluster_port,
        "connected_to": {
            other.identifier(identifier_format): other.server_id in server.connected_to
            for other in servers
            if other is not server
        },
        "hostname": server_info.hostname,
        "http_admin_port": server_info.http_port or "<no http admin>",
        "reql_port": server_info.driver_port,
        "time_connected": make_time(server_info.started),
    }
    process: ServerProcess = {
        "argv": list(server_info.argv),
        "cache_size_mb": server_info.cache_mb,
        "pid": server_info.pid,
        "time_started": make_time(server_info.started),
        "version": server_info.version,
    }
    return dict(ServerStatusRow(id=server_info.server_id, name=server_info.name, network=network, process=process))


def cluster_config_table() -> SystemTable:
    def rows(env: Env, identifier_format: str) -> list[Row]:
        changed = CLUSTER_CONFIG.get(env.rows.catalog, "heartbeat")
        seconds = HEARTBEAT_S if changed is None else changed.heartbeat_timeout_secs
        return [{"heartbeat_timeout_secs": seconds, "id": "heartbeat"}]

    return SystemTable("cluster_config", rows, write=_write_cluster_config, is_listed=True, changes_catalog=True)


def _write_cluster_config(change: RowChange) -> Row | None:
    if change.new is None:
        raise ReqlOpFailedError("It's illegal to delete rows from the `rethinkdb.cluster_config` table.")
    if change.old is None:
        raise ReqlOpFailedError("It's illegal to insert new rows into the `rethinkdb.cluster_config` table.")
    row = fields.FieldReader(change.new)
    row.require("id")
    seconds = row.require("heartbeat_timeout_secs")
    if not d.is_number(seconds):
        raise ReqlOpFailedError(f"Expected a number; got {d.print_datum(seconds)}")
    if seconds < MIN_HEARTBEAT_S:
        raise ReqlOpFailedError("The heartbeat timeout must be at least two seconds")
    row.end()
    if seconds != change.old["heartbeat_timeout_secs"]:
        document = HeartbeatConfig(heartbeat_timeout_secs=seconds)
        change.effects.append(CLUSTER_CONFIG.put(change.catalog, "heartbeat", document))
    return change.new
