"""Figures of following for Prometheus, of the server that follows: the leader.

One rule: a server that does not know tells nothing; old figures would look like good ones.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.migration.replication.service import IN_SYNC, REPLICATING, UNKNOWN, ReplicationService


class ReplicationCollector(Collector):
    """One per server with a web port."""

    def __init__(self, service: ReplicationService) -> None:
        self._service = service

    def collect(self) -> Iterator[Metric]:
        up = GaugeMetricFamily("rewinddb_source_up", "Whether a source is followed.", labels=["source"])
        in_step = GaugeMetricFamily(
            "rewinddb_source_table_in_step", "Whether the copy of a table is in step.", labels=["db", "table"]
        )
        percent = GaugeMetricFamily(
            "rewinddb_source_table_percent", "How much of a table was read or compared.", labels=["db", "table"]
        )
        delay = GaugeMetricFamily(
            "rewinddb_source_table_delay_seconds", "What the newest change took to be written.", labels=["db", "table"]
        )
        changes = CounterMetricFamily(
            "rewinddb_source_table_changes", "Changes that were told.", labels=["db", "table"]
        )
        for row in self._service.rows():
            if row["state"] == UNKNOWN:
                continue
            up.add_metric([row["url"]], row["state"] == REPLICATING)
            for table in row["tables"]:
                name = table["table"].partition(".")[::2]
                in_step.add_metric(name, table["state"] == IN_SYNC)
                percent.add_metric(name, table["percent"])
                changes.add_metric(name, table["changes"])
                if table["delay_ms"] is not None:
                    delay.add_metric(name, table["delay_ms"] / 1000)
        yield from (up, in_step, percent, delay, changes)
