"""The Prometheus metrics of backups. Unknown values are omitted."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.documents import TASKS, new_task
from rewinddb.backup.service.metrics import BackupCollector
from rewinddb.backup.service.recovery_window import RecoveryWindow
from rewinddb.backup.service.summary import BackupSummary, VaultSummary
from rewinddb.model.documents import replace
from rewinddb.server.jobs.documents import Timestamp
from tests.backup.service.kit import ScriptedServer

COUNTS = {"backups successful": 2, "backups failed": 1}


def metrics(summary=None, tasks=()):
    server = ScriptedServer()
    server.now_ms = 90_000
    for at, state in enumerate(("successful", "failed", "running", "successful")):
        server.add_backup(str(at), state=state)
    for task in tasks:
        server.put(TASKS, replace(new_task("", [], 0, "admin"), finished=Timestamp.at(0), **task))
    service = SimpleNamespace(summary=lambda: summary, documents=server.documents)
    return {
        " ".join([sample.name.removeprefix("rewinddb_"), *sample.labels.values()]): sample.value
        for metric in BackupCollector(service).collect()
        for sample in metric.samples
    }


def test_summary_is_exported():
    main = VaultSummary(
        "1",
        "main",
        "",
        "ok",
        is_up=True,
        gap_s=1.5,
        shipped_index=40,
        shipped_bytes=700,
        images=3,
        newest_s=None,
        label=None,
    )
    far = VaultSummary(
        "2",
        "far",
        "",
        "refused",
        is_up=False,
        gap_s=80.0,
        shipped_index=20,
        shipped_bytes=300,
        images=None,
        newest_s=None,
        label=None,
    )
    assert metrics(BackupSummary([None] * 4, 55.0, [main, far], RecoveryWindow(30_000))) == {
        **COUNTS,
        "backup_alarms": 4,
        "backup_age_seconds": 55,
        "restorable_seconds": 60,
        "vault_gap_seconds main": 1.5,
        "vault_gap_seconds far": 80,
        "vault_shipped_index main": 40,
        "vault_shipped_index far": 20,
        "vault_shipped_bytes main": 700,
        "vault_shipped_bytes far": 300,
        "vault_up main": 1,
        "vault_up far": 0,
        "vault_images main": 3,
    }


@pytest.mark.parametrize("window", [None, RecoveryWindow(None)])
def test_unknown_values_are_omitted(window):
    assert metrics() == COUNTS
    assert metrics(BackupSummary([], None, [], window)) == {**COUNTS, "backup_alarms": 0}


@pytest.mark.parametrize(
    ("state", "result", "success", "seconds"),
    [
        ("successful", {"main": {"restore_seconds": 2.0}, "far": {"restore_seconds": 9.0}}, 1, 9),
        ("failed", {"main": {}}, 0, 0),
        ("failed", None, 0, 0),
    ],
)
def test_restore_time_is_that_of_the_slowest_vault(state, result, success, seconds):
    tasks = [{"task": "verify"}, {"task": "drill", "state": state, "result": result}]
    assert metrics(tasks=tasks) == {**COUNTS, "drill_success": success, "drill_restore_seconds": seconds}
