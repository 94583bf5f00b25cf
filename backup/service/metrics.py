"""Prometheus metrics for backups, computed at scrape time from existing state."""

from collections.abc import Iterable, Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from rewinddb.backup.service.documents import BACKUPS, TASKS
from rewinddb.backup.service.last_checks import last_finished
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
            yield _gauge("backup_alarms", "Number of current backup issues.", len(summary.issues))
            if summary.age_s is not None:
                text = "Age of the newest backup of the whole server in any vault."
                yield _gauge("backup_age_seconds", text, summary.age_s)
            if summary.reach is not None and summary.reach.since_ms is not None:
                text = "Length of the recovery window for undo and restore."
                yield _gauge("restorable_seconds", text, (service.documents.now_ms() - summary.reach.since_ms) / 1000)
            yield from _vault_metrics(summary.vaults)
        backups = GaugeMetricFamily("rewinddb_backups", "Backup jobs in the table, by state.", labels=["state"])
        jobs = service.documents.all(BACKUPS).values()
        for state in (SUCCESSFUL, FAILED):
            backups.add_metric([state], sum(job.state == state for job in jobs))
        yield backups
        drills = [task for task in service.documents.all(TASKS).values() if task.task == "drill"]
        drill = last_finished(drills, service.documents.now_ms())
        if drill is not None:
            seconds = max((result.get("restore_seconds", 0.0) for result in (drill.result or {}).values()), default=0.0)
            yield _gauge("drill_success", "Whether the last restore drill succeeded.", drill.state == SUCCESSFUL)
            yield _gauge("drill_restore_seconds", "Restore time measured by the last drill.", seconds)


def _vault_metrics(vaults: Iterable[VaultSummary]) -> Iterator[GaugeMetricFamily]:
    gap = GaugeMetricFamily(
        "rewinddb_vault_gap_seconds", "Archive lag: the seconds of changes that a vault lacks.", labels=["vault"]
    )
    index = GaugeMetricFamily("rewinddb_vault_shipped_index", "The last entry in a vault.", labels=["vault"])
    shipped = GaugeMetricFamily(
        "rewinddb_vault_shipped_bytes", "Bytes of log archived since the server started.", labels=["vault"]
    )
    up = GaugeMetricFamily("rewinddb_vault_up", "Whether the log can be archived to a vault.", labels=["vault"])
    images = GaugeMetricFamily(
        "rewinddb_vault_images", "Number of backups of the whole server in a vault.", labels=["vault"]
    )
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
