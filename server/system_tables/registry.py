"""The state shared by all system tables: this server's `ServerInfo` and its view of the cluster.

Every server holds a replica of every table, with the same role that it has in the cluster.
"""

from __future__ import annotations

from dataclasses import dataclass

from rewinddb.model.catalog import Catalog
from rewinddb.server.system_tables.server_info import (
    ClusterServer,
    ListServers,
    ServerInfo,
    configured_server,
    single_server,
)


@dataclass(slots=True)
class ServerRegistry:
    """One per server. `site` is replaced once the ports are known; `list_servers` lists all servers."""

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
