"""Prometheus metrics of replication. Only the leader exports them, because stale values would look healthy."""

from collections.abc import Callable, Iterable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.migration.replication.status import IN_SYNC, REPLACED, REPLICATING, UNKNOWN, SourceStatus


class ReplicationCollector(Collector):
    def __init__(self, statuses: Callable[[], Iterable[SourceStatus]]) -> None:
        self._statuses = statuses

    def collect(self) -> Iterator[Metric]:
        up = GaugeMetricFamily("rewinddb_source_up", "Whether the source is being replicated.", labels=["source"])
        in_sync = GaugeMetricFamily(
            "rewinddb_source_table_in_step", "Whether a replicated table is in sync.", labels=["db", "table"]
        )
        percent = GaugeMetricFamily(
            "rewinddb_source_table_percent", "The progress of a table's scan.", labels=["db", "table"]
        )
        delay = GaugeMetricFamily(
            "rewinddb_source_table_delay_seconds", "The replication lag of the newest change.", labels=["db", "table"]
        )
        changes = CounterMetricFamily(
            "rewinddb_source_table_changes", "Changes received from the source.", labels=["db", "table"]
        )
        for status in self._statuses():
            if status.state in (UNKNOWN, REPLACED):
                continue
            up.add_metric([status.source.url], status.state == REPLICATING)
            for table in status.tables:
                name = table.table.partition(".")[::2]
                in_sync.add_metric(name, table.state == IN_SYNC)
                percent.add_metric(name, table.percent)
                changes.add_metric(name, table.changes)
                if table.delay_ms is not None:
                    delay.add_metric(name, table.delay_ms / 1000)
        yield from (up, in_sync, percent, delay, changes)
