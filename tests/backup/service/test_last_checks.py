"""What the latest drill and verification say about a vault."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.documents import VaultDocument, new_task
from rewinddb.backup.service.last_checks import last_check, restore_problem
from rewinddb.model.documents import replace
from rewinddb.server.jobs.documents import Timestamp

DAY_MS = 86_400_000
VAULT = VaultDocument(id="v", name="main", url="file:///v", added=Timestamp.at(0))
PASSED = {"problems": [], "restore_seconds": 1.5}


def drill(day, result, error=None, vaults=("main",)):
    task = new_task("drill", list(vaults), day * DAY_MS, "admin")
    state = "failed" if error else "successful"
    return replace(task, state=state, error=error, result=result, finished=Timestamp.at(day * DAY_MS))


def listing(*days):
    return SimpleNamespace(images=[SimpleNamespace(time_ms=day * DAY_MS, damage=None) for day in days], damaged=[])


def check(tasks, days=(1,), vault=VAULT):
    return last_check("drill", vault, listing(*days), tasks, 9 * DAY_MS)


@pytest.mark.parametrize(("days", "newer"), [([1], 0), ([1, 3, 4], 2)])
def test_check_counts_the_backups_taken_since(days, newer):
    found = check([drill(2, {"main": PASSED})], days)
    assert (found.state, found.restore_seconds, found.newer_images) == ("successful", 1.5, newer)
    assert restore_problem(listing(*days), found, None) is None


@pytest.mark.parametrize(("days", "added"), [([], 0), ([4], 0), ([1], 5)])
def test_check_of_deleted_backups_or_of_a_former_vault_is_not_shown(days, added):
    assert check([drill(2, {"main": PASSED})], days, replace(VAULT, added=Timestamp.at(added * DAY_MS))) is None


@pytest.mark.parametrize("result", [None, {"main": {"problems": ["wrong row"]}}, {"main": PASSED}])
def test_failed_drill_replaces_a_good_one(result):
    found = check([drill(2, {"main": PASSED}), drill(3, result, "It failed.")], days=())
    assert (found.state, found.error, found.restore_seconds) == ("failed", "It failed.", None)
    assert "drill failed" in restore_problem(listing(), found, None)


def test_failure_in_another_vault_does_not_count():
    assert check([drill(2, {"main": PASSED}, "in vault far", ["main", "far"])]).state == "successful"
