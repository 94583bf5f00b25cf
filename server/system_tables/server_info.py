"""The information about a server that system tables show: identity, ports and configuration.

Settings that users change at run time (name, tags, cache size) are in the catalog, so all servers know them. The rest,
such as ports, is local to each server.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from msgspec import Struct

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, Number
from rewinddb.reql.terms.layouts import DEFAULT_TAG, TaggedServer

CacheSize = Number | Literal["auto"]
"""In MiB."""


class ServerConfig(Document, frozen=True, kw_only=True):
    """A server's settings, once a user has changed one. Stored under the server's ID."""

    name: str
    tags: tuple[str, ...] = (DEFAULT_TAG,)
    cache_size_mb: CacheSize = "auto"


SERVERS: Final = Collection("servers", ServerConfig)


@dataclass(frozen=True, slots=True)
class ServerInfo:
    """A server's identity and process information. Ports are those it listens on; `started` is in seconds."""

    server_id: str
    name: str
    hostname: str
    version: str
    pid: int
    argv: tuple[str, ...]
    started: float
    cache_mb: float
    driver_port: int = 0
    cluster_port: int = 0
    http_port: int = 0
    addresses: tuple[str, ...] = ()  # where this server can be reached; if empty, at its host name
    advertised: tuple[tuple[str, int], ...] = ()  # (host, port or 0), from `cluster.advertise` and `cluster.aliases`


class ClusterServer(Struct, frozen=True):
    """A server of the cluster.

    Attributes:
        is_voter: False for a learner, whose replicas do not vote.
        connected_to: The IDs of the servers that it is connected to.
    """

    server_info: ServerInfo
    tags: tuple[str, ...]
    cache_size_mb: CacheSize
    is_voter: bool = True
    is_leader: bool = True
    is_reachable: bool = True
    connected_to: frozenset[str] = frozenset()

    @property
    def server_id(self) -> str:
        return self.server_info.server_id

    @property
    def name(self) -> str:
        return self.server_info.name

    @property
    def tagged(self) -> TaggedServer:
        return TaggedServer(self.name, frozenset(self.tags))

    def identifier(self, identifier_format: str) -> str:
        """By name, or by UUID if `identifier_format` says so."""
        return self.server_id if identifier_format == "uuid" else self.name


def configured_server(server_info: ServerInfo, catalog: Catalog, **status: Any) -> ClusterServer:
    """A server with its current configuration. `status` supplies further `ClusterServer` fields."""
    config = SERVERS.get(catalog, server_info.server_id) or ServerConfig(name=server_info.name)
    server_info = server_info if config.name == server_info.name else replace(server_info, name=config.name)
    return ClusterServer(server_info, config.tags, config.cache_size_mb, **status)


ListServers = Callable[[ServerInfo, Catalog], list[ClusterServer]]
"""(this server's info, catalog) -> all servers of the cluster, by id."""


def single_server(server_info: ServerInfo, catalog: Catalog) -> list[ClusterServer]:
    return [configured_server(server_info, catalog)]


def database_identifier(catalog: Catalog, table: Table, identifier_format: str) -> str:
    """A table's database by name, or by UUID if `identifier_format` says so."""
    return table.database if identifier_format == "uuid" else catalog.databases_by_uuid[table.database].name


@dataclass(slots=True)
class ServerRegistry:
    """One per server. `server_info` is replaced once the ports are known; `list_servers` lists all servers.

    Every server holds a replica of every table, with the same role that it has in the cluster.
    """

    server_info: ServerInfo
    list_servers: ListServers = single_server

    def servers(self, catalog: Catalog) -> list[ClusterServer]:
        """All servers of the cluster, by id."""
        return self.list_servers(self.server_info, catalog)

    def reachable(self, catalog: Catalog) -> list[ClusterServer]:
        return [server for server in self.servers(catalog) if server.is_reachable]

    def own(self, catalog: Catalog) -> ClusterServer:
        return configured_server(self.server_info, catalog)
