"""Prometheus metrics for connections and queries. Other packages have their own collectors.

Values are read from existing state at scrape time.
"""

from collections.abc import Iterable

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.proxy.clients import Clients


class ClientsCollector(Collector):
    """Connections and queries of one server."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    def collect(self) -> Iterable[Metric]:
        clients = self._clients
        gauges = (
            ("client_connections", "Open driver connections.", clients.connection_count),
            ("clients_active", "Connections that have a query running.", clients.active),
            ("clients_unauthenticated", "Connections that have not logged in yet.", clients.unauthenticated),
            ("receiving_bytes", "Bytes of partially received queries.", clients.receiving_bytes),
            (
                "fibers_waiting_for_a_turn",
                "Queries waiting for their next time slice.",
                clients.fibers.run_queue_length,
            ),
        )
        for name, text, value in gauges:
            yield GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
        latencies = HistogramMetricFamily("rewinddb_query_duration_seconds", "Time to a query's first response.")
        latencies.add_metric([], clients.latencies.buckets(), clients.latencies.sum_s)
        yield latencies
        yield CounterMetricFamily("rewinddb_queries", "Queries and batches run.", value=clients.query_count)
        yield CounterMetricFamily(
            "rewinddb_noreply_failures",
            "`noreply` queries that failed with an availability error.",
            value=clients.noreply_failures,
        )
        yield CounterMetricFamily(
            "rewinddb_client_connections_opened", "Connections opened since startup.", value=clients.connections_total
        )
