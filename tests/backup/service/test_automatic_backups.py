"""Which vaults get a base backup that nobody has requested."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.archiver import OK, UNAVAILABLE
from rewinddb.backup.service.automatic_backups import MIN_DELAY_S, AutomaticBackups
from rewinddb.backup.service.documents import ARCHIVER_USER, BACKUPS, SCHEDULES, ScheduleDocument
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.model.documents import replace
from rewinddb.server.jobs.queue import FAILED, QUEUED
from tests.backup.service.kit import ScriptedServer

DAY_MS = 86_400_000


class Site(ScriptedServer):
    def begin(self, state=OK, **fields):
        self.add_vault(**fields)
        inventory = VaultInventory(self.documents)
        inventory.record(self.vault(), VaultListing(url=self.vault().url), self.now_ms)
        archiver = SimpleNamespace(cluster_id="c", statuses={"main": SimpleNamespace(state=state)})
        self.automatic = AutomaticBackups(self.documents, archiver, inventory)

    def queued(self):
        self.automatic.tick()
        return [job for job in self.all(BACKUPS).values() if job.state == QUEUED]


@pytest.fixture
def site():
    return Site()


def test_failed_first_backup_is_repeated_after_a_delay(site):
    site.begin()
    [job] = site.queued()
    assert job.full and site.queued() == [job]
    site.put(BACKUPS, replace(job, state=FAILED))
    assert site.queued() == []
    site.now_ms += int(1000 * MIN_DELAY_S)
    assert len(site.queued()) == 1


@pytest.mark.parametrize("fields", [{"state": UNAVAILABLE}, {"pause": True}])
def test_vault_that_cannot_be_written_gets_none(site, fields):
    site.begin(**fields)
    assert site.queued() == []


def test_gap_in_the_log_gets_a_backup(site):
    site.begin()
    site.add_backup("b")
    assert site.queued() == []
    site.change_vault(missing=[3, 5])
    assert len(site.queued()) == 1


@pytest.mark.parametrize(
    ("retention", "user", "is_scheduled", "is_taken"),
    [
        (None, ARCHIVER_USER, False, False),
        ({"window_days": 7}, "admin", False, True),
        ({"window_days": 7}, "admin", True, False),
        ({"keep_images": 4}, ARCHIVER_USER, False, True),
        ({"keep_images": 4}, "admin", False, False),
    ],
)
def test_retention_gets_a_daily_backup_unless_others_take_them(site, retention, user, is_scheduled, is_taken):
    site.begin(retention=retention)
    site.add_backup("b", requested_by=user)
    if is_scheduled:
        site.put(SCHEDULES, ScheduleDocument(id="s", name="s", cron="0 3 * * 0", last_due_ms=0))
    assert site.queued() == []
    site.now_ms += DAY_MS
    assert [job.full for job in site.queued()] == [False] * is_taken
