"""Plugs cut-overs into a server: what its drivers' connections are, who holds them, and who asks for that.

One rule: a server that is not in front of another one has nothing to hold, and takes part all the same.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial

from rewinddb.conf.settings import Upstream
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.listener import DriverConnection
from rewinddb.proxy.upstream.connection import RelayedConnection, relayed
from rewinddb.proxy.upstream.discovery import ProxyAddress, advertise_proxy
from rewinddb.proxy.upstream.front import Front
from rewinddb.proxy.upstream.own_queries import OwnQueries
from rewinddb.proxy.upstream.servers import UpstreamServers, parse_servers
from rewinddb.server.backups.service import BackupService
from rewinddb.server.cut_over.clients import HeldClients
from rewinddb.server.cut_over.cut_overs_table import cut_overs_table
from rewinddb.server.cut_over.service import CutOverService, Surroundings
from rewinddb.server.cut_over.steps import Ports
from rewinddb.server.cut_over.write_back import WriteBack
from rewinddb.server.data.replica import Replica
from rewinddb.server.following.ownership import Row
from rewinddb.server.following.service import FollowingService
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.system_tables import SystemTables


class CutOver:
    """The parts of one server. upstream: the cluster that it is in front of, if any. now_ms: the log's time."""

    def __init__(
        self,
        upstream: Upstream,
        clients: Clients,
        data: Replica,
        fibers: FiberPool,
        cluster: Cluster,
        backups: BackupService,
        following: FollowingService,
        system: SystemTables,
        timers: LoopTimers,
        now_ms: Callable[[], int],
        applied_index: Callable[[], int],
    ) -> None:
        self._clients = clients
        self._cluster = cluster
        self._front = self._make_front(upstream, system)
        self.held_clients = HeldClients(lambda: data.catalog, self._front, cluster, timers.callLater, time.monotonic)
        where = lambda: f"{system.site.hostname}:{system.site.driver_port}"  # noqa: E731
        ports = Ports(
            data,
            fibers,
            self.held_clients,
            time.monotonic,
            now_ms,
            applied_index,
            where,
            lambda: len([*self._members()]),
            system.all_names,
        )
        around = Surroundings(self._members, self._front is not None, self._own_ports, backups.summary)
        write_back = WriteBack(lambda: data.catalog, backups.records, backups.children, backups.state, where)
        system.on_password = write_back.note_password
        self.service = CutOverService(ports, backups.records, following, around, write_back)
        system.add(cut_overs_table(self.service, backups.records))

    def _make_front(self, upstream: Upstream, system: SystemTables) -> Front | None:
        addresses = parse_servers(upstream.servers)
        if not addresses:
            return None
        servers, is_own = UpstreamServers(addresses, upstream.ca_file), OwnQueries(system.has)

        def address() -> ProxyAddress:
            site = system.site
            return ProxyAddress(site.hostname, site.addresses or (site.hostname,), site.driver_port, site.cluster_port)

        rewrite = partial(advertise_proxy, address=address)
        return Front(servers, is_own, lambda: relayed(self._clients), answers_here=False, rewrite=rewrite)

    def connection(self) -> DriverConnection:
        """A connection for a client that comes now."""
        return Connection(self._clients) if self._front is None else RelayedConnection(self._clients, self._front)

    def _own_ports(self) -> list[int]:
        ports = (connection.cluster_port for connection in relayed(self._clients))
        return [port for port in ports if port is not None]

    def _members(self) -> Iterator[Row]:
        for member in self._cluster.members.values():
            if not member.is_removed:
                is_silent = self._cluster.status_of(member.member_id) is None
                yield {"name": member.name, "features": member.features, "is_silent": is_silent}
