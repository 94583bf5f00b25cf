"""Prometheus metrics of the log, the storage engine, the tables and the cluster's health.

They are computed on each scrape of the HTTP port, and agree with the system tables.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate
from pathlib import Path

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.model.catalog import Catalog
from rewinddb.model.issue import Issue
from rewinddb.model.users import SYSTEM_DB_UUID, current_grants
from rewinddb.proxy.metrics import ClientsCollector
from rewinddb.proxy.web.metrics_page import MetricsPage
from rewinddb.reql.context.permissions import ADMIN, SYSTEM_DB
from rewinddb.server import VERSION
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.health_labels import UNREACHABLE
from rewinddb.server.cluster.members import role_of
from rewinddb.server.cluster.progress import Cause
from rewinddb.server.context import ServerContext
from rewinddb.server.data.disk_space import measure
from rewinddb.server.data.live.registry import LiveQueries
from rewinddb.server.system_tables.table import system_table_uuid
from rewinddb.wal.sync_timer import BUCKETS_S


def metrics_page(context: ServerContext, *collectors: Collector) -> MetricsPage:
    """Returns the metrics of the HTTP port. `collectors` add the metrics of other packages."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    catalog = context.machine.catalog
    health = HealthCollector(context.cluster, lambda: context.issues.current(catalog), context.directory.path)
    for collector in (*collectors, health, ClientsCollector(context.clients), ServerCollector(context)):
        registry.register(collector)
    return MetricsPage(registry, partial(_may_read, catalog))


def _may_read(catalog: Catalog, user: str, database: str, table: str) -> bool:
    if user == ADMIN:
        return True
    permissions = current_grants(catalog, user)
    if database == SYSTEM_DB:
        return permissions.has("read", SYSTEM_DB_UUID, system_table_uuid(table))
    parent = catalog.databases.get(database)
    found = None if parent is None else parent.tables.get(table)
    return found is not None and permissions.has("read", found.database, found.uuid)


class ServerCollector(Collector):
    """Collects the metrics of the log, the storage engine and the tables."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    def collect(self) -> Iterator[Metric]:
        node, store, machine = self._context.node, self._context.log_store, self._context.machine
        yield _gauge("log_last_index", "Index of the last log entry.", node.last_index)
        yield _gauge("log_synced_index", "Index of the last log entry that is durable.", store.synced_index)
        yield _gauge("log_applied_index", "Index of the last applied log entry.", node.applied_index)
        yield _gauge("log_first_index", "Index of the oldest retained log entry.", store.first_index())
        yield _gauge("log_queued_bytes", "Bytes waiting to be written to the log.", store.queued_bytes)
        yield _gauge("log_segments", "Number of log segment files.", len(store.segments))
        syncs = store.sync_times
        buckets = list(zip([*map(str, BUCKETS_S), "+Inf"], accumulate(syncs.counts), strict=True))
        text = "Durations of the log's completed syncs."
        yield HistogramMetricFamily("rewinddb_log_sync_duration_seconds", text, buckets, syncs.total_s)
        yield _gauge("is_leader", "Whether this server is the leader.", int(node.is_leader))
        yield _gauge("indexes_in_construction", "Secondary indexes being built.", len(machine.builds.waiting))
        atomic = self._context.replica.transactions.counters
        yield _counter("atomic_attempts", "Attempts of atomic queries, including retries.", atomic.attempts)
        yield _counter(
            "atomic_conflicts", "Attempts of atomic queries that another write invalidated.", atomic.conflicts
        )
        yield _counter("atomic_aborts", "Atomic queries that failed and wrote nothing.", atomic.aborts)
        yield _counter("atomic_reservations", "Atomic queries that made other writers wait.", atomic.reservations)
        for name, value in machine.engine.sizes().items():
            yield _gauge(f"storage_{name}", f"RocksDB: {name.replace('_', ' ')}.", value)
        yield from self._integrity_metrics()
        rows = GaugeMetricFamily("rewinddb_table_rows", "Number of rows in a table.", labels=["db", "table"])
        for database in machine.catalog.databases.values():
            for table in database.tables.values():
                rows.add_metric([database.name, table.name], machine.store.count(table.table_id))
        yield rows

    def _integrity_metrics(self) -> Iterator[Metric]:
        if (status := self._context.cluster.storage_status()) is None:
            return
        yield _gauge("storage_damaged", "Whether this server's rows are damaged.", status.is_damaged)
        text = "End of the last complete scrub; 0 for never."
        yield _gauge("storage_scrub_timestamp_seconds", text, status.scrubbed_ms / 1000)
        text = "End of the last comparison of all members; 0 for never."
        yield _gauge("storage_comparison_timestamp_seconds", text, status.compared_ms / 1000)
        text = "When damage was last found on this server; 0 for never."
        yield _gauge("storage_finding_timestamp_seconds", text, status.finding.time_ms / 1000 if status.finding else 0)


class LiveCollector(Collector):
    def __init__(self, live: LiveQueries) -> None:
        self._live = live

    def collect(self) -> Iterator[Metric]:
        live = self._live
        yield _gauge("live_queries", "Open live queries. Subscribers that share one count once.", live.count)
        yield _gauge("live_delay_seconds", "Age of the oldest write that a live query has yet to show.", live.delay_s)
        yield _gauge("live_memory_bytes", "Estimated memory of all live queries.", live.memory.used_bytes)


class HealthCollector(Collector):
    """Collects the health of one server and its view of the cluster. `directory` is on the data disk."""

    def __init__(self, cluster: Cluster, issues: Callable[[], Iterable[Issue]], directory: Path) -> None:
        self._cluster = cluster
        self._issues = issues
        self._directory = directory

    def collect(self) -> Iterator[Metric]:
        disk, stalls = measure(self._directory), self._cluster.stalls
        build = GaugeMetricFamily("rewinddb_build_info", "The running version; always 1.", labels=["version"])
        build.add_metric([VERSION], 1)
        yield build
        yield _gauge("disk_free_bytes", "Free space on the disk of the data directory.", disk.free_bytes)
        yield _gauge("disk_size_bytes", "Size of the disk of the data directory.", disk.disk_bytes)
        lag_s = stalls.longest_ms() / 1000
        yield _gauge("loop_lag_seconds", "The longest event loop stall in the last minute.", lag_s)
        yield _counter("loop_stalls", "Event loop stalls longer than 50 ms.", stalls.long_stall_count)
        yield from self._cluster_metrics()
        kinds = Counter((issue.kind, str(issue.is_critical).lower()) for issue in self._issues())
        issues = GaugeMetricFamily("rewinddb_issues", "Rows of current_issues.", labels=["type", "critical"])
        for labels, count in sorted(kinds.items()):
            issues.add_metric(labels, count)
        yield issues

    def _cluster_metrics(self) -> Iterator[Metric]:
        cluster = self._cluster
        yield _gauge("has_leader", "Whether the cluster has a leader; writes need one.", cluster.leader_id is not None)
        status = cluster.status()
        yield _gauge("leader_silence_seconds", "Time since the last message from a leader.", status.silent_ms / 1000)
        text = "How long the oldest unapplied log entry has waited without progress."
        yield _gauge("log_wait_seconds", text, status.progress.wait_ms / 1000)
        text = "Whether this server is stalled or slow for that cause."
        stalled = GaugeMetricFamily("rewinddb_stalled", text, labels=["cause"])
        for cause in Cause:
            stalled.add_metric([cause.value], cause is cluster.health.cause)
        text = "New leaders that this server has seen, after a failover or a transfer."
        elections = CounterMetricFamily("rewinddb_elections", text, labels=["kind"])
        elections.add_metric(["failover"], cluster.elections.failovers)
        elections.add_metric(["transfer"], cluster.elections.transfers)
        yield from (stalled, elections)
        up = GaugeMetricFamily(
            "rewinddb_member_up", "Whether a member is reachable from this server.", labels=["member"]
        )
        lag = GaugeMetricFamily("rewinddb_member_lag_entries", "Log entries by which a member lags.", labels=["member"])
        for member in cluster.members.values():
            if role_of(member.member_id, cluster.conf):
                row = cluster.member_status_fields(member)
                up.add_metric([member.name], row["health"] != UNREACHABLE)
                if row["lag_entries"] is not None:
                    lag.add_metric([member.name], row["lag_entries"])
        yield from (up, lag)


def _counter(name: str, text: str, value: float) -> CounterMetricFamily:
    return CounterMetricFamily(f"rewinddb_{name}", text, value=value)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
