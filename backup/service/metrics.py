"""Prometheus metrics for backups, computed at scrape time from existing state."""

from collections.abc import Callable, Iterator, Sequence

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


def _vault_metrics(vaults: Sequence[VaultSummary]) -> Iterator[GaugeMetricFamily]:
    def gauge(name: str, text: str, value_of: Callable[[VaultSummary], float | None]) -> GaugeMetricFamily:
        family = GaugeMetricFamily(f"rewinddb_vault_{name}", text, labels=["vault"])
        for vault in vaults:
            if (value := value_of(vault)) is not None:
                family.add_metric([vault.name], value)
        return family

    yield gauge("gap_seconds", "Archive lag: the seconds of changes that a vault lacks.", lambda vault: vault.gap_s)
    yield gauge("shipped_index", "The last entry in a vault.", lambda vault: vault.shipped_index)
    yield gauge("shipped_bytes", "Bytes of log archived since the server started.", lambda vault: vault.shipped_bytes)
    yield gauge("up", "Whether the log can be archived to a vault.", lambda vault: vault.is_up)
    yield gauge("images", "Number of backups of the whole server in a vault.", lambda vault: vault.images)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
