"""What queries use besides rows: system tables, views, statistics, threads, scripts and HTTP."""

import os
import socket
import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from rewinddb.app.components.storage import Storage
from rewinddb.conf.settings import Settings
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.reql.context.env import PastData
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server import VERSION
from rewinddb.server.cluster.join import server_name
from rewinddb.server.cluster.join_protocol import TOKEN_PREFIX
from rewinddb.server.cluster.members import split_address
from rewinddb.server.cluster.servers import cluster_servers
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.views import Views
from rewinddb.server.data.world import ServerWorld
from rewinddb.server.external.javascript import JavascriptEngines
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.ports import reachable_addresses
from rewinddb.server.host.work_threads import WorkThreads
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import RecentLog
from rewinddb.server.readers import driver_service
from rewinddb.server.system_tables import ServerInfo, SystemTables
from rewinddb.server.system_tables.users import derive_in_thread

if TYPE_CHECKING:
    from rewinddb.server.external.http_client import HttpClient


class QueryServices:
    """These services, and the `world` through which an evaluator reaches them and the data."""

    def __init__(
        self,
        settings: Settings,
        storage: Storage,
        replica: Replica,
        feeds: FeedHub,
        cluster: ClusterService,
        *,
        reactor: Any,
        cache_bytes: int,
        past_data: Callable[..., PastData],
    ) -> None:
        server_info = build_server_info(settings, storage.directory, cache_bytes)
        self.system_tables = SystemTables(
            server_info, derive_in_thread, lambda info, catalog: cluster_servers(cluster.cluster, info, catalog)
        )
        self.recent_log = RecentLog(started_s=server_info.started)
        self.recent_log.attach()
        self.views = Views(storage.machine.store.view, monotonic_seconds, storage.log_time.now_s)
        self.traffic = TrafficTotals(monotonic_seconds)
        self.stats = QueryStats(settings.reql.query_stats_bytes, lambda: storage.machine.catalog)
        self._javascript = JavascriptEngines(reactor.callFromThread) if settings.reql.js_enabled else None
        self._http_client = build_http_client(settings, reactor)
        self._threads = WorkThreads(reactor.callFromThread)
        self.world = ServerWorld(
            replica,
            self.system_tables,
            feeds,
            data_at=lambda run, view: self.views.data(view),
            past_data=past_data,
            traffic=self.traffic.traffic,
            defaults=driver_service.defaults_of(settings),
            cluster_id=storage.directory.identity.cluster_id,
            now_s=storage.log_time.now_s,
            query_stats=self.stats,
            disk=storage.disk,
            threads=self._threads,
            http=self._http_client,
            javascript=self._javascript,
        )

    def close(self) -> None:
        self.recent_log.detach()
        for pool in (self._javascript, self._http_client, self._threads):
            if pool is not None:
                pool.close()
        self.views.close_all()


def build_server_info(settings: Settings, directory: DataDirectory, cache_bytes: int) -> ServerInfo:
    hostname, cluster = socket.gethostname(), settings.cluster
    is_explicit = bool(cluster.advertise) and not cluster.peers  # with peers, the server finds its address itself
    return ServerInfo(
        server_id=directory.identity.server_id,
        name=directory.identity.name or server_name(settings),
        hostname=hostname,
        version=f"rethinkdb {driver_service.RETHINKDB_VERSION} (RewindDB {VERSION})",
        pid=os.getpid(),
        argv=tuple("..." if argument.startswith(TOKEN_PREFIX) else argument for argument in sys.argv),
        started=time.time_ns() // 1_000_000 / 1000,
        cache_mb=cache_bytes / (1 << 20),
        addresses=() if is_explicit else reachable_addresses(settings.driver.address),
        advertised=tuple(
            split_address(name) or (name.strip("[]"), 0) for name in (cluster.advertise, *cluster.aliases) if name
        ),
    )


def build_http_client(settings: Settings, reactor: Any) -> HttpClient | None:
    """Creates the HTTP client for r.http, or returns None if that is disabled."""
    reql = settings.reql
    if not reql.http_enabled:
        return None
    from rewinddb.server.external.http_client import HttpClient  # slow to import

    agent = f"RewindDB/{VERSION}"
    return HttpClient(reactor.callFromThread, reql.http_private_addresses, reql.http_max_bytes, agent)
