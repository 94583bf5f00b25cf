"""The information about a server that system tables show: identity, ports and configuration.

Settings that users change at run time (name, tags, cache size) are in the catalog, so all servers know them. The rest,
such as ports, is local to each server.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, Number
from rewinddb.reql.layouts import DEFAULT_TAG, TaggedServer

Row = dict[str, Any]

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


@dataclass(frozen=True, slots=True)
class ClusterServer:
    """A server of the cluster.

    Attributes:
        is_voter: False for a learner, whose replicas do not vote.
        connected_to: The IDs of the servers that it is connected to.
    """

    site: ServerInfo
    tags: tuple[str, ...]
    cache_size_mb: CacheSize
    is_voter: bool = True
    is_leader: bool = True
    is_reachable: bool = True
    connected_to: frozenset[str] = frozenset()

    @property
    def server_id(self) -> str:
        return self.site.server_id

    @property
    def name(self) -> str:
        return self.site.name

    @property
    def tagged(self) -> TaggedServer:
        return TaggedServer(self.name, frozenset(self.tags))

    def identifier(self, form: str) -> str:
        """By name, or by UUID if `form` says so."""
        return self.server_id if form == "uuid" else self.name


def configured_server(site: ServerInfo, catalog: Catalog, **status: Any) -> ClusterServer:
    """A server with its current configuration. `status` supplies further `ClusterServer` fields."""
    config = SERVERS.get(catalog, site.server_id) or ServerConfig(name=site.name)
    site = site if config.name == site.name else replace(site, name=config.name)
    return ClusterServer(site, config.tags, config.cache_size_mb, **status)


ListServers = Callable[[ServerInfo, Catalog], list[ClusterServer]]
"""(this server's site, catalog) -> all servers of the cluster, by id."""


def single_server(site: ServerInfo, catalog: Catalog) -> list[ClusterServer]:
    """The servers of a cluster of one."""
    return [configured_server(site, catalog)]


def database_identifier(catalog: Catalog, table: Table, form: str) -> str:
    """A table's database by name, or by UUID if `form` says so."""
    return table.database if form == "uuid" else catalog.databases_by_uuid[table.database].name


@dataclass(slots=True)
class ServerRegistry:
    """One per server. `site` is replaced once the ports are known; `list_servers` lists all servers.

    Every server holds a replica of every table, with the same role that it has in the cluster.
    """

    site: ServerInfo
    list_servers: ListServers = single_server

    def servers(self, catalog: Catalog) -> list[ClusterServer]:
        """All servers of the cluster, by id."""
        return self.list_servers(self.site, catalog)

    def reachable(self, catalog: Catalog) -> list[ClusterServer]:
        """The reachable servers."""
        return [server for server in self.servers(catalog) if server.is_reachable]

    def own(self, catalog: Catalog) -> ClusterServer:
        """This server."""
        return configured_server(self.site, catalog)
