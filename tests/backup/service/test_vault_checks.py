"""Followers check whether they could write to the vaults after a failover."""

import pytest

from rewinddb.backup.service.summary import BackupSummary, VaultSummary, decode_summary, encode_summary
from rewinddb.backup.service.vault_checks import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, RETRY_INTERVAL_S, VaultChecks
from rewinddb.model.issue import Issue
from tests.backup.service.kit import ScriptedServer

LABEL = {"cluster_id": "c"}


def reported(name="main", label=LABEL):
    return VaultSummary(
        name,
        name,
        f"file:///{name}",
        "ok",
        is_up=True,
        gap_s=0.0,
        shipped_index=1,
        shipped_bytes=1,
        images=None,
        newest_s=None,
        label=label,
    )


@pytest.fixture
def server():
    server = ScriptedServer()
    server.add_vault()
    return server


@pytest.fixture
def checks(server):
    checks = VaultChecks(server.context.launcher, server.documents)
    checks.tick([reported()])
    return checks


def test_check_is_repeated_sooner_after_an_error(server, checks):
    assert (server.workers[0].request.label, checks.results()) == (LABEL, {})
    server.workers[0].fail("another location")
    assert checks.results() == {"main": "another location"}
    server.advance(RETRY_INTERVAL_S)
    checks.tick([reported()])
    server.workers[1].done.callback(None)
    assert checks.results() == {"main": ""}
    for seconds, started in ((CHECK_INTERVAL_S - 1, 2), (1, 3)):
        server.advance(seconds)
        checks.tick([reported()])
        assert len(server.workers) == started


def test_hanging_check_fails_and_delays_no_other(server, checks):
    server.add_vault("far")
    checks.tick([reported(), reported("far")])
    server.workers[1].done.callback(None)
    server.advance(CHECK_TIMEOUT_S + 1)
    checks.tick([reported(), reported("far")])
    assert server.workers[0].is_killed and checks.results()["main"] and not checks.results()["far"]


@pytest.mark.parametrize(("url", "label"), [("file:///moved", LABEL), ("file:///main", {"cluster_id": "d"})])
def test_check_restarts_when_the_location_or_label_changes(server, checks, url, label):
    server.change_vault(url=url)
    checks.tick([reported(label=label)])
    old, new = server.workers
    assert old.is_killed and checks.results() == {}
    assert (new.request.vault.access.url, new.request.label) == (url, label)


def test_leader_checks_nothing(server, checks):
    server.workers[0].done.callback(None)
    checks.tick(())
    assert (checks.results(), len(server.workers)) == ({}, 1)


def test_vault_is_checked_once_both_its_document_and_label_are_known(server, checks):
    server.add_vault("unread")
    checks.tick([reported(), reported("not_applied_yet"), reported("unread", None)])
    assert len(server.workers) == 1


def test_summary_round_trips():
    issue = Issue.critical("backup_gap", "main", "Vault main lacks changes.", {"vault": "main", "gap": 70.5})
    for summary in (BackupSummary([issue], None, [reported()]), None):
        assert decode_summary(encode_summary(summary)) == summary
