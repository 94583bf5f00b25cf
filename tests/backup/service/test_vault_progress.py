"""Waiting for the vaults to catch up with the log."""

import pytest
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.vault_progress import POLL_INTERVAL_S, VaultBehind, VaultProgress
from rewinddb.backup.vault_requests import ArchiveError, ArchiveReady, LeaseDenied
from tests.backup.service.archiver_kit import LABEL, Server
from tests.backup.service.kit import outcome_of


@pytest.fixture
def server():
    server = Server()
    server.progress = VaultProgress(server.context, server.archiver, lambda: True)
    server.ready()
    server.log.archivable_index = 15
    return server


def wait(server):
    return ensureDeferred(server.progress.wait_for(15, 10.0))


def test_wait_sends_the_end_of_the_log_at_once_and_ends_with_the_last_vault(server):
    server.add_vault("far", required=False)
    server.add_vault("paused", pause=True)
    waiting = wait(server)
    assert [server.worker(name).commands[-1].known.last_index for name in ("main", "far")] == [15, 15]
    server.ship(15)
    server.advance(POLL_INTERVAL_S)
    assert not waiting.called
    server.ship(15, "far")
    server.advance(POLL_INTERVAL_S)
    assert outcome_of(waiting) == []


def test_wait_reports_the_missing_range_and_the_error_after_the_timeout(server):
    waiting = wait(server)
    server.ship(12)
    server.worker().emit(ArchiveError("The store is down."))
    server.advance(9.9)
    assert not waiting.called
    server.advance(0.2)
    assert outcome_of(waiting) == [VaultBehind("main", 13, 15, "The store is down.")]


@pytest.mark.parametrize("fail", [lambda worker: worker.emit(ArchiveError("down")), lambda worker: worker.fail("dead")])
def test_failing_vault_is_tried_again_without_its_delay(server, fail):
    fail(server.worker())
    waiting = wait(server)
    assert len(server.workers) == 2 and server.worker().commands
    server.worker().emit(ArchiveReady(15, LABEL))
    server.advance(POLL_INTERVAL_S)
    assert outcome_of(waiting) == []


@pytest.mark.parametrize(
    "fail", [lambda worker: worker.fail("no"), lambda worker: worker.emit(LeaseDenied("no", is_seen=True))]
)
def test_vault_that_needs_an_operator_is_not_waited_for(server, fail):
    waiting = wait(server)
    fail(server.worker())
    server.advance(POLL_INTERVAL_S)
    assert outcome_of(waiting) == [VaultBehind("main", 11, 15, "no")]


def test_position_is_remembered_after_stepping_down(server):
    server.ship(14)
    server.progress.record()
    server.archiver.stop()
    assert (server.progress.behind(14), server.progress.behind(15)) == ([], [VaultBehind("main", 15, 15, "")])
