"""The state shared by all system tables: this server's `Site` and its view of the cluster.

Every server holds a replica of every table, with the same role that it has in the cluster.
"""

from __future__ import annotations

from dataclasses import dataclass

from rewinddb.model.catalog import Catalog
from rewinddb.server.system_tables.site import SeeServers, Server, Site, alone, configured


@dataclass(slots=True)
class Registry:
    """One per server. `site` is replaced once the ports are known; `see` lists all servers."""

    site: Site
    see: SeeServers = alone

    def servers(self, catalog: Catalog) -> list[Server]:
        """All servers of the cluster, by id."""
        return self.see(self.site, catalog)

    def reached(self, catalog: Catalog) -> list[Server]:
        """The reachable servers."""
        return [server for server in self.servers(catalog) if server.is_reached]

    def own(self, catalog: Catalog) -> Server:
        """This server."""
        return configured(self.site, catalog)
