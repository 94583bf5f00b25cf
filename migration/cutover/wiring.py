"""Plugs cut-overs into a server: what its drivers' connections are, who holds them, and who asks for that.

One rule: a server that is not in front of another one has nothing to hold, and takes part all the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from rewinddb.backup.service.service import BackupService
from rewinddb.conf.settings import Upstream
from rewinddb.migration.cutover.client_hold import ClientHold
from rewinddb.migration.cutover.reverse_replication import ReverseReplicationService
from rewinddb.migration.cutover.service import CheckInputs, CutoverService
from rewinddb.migration.cutover.steps import CutoverContext
from rewinddb.migration.cutover.system_table import cutovers_table
from rewinddb.migration.replication.ownership import Row
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.upstream.discovery import ProxyAddress, advertise_proxy
from rewinddb.migration.upstream.local_queries import LocalQueryFilter
from rewinddb.migration.upstream.relayed_connection import RelayedConnection, relayed_connections
from rewinddb.migration.upstream.servers import UpstreamServers, parse_servers
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.os_calls import monotonic_seconds
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.system_tables import SystemTables


class CutoverComponents:
    """The parts of one server. upstream: the cluster that it is in front of, if any. now_ms: the log's time."""

    def __init__(
        self,
        upstream: Upstream,
        clients: Clients,
        data: Replica,
        fibers: FiberPool,
        cluster: Cluster,
        backups: BackupService,
        following: ReplicationService,
        system: SystemTables,
        timers: LoopTimers,
        now_ms: Callable[[], int],
        applied_index: Callable[[], int],
    ) -> None:
        self._clients = clients
        self._cluster = cluster
        self._switch = self._make_front(upstream, system)
        self.client_hold = ClientHold(lambda: data.catalog, self._switch, cluster, timers.callLater, monotonic_seconds)
        where = lambda: f"{system.site.hostname}:{system.site.driver_port}"  # noqa: E731
        ports = CutoverContext(
            data,
            fibers,
            self.client_hold,
            monotonic_seconds,
            now_ms,
            applied_index,
            where,
            lambda: len([*self._members()]),
            system.all_names,
        )
        around = CheckInputs(self._members, self._switch is not None, self._own_ports, backups.summary)
        write_back = ReverseReplicationService(
            lambda: data.catalog, backups.records, backups.launcher, backups.state, where
        )
        system.on_password = write_back.note_password
        self.service = CutoverService(ports, backups.records, following, around, write_back)
        system.add(cutovers_table(self.service, backups.records))

    def _make_front(self, upstream: Upstream, system: SystemTables) -> UpstreamSwitch | None:
        addresses = parse_servers(upstream.servers)
        if not addresses:
            return None
        servers, is_local_query = UpstreamServers(addresses, upstream.ca_file), LocalQueryFilter(system.has)

        def address() -> ProxyAddress:
            site = system.site
            return ProxyAddress(site.hostname, site.addresses or (site.hostname,), site.driver_port, site.cluster_port)

        rewrite = partial(advertise_proxy, address=address)
        return UpstreamSwitch(
            servers, is_local_query, lambda: relayed_connections(self._clients), is_local=False, rewrite=rewrite
        )

    def connection(self) -> Connection:
        """A connection for a client that comes now."""
        return Connection(self._clients) if self._switch is None else RelayedConnection(self._clients, self._switch)

    def _own_ports(self) -> list[int]:
        ports = (connection.cluster_port for connection in relayed_connections(self._clients))
        return [port for port in ports if port is not None]

    def _members(self) -> Iterator[Row]:
        for member in self._cluster.members.values():
            if not member.is_removed:
                is_silent = self._cluster.status_of(member.member_id) is None
                yield {"name": member.name, "features": member.features, "is_silent": is_silent}
