"""The conditions of each backup issue. `test_issues` covers them on a whole server."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from rewinddb.backup.service.archiver import ArchiveStatus
from rewinddb.backup.service.documents import BACKUPS, SCHEDULES, TASKS, ScheduleDocument, new_task
from rewinddb.backup.service.issues import BackupIssues
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.vaults.format.plan import RestorableRange
from rewinddb.backup.vaults.planning.inventory import ListedLog, VaultListing
from rewinddb.model.documents import replace
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import FAILED, QUEUED, RUNNING, SUCCESSFUL
from tests.backup.service.kit import ScriptedServer, backup_job, listing

HOUR_S = 3600


class Server(ScriptedServer):
    def __init__(self):
        super().__init__()
        self.inventory = VaultInventory(self.documents)
        self.add_vault()

    def issues(self, max_age_s=0, gap_s=0.0, retained=0, shipped_index=7):
        status = ArchiveStatus(self.vault(), 0.0)
        status.shipped_index = shipped_index
        archiver = SimpleNamespace(
            cluster_id="c1",
            statuses={"main": status},
            gap_s=lambda _: gap_s,
            retained_bytes=lambda _: retained,
            log_limit=lambda: 20,
        )
        return BackupIssues(
            self.documents,
            archiver,
            self.inventory,
            data_dir=Path(),
            max_gap_s=60,
            max_age_s=max_age_s,
            access_errors=lambda _: {},
        ).issues()

    def kinds(self, **arguments):
        return [issue.kind for issue in self.issues(**arguments)]

    def add_task(self, task, state, ago_ms=0, vaults=("main",), **fields):
        finished = Timestamp.at(self.now_ms - ago_ms) if state in (FAILED, SUCCESSFUL) else None
        job = replace(new_task(task, [*vaults], 0, "admin"), state=state, finished=finished, error=f"{ago_ms} ago")
        self.put(TASKS, replace(job, **fields))
        return job


@pytest.fixture
def server():
    return Server()


def test_missing_or_old_backup_is_reported_on_the_leader(server):
    assert server.kinds(max_age_s=HOUR_S) == ["backup_too_old"]
    server.add_backup("a")
    assert server.kinds(max_age_s=HOUR_S) == []
    server.advance(2 * HOUR_S)
    assert (server.kinds(max_age_s=HOUR_S), server.kinds()) == (["backup_too_old"], [])
    server.is_leader = False
    assert server.kinds(max_age_s=HOUR_S) == []


def test_second_vault_without_a_backup_is_a_warning(server):
    server.add_backup("a")
    server.add_vault("far")
    [issue] = server.issues(max_age_s=HOUR_S)
    assert (issue.kind, issue.is_critical, issue.info["vault"]) == ("backup_too_old", False, "far")


def test_jobs_dated_far_in_the_future_are_ignored(server):
    future = Timestamp.at(server.now_ms + 10**10)
    server.add_backup("good", finished=future)
    server.add_backup("bad", state=FAILED, finished=future)
    assert server.kinds(max_age_s=HOUR_S) == ["backup_too_old"]


@pytest.mark.parametrize("shipped_index", [7, None])
@pytest.mark.parametrize("pause", [False, True])
def test_archive_lag_over_the_limit_is_critical(server, shipped_index, pause):
    server.change_vault(pause=pause)
    assert server.issues(gap_s=59.0, shipped_index=shipped_index) == []
    [issue] = server.issues(gap_s=61.04, shipped_index=shipped_index)
    assert (issue.kind, issue.about, issue.is_critical) == ("backup_gap", "main", True)
    assert issue.info == {"vault": "main", "url": "file:///main", "gap": 61.0, "error": None}
    assert ("`rewinddb vault resume main`" in issue.description) == pause


def test_retained_log_is_reported_long_before_the_limit(server):
    assert server.issues(retained=5) == []
    [issue] = server.issues(retained=6)
    assert (issue.kind, issue.info["log_bytes"], issue.info["limit_bytes"]) == ("backup_log_grows", 6, 20)


@pytest.mark.parametrize(("pause", "kinds"), [(False, []), (True, ["backup_vault_unavailable"])])
def test_unmounted_vault_has_lost_nothing(server, pause, kinds):
    """Unless it is paused, the archiver reports it. Here the archiver has seen its return before a listing has."""
    server.add_backup("a")
    server.change_vault(pause=pause)
    server.advance(1)
    server.inventory.record(server.vault(), None, server.now_ms)
    assert (server.kinds(max_age_s=HOUR_S), server.inventory.lost(server.vault())) == (kinds, [])


def test_lost_backups_are_reported_until_the_next_one(server):
    server.add_backup("a")
    server.advance(1)
    server.inventory.record(server.vault(), listing(), server.now_ms)
    assert server.kinds(max_age_s=HOUR_S) == ["backup_lost"]
    server.advance(1)
    server.add_backup("b")
    assert server.kinds(max_age_s=HOUR_S) == []


@pytest.mark.parametrize(
    ("range_ends", "last_index", "missing", "kinds"),
    [
        ([40, 90], 90, None, []),
        ([20, 40], 90, None, ["backup_lost"]),
        ([40], None, None, []),
        ([], 90, None, []),
        ([40], 90, [41, 50], ["backup_vault_broken"]),
    ],
)
def test_log_is_lost_only_after_the_last_restorable_range(server, range_ends, last_index, missing, kinds):
    server.change_vault(missing=missing)
    ranges = [RestorableRange(1, last, 0, 0) for last in range_ends]
    found = VaultListing(url="", ranges=ranges, log=ListedLog(last_index=last_index))
    server.inventory.record(server.vault(), found, server.now_ms)
    assert server.kinds() == kinds


def test_failure_is_reported_until_the_next_job_has_finished(server):
    task = server.add_task("verify", FAILED)
    server.add_backup("b", state=FAILED, error="full")
    for state in (RUNNING, QUEUED):
        server.add_task("verify", state)
        server.put(BACKUPS, backup_job(state, state=state))
    assert [issue.info for issue in server.issues()] == [
        {"task": task.id, "vaults": ["main"], "error": task.error},
        {"backup": "b", "name": "b", "error": "full"},
    ]


def test_failure_in_a_vault_that_was_replaced_is_not_reported(server):
    server.add_task("verify", FAILED)
    server.change_vault(added=Timestamp.at(server.now_ms + 1))
    assert server.kinds() == []


def test_last_finished_task_of_each_kind_decides(server):
    tasks = [("verify", SUCCESSFUL), ("verify", FAILED), ("drill", FAILED), ("drill", SUCCESSFUL), ("expire", FAILED)]
    for ago_ms, (task, state) in enumerate(tasks, 1):
        server.add_task(task, state, ago_ms, vaults=("main", "removed"))
    [issue] = server.issues()
    assert (issue.kind, issue.is_critical, issue.info["error"]) == ("backup_drill_failed", True, "3 ago")


@pytest.mark.parametrize(("task", "kind"), [("verify", "backup_verify_failed"), ("expire", "backup_retention_failed")])
def test_success_in_one_vault_does_not_hide_a_failure_in_another(server, task, kind):
    for name in ("main", "far"):
        server.add_vault(name, retention={"keep_images": 1})
    server.add_task(task, FAILED, 3, vaults=("main", "far"), result={"far": {}})
    assert server.kinds() == [kind]
    server.add_task(task, SUCCESSFUL, 2, vaults=("far",))
    assert server.kinds() == [kind]
    server.add_task(task, SUCCESSFUL, 1)
    assert server.kinds() == []


@pytest.mark.parametrize("task", ["sync", "consolidate", "synthesise"])
def test_failure_of_a_scheduled_task_is_reported_while_its_schedule_is_enabled(server, task):
    server.add_task(task, FAILED, schedule="s")
    for enabled, kinds in ((True, ["backup_task_failed"]), (False, [])):
        server.put(SCHEDULES, ScheduleDocument(id="s", name="s", cron="", action=task, enabled=enabled, last_due_ms=0))
        assert server.kinds() == kinds
