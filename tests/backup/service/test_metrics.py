"""Each figure for Prometheus is what the service knows, and there is none of what it does not know."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.metrics import BackupCollector
from rewinddb.backup.service.recovery_window import RecoveryWindow
from rewinddb.backup.service.summary import BackupSummary, VaultSummary

COUNTS = {"backups successful": 2, "backups failed": 1}


def figures(summary=None, tasks=()):
    backups = dict(enumerate({"state": state} for state in ("successful", "failed", "running", "successful")))
    service = SimpleNamespace(
        summary=lambda: summary,
        records=SimpleNamespace(now_ms=lambda: 90_000, documents={"backups": backups}.get),
        backup_issues=SimpleNamespace(newest=lambda collection, fits: next(filter(fits, tasks), None)),
    )
    return {
        " ".join([sample.name.removeprefix("rewinddb_"), *sample.labels.values()]): sample.value
        for metric in BackupCollector(service).collect()
        for sample in metric.samples
    }


def test_the_figures_of_a_summary():
    main = VaultSummary("1", "main", "", "ok", True, 1.5, 40, 700, 3, None, None)
    far = VaultSummary("2", "far", "", "refused", False, 80.0, 20, 300, None, None, None)
    assert figures(BackupSummary([None] * 4, 55.0, [main, far], RecoveryWindow(30_000))) == {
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


@pytest.mark.parametrize("reach", [None, RecoveryWindow(None)])
def test_what_is_not_known_has_no_figure(reach):
    assert figures() == COUNTS
    assert figures(BackupSummary([], None, [], reach)) == {**COUNTS, "backup_alarms": 0}


@pytest.mark.parametrize(
    ("state", "result", "success", "seconds"),
    [
        ("successful", {"main": {"restore_seconds": 2.0}, "far": {"restore_seconds": 9.0}}, 1, 9),
        ("failed", {"main": {}}, 0, 0),
        ("failed", None, 0, 0),
    ],
)
def test_the_time_to_restore_is_that_of_the_slowest_vault_in_the_last_drill(state, result, success, seconds):
    tasks = [{"task": "verify"}, {"task": "drill", "state": state, "result": result}]
    assert figures(tasks=tasks) == {**COUNTS, "drill_success": success, "drill_restore_seconds": seconds}
