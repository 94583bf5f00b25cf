"""Members that do not lead look whether they could write to the vaults, too."""

import pytest
from twisted.internet.defer import Deferred

from rewinddb.backup.service.summary import BackupSummary, VaultSummary, decode_summary, encode_summary
from rewinddb.backup.service.untyped_rows import vault_document
from rewinddb.backup.service.vault_checks import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, RETRY_INTERVAL_S, VaultChecks
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue


class Children:
    def __init__(self):
        self.now_s = 1000.0
        self.started = []

    def seconds(self):
        return self.now_s

    def start(self, job, hear):
        self.job, self.done = job, Deferred()
        self.started.append(self)
        return self

    def kill(self, why, is_of_source=False):
        done, self.done = self.done, Deferred()
        done.errback(RewindError(why))


@pytest.fixture
def launcher():
    return Children()


@pytest.fixture
def documents():
    return {"v": vault_document("v", {"id": "v", "url": "file:///v"}, 0)}


@pytest.fixture
def checks(launcher, documents):
    return VaultChecks(launcher, lambda: documents)


def told(label=None):
    return [VaultSummary("v", "main", "file:///v", "ok", True, 0.0, 1, 1, None, None, label or {"cluster_id": "c"})]


def test_a_vault_is_checked_against_what_the_leader_finds_there(checks, launcher):
    checks.tick(told())
    assert (launcher.job["job"], launcher.job["label"]) == ("see", {"cluster_id": "c"})
    assert checks.found() == {}
    launcher.done.errback(RewindError("it is another place here"))
    assert checks.found() == {"v": "it is another place here"}
    launcher.now_s += RETRY_INTERVAL_S
    checks.tick(told())
    launcher.done.callback({})
    assert checks.found() == {"v": ""}
    launcher.now_s += CHECK_INTERVAL_S - 1
    checks.tick(told())
    assert len(launcher.started) == 2
    checks.tick(told({"cluster_id": "c", "time_ms": 2}))  # the leader finds another place
    assert len(launcher.started) == 3 and checks.found() == {}


def test_a_vault_that_hangs_is_one_that_cannot_be_reached(checks, launcher):
    checks.tick(told())
    launcher.now_s += CHECK_TIMEOUT_S + 1
    checks.tick(told())
    assert "did not answer" in checks.found()["v"]


def test_a_vault_that_hangs_keeps_no_other_from_being_checked(checks, launcher, documents):
    checks.tick(told())
    documents["w"] = vault_document("w", {"id": "w", "url": "file:///w"}, 0)
    other = VaultSummary("w", "more", "file:///w", "ok", True, 0.0, 1, 1, None, None, {"cluster_id": "c"})
    checks.tick([*told(), other])
    assert launcher.job["vault"]["url"] == "file:///w" and len(launcher.started) == 2


def test_a_check_of_a_place_that_is_another_by_now_does_not_count(checks, launcher):
    checks.tick(told())
    with_old_label = launcher.done
    checks.tick(told({"cluster_id": "c", "time_ms": 2}))
    assert with_old_label.called and checks.found() == {}
    launcher.done.callback({})
    assert checks.found() == {"v": ""}


def test_who_leads_checks_nothing(checks, launcher):
    checks.tick(told())
    launcher.done.callback({})
    checks.tick(())
    assert checks.found() == {} and len(launcher.started) == 1


def test_a_summary_arrives_as_it_was_sent():
    issue = Issue("backup_gap", "main", True, "Vault main lacks changes.", {"vault": "main", "gap": 70.5})
    summary = BackupSummary([issue], None, told())
    assert decode_summary(encode_summary(summary)) == summary
    assert decode_summary(encode_summary(None)) is None


def test_each_vault_that_both_know_is_checked_once_the_leader_has_read_its_label(checks, launcher, documents):
    """The leader's word and the log may arrive in either order. One that rests keeps no other from its turn."""

    def vault(key, label):
        return VaultSummary(key, key, f"file:///{key}", "ok", True, 0.0, 1, 1, None, None, label)

    checks.tick(told())
    launcher.done.callback({})
    documents |= {key: vault_document(key, {"url": f"file:///{key}"}, 0) for key in ("unread", "w")}
    vaults = [*told(), vault("removed", {"id": 1}), vault("unread", None), vault("w", {"id": 2})]
    checks.tick(vaults)
    assert (len(launcher.started), launcher.job["vault"]["url"]) == (2, "file:///w")
    documents["w"] = {**documents["w"], "url": "file:///moved"}
    checks.tick(vaults)
    assert (len(launcher.started), launcher.job["vault"]["url"]) == (3, "file:///moved")
    last = launcher.done
    launcher.now_s += CHECK_INTERVAL_S
    checks.tick(told())
    assert last.called and (len(launcher.started), launcher.job["vault"]["url"]) == (4, "file:///v")
    assert checks.found() == {"v": ""}
