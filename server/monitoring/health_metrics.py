"""Prometheus health metrics for alerting: disk space, event loop stalls, cluster state and current issues.

They are computed on each scrape, and agree with the system tables.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.model.issue import Issue
from rewinddb.server import VERSION
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.health import UNREACHABLE
from rewinddb.server.cluster.members import role_of


class HealthCollector(Collector):
    """Collects the health of one server and its view of the cluster. `folder` is on the data disk."""

    def __init__(self, cluster: Cluster, issues: Callable[[], Iterable[Issue]], folder: Path) -> None:
        self._cluster = cluster
        self._issues = issues
        self._folder = folder

    def collect(self) -> Iterator[Metric]:
        disk, stalls = os.statvfs(self._folder), self._cluster.stalls
        build = GaugeMetricFamily("rewinddb_build_info", "The version that runs; always 1.", labels=["version"])
        build.add_metric([VERSION], 1)
        yield build
        yield _gauge("disk_free_bytes", "Free space on the disk of the data folder.", disk.f_bavail * disk.f_frsize)
        yield _gauge("disk_size_bytes", "Size of the disk of the data folder.", disk.f_blocks * disk.f_frsize)
        lag_s = stalls.longest_ms() / 1000
        yield _gauge("loop_lag_seconds", "The longest time in the last minute in which nobody was served.", lag_s)
        yield CounterMetricFamily(
            "rewinddb_loop_stalls", "Such times of more than 50 ms.", value=stalls.long_stall_count
        )
        yield from self._cluster_metrics()
        kinds = Counter((issue.kind, str(issue.is_critical).lower()) for issue in self._issues())
        issues = GaugeMetricFamily("rewinddb_issues", "Rows of current_issues.", labels=["type", "critical"])
        for labels, count in sorted(kinds.items()):
            issues.add_metric(labels, count)
        yield issues

    def _cluster_metrics(self) -> Iterator[Metric]:
        cluster = self._cluster
        yield _gauge(
            "has_leader", "Whether a server leads: else nothing can be written.", cluster.leader_id is not None
        )
        silent_s = cluster.status().silent_ms / 1000
        yield _gauge("leader_silence_seconds", "How long ago this server heard of a leader.", silent_s)
        up = GaugeMetricFamily("rewinddb_member_up", "Whether a member answers this server.", labels=["member"])
        lag = GaugeMetricFamily("rewinddb_member_lag_entries", "Log entries a member lacks.", labels=["member"])
        for member in cluster.members.values():
            if role_of(member.member_id, cluster.conf):
                row = cluster.member_status_fields(member)
                up.add_metric([member.name], row["health"] != UNREACHABLE)
                if row["lag_entries"] is not None:
                    lag.add_metric([member.name], row["lag_entries"])
        yield from (up, lag)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
