"""Concurrent changes to system documents lose no update, although proposals are applied late."""

import pytest
from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NotLeader
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.jobs.documents import StaleDocument, SystemDocuments, delete_effect, put_effect


class LateLog:
    """A log that applies proposals only when the test says so."""

    def __init__(self):
        self.catalog = Catalog()
        self.catalog.apply(put_effect("vaults", "v", {"url": "a", "pause": False}))
        self.in_flight = []
        self.records = SystemDocuments(
            lambda: self.catalog, self.propose, lambda: True, lambda: 0, lambda: None, CatalogLock(None)
        )

    def propose(self, effects):
        self.in_flight.append((effects, Deferred()))
        return self.in_flight[-1][1]

    def apply_all(self):
        """Returns the document afterwards."""
        while self.in_flight:
            effects, applied = self.in_flight.pop(0)
            for effect in effects:
                self.catalog.apply(effect)
            applied.callback(None)
        return self.catalog.documents("vaults").get("v")


@pytest.fixture
def log():
    return LateLog()


def test_concurrent_updates_of_different_fields_are_all_kept(log):
    log.records.amend("vaults", "v", {"pause": True})
    log.records.amend("vaults", "v", {"claimed": True})
    assert log.apply_all() == {"url": "a", "pause": True, "claimed": True}


def test_update_back_to_the_applied_value_is_not_skipped(log):
    log.records.amend("vaults", "v", {"pause": True})
    log.records.amend("vaults", "v", {"pause": False})
    assert log.apply_all() == {"url": "a", "pause": False}


def test_update_does_not_recreate_a_document_that_is_being_deleted(log):
    log.records.commit([delete_effect("vaults", "v")])
    log.records.amend("vaults", "v", {"claimed": True})
    assert log.apply_all() is None


def test_update_is_skipped_when_an_expected_field_is_being_changed(log):
    log.records.amend("vaults", "v", {"url": "b"})
    log.records.amend("vaults", "v", {"claimed": True}, expected={"url": "a"})
    assert log.apply_all() == {"url": "b", "pause": False}


def test_commit_computed_from_a_stale_document_writes_nothing(log):
    failures = []
    log.records.amend("vaults", "v", {"pause": True})
    stale = [put_effect("jobs", "j", {}), put_effect("vaults", "v", {"url": "a", "pause": False, "runs": 1})]
    log.records.commit(stale).addErrback(failures.append)
    assert log.apply_all() == {"url": "a", "pause": True}
    assert not log.catalog.documents("jobs")
    assert [failure.type for failure in failures] == [StaleDocument]


def test_failed_proposal_releases_the_lock(log):
    log.records.amend("vaults", "v", {"pause": True})
    log.records.amend("vaults", "v", {"claimed": True})
    log.in_flight.pop()[1].errback(NotLeader("stepped down"))
    assert log.apply_all() == {"url": "a", "pause": False, "claimed": True}


def test_long_queue_of_empty_changes_does_not_overflow_the_stack(log):
    for _ in range(2000):
        log.records.amend("vaults", "v", {"pause": True})
    log.records.amend("vaults", "v", {"claimed": True})
    assert log.apply_all() == {"url": "a", "pause": True, "claimed": True}
