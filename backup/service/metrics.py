"""Prometheus metrics for backups, computed at scrape time from existing state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from rewinddb.backup.service.documents import BACKUPS, TASKS
from rewinddb.backup.service.issues import last_finished
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.summary import VaultSummary
from rewinddb.server.jobs.queue import FAILED, SUCCESSFUL


class BackupCollector(Collector):
    """Collects archive lag and vault state, backup ages and counts, and the last drill's result."""

    def __init__(self, service: BackupService) -> None:
        self._service = service

    def collect(self) -> Iterator[GaugeMetricFamily]:
        service = self._service
        summary = service.summary()
        if summary is not None:  # unknown while there is no leader
            yield _gauge("backup_alarms", "Issues that concern backups.", len(summary.issues))
            if summary.age_s is not None:
                text = "How old the newest backup of the whole server is that a vault has."
                yield _gauge("backup_age_seconds", text, summary.age_s)
            if summary.reach is not None and summary.reach.since_ms is not None:
                text = "How far back single queries, tables and everything can be taken back."
                yield _gauge("restorable_seconds", text, (service.records.now_ms() - summary.reach.since_ms) / 1000)
            yield from _vault_metrics(summary.vaults)
        backups = GaugeMetricFamily("rewinddb_backups", "Backups that are remembered, by state.", labels=["state"])
        jobs = service.records.all(BACKUPS).values()
        for state in (SUCCESSFUL, FAILED):
            backups.add_metric([state], sum(job.state == state for job in jobs))
        yield backups
        drills = [task for task in service.records.all(TASKS).values() if task.task == "drill"]
        drill = last_finished(drills, service.records.now_ms())
        if drill is not None:
            seconds = max((result.get("restore_seconds", 0.0) for result in (drill.result or {}).values()), default=0.0)
            yield _gauge("drill_success", "Whether the last restore drill succeeded.", drill.state == SUCCESSFUL)
            yield _gauge("drill_restore_seconds", "How long its restore took: the proven time to restore.", seconds)


def _vault_metrics(vaults: Iterable[VaultSummary]) -> Iterator[GaugeMetricFamily]:
    gap = GaugeMetricFamily("rewinddb_vault_gap_seconds", "Seconds of changes a vault lacks.", labels=["vault"])
    index = GaugeMetricFamily("rewinddb_vault_shipped_index", "The last entry in a vault.", labels=["vault"])
    shipped = GaugeMetricFamily("rewinddb_vault_shipped_bytes", "Log shipped since the start.", labels=["vault"])
    up = GaugeMetricFamily("rewinddb_vault_up", "Whether a vault takes the log.", labels=["vault"])
    images = GaugeMetricFamily("rewinddb_vault_images", "Images of the whole server that it holds.", labels=["vault"])
    for vault in vaults:
        gap.add_metric([vault.name], vault.gap_s)
        index.add_metric([vault.name], vault.shipped_index)
        shipped.add_metric([vault.name], vault.shipped_bytes)
        up.add_metric([vault.name], vault.is_up)
        if vault.images is not None:
            images.add_metric([vault.name], vault.images)
    yield from (gap, index, shipped, up, images)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
