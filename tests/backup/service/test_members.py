"""Backups in a cluster: delegation, shared state and failover."""

import msgspec
import pytest
from rethinkdb import r
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service import peer_log
from rewinddb.backup.vaults.archiving import archive_job
from rewinddb.model.log.effect import Kind
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID, scratch_databases
from rewinddb.server.cluster.control_messages import Control
from rewinddb.server.data.disk_space import DELETION_S
from tests.backup.service.fake_cluster import FakeCluster
from tests.backup.service.fake_server import SYSTEM


@pytest.fixture
def members(tmp_path, monkeypatch):
    """A table `t` with 5 rows on two members, and a vault."""
    members = FakeCluster(tmp_path, monkeypatch, "alpha", "beta")
    members.leader.ask(r.table_create("t"))
    members.leader.ask(r.table("t").insert([{"id": at} for at in range(5)]))
    members.leader.add_vault()
    members.leader.until(lambda: members.leader.vault()["servers"] == {"beta": "ok"})
    yield members
    members.stop()


@pytest.mark.slow
def test_follower_takes_the_backup(members):
    leader = members.leader
    row = leader.do("backups")
    assert (row["state"], row["server"], row["rows"], row["warnings"]) == ("successful", "beta", 5, [])
    assert [
        worker.job["job"] for worker in members.named("beta").launcher.started if worker.job["job"] != "check_access"
    ] == ["capture"]
    assert not list((members.named("beta").folder.path / "backup").iterdir())


@pytest.mark.slow
def test_least_busy_member_takes_the_backup(tmp_path, monkeypatch):
    """Among equals, a learner is preferred."""
    members = FakeCluster(tmp_path, monkeypatch, "alpha", "beta", "gamma", learners=["gamma"])
    leader, beta, gamma = (members.named(name) for name in ("alpha", "beta", "gamma"))
    leader.ask(r.table_create("t"))
    leader.add_vault()
    leader.until(lambda: leader.vault()["servers"] == {"beta": "ok"})  # the one that may lead next

    def taken_by():
        leader.pass_time(DELETION_S + 3)  # until the leader has heard how the others are
        return leader.do("backups")["server"]

    assert taken_by() == "gamma"
    gamma.indexes_waiting = 1
    assert taken_by() == "beta"
    beta.free_bytes = 0
    assert taken_by() == "gamma"
    gamma.free_bytes = 0
    assert taken_by() == "alpha"
    members.stop()


@pytest.mark.slow
def test_next_leader_takes_over_the_vault_at_once(members):
    """It has received the lease tokens, without which it would wait for 45 seconds."""
    alpha, beta = members.named("alpha"), members.named("beta")
    alpha.shipped()
    alpha.pass_time(1)
    members.let_lead("beta")
    beta.ask(r.table("t").insert({"id": 5}))
    for _ in range(300):
        beta.turn()
    assert beta.vault()["gap"] == 0 and beta.is_archiving()
    assert alpha.launcher.of("ship")[0].is_killed
    row = beta.do("backups")
    assert (row["server"], row["rows"]) == ("alpha", 6)
    members.let_lead("alpha")
    alpha.ask(r.table("t").delete())
    assert alpha.do("restores", to=f"index:{row['log_index']}", table="test.t", replace=True)["rows"] == 6


@pytest.mark.slow
def test_failure_to_store_a_token_is_harmless(members, caplog):
    """It only makes the next leader wait."""
    leader, beta = members.leader, members.named("beta")
    kept = beta.folder.path / "writers"
    names = {path.name for path in kept.iterdir()}
    with pytest.raises(ValueError, match="key"):
        beta.cluster.on_message(1, Control.LEASE_TOKEN + b"../identity writers/1")
    assert {path.name for path in kept.iterdir()} == names
    for path in kept.iterdir():
        path.unlink()
    kept.rmdir()
    kept.touch()
    beta.cluster.on_message(1, Control.LEASE_TOKEN + b"abc writers/1")
    assert "member 1" in caplog.text
    leader.ask(r.table("t").insert({"id": 5}))
    leader.shipped()


@pytest.mark.slow
def test_member_without_access_is_reported_on_all_members(members):
    leader, beta = members.leader, members.named("beta")
    beta.launcher.hanging.add("check_access")
    leader.add_vault("far")
    assert leader.vault("far")["servers"] == {"beta": "checking"}
    leader.pass_time(70)
    assert leader.vault("far")["servers"] == {"beta": "It did not answer for 60 seconds."}
    for member in (leader, beta):
        [issue] = [issue for issue in member.service.issues() if issue.kind == "backup_vault_not_shared"]
        assert issue.about == "far beta" and "did not answer for 60 seconds" in issue.description
        assert not issue.is_critical, "the log gets there now"


@pytest.mark.slow
def test_leaders_summary_is_known_on_all_members(members):
    leader, beta = members.leader, members.named("beta")
    leader.do("backups")
    leader.shipped()
    leader.until(lambda: beta.service.summary() == leader.service.summary())
    assert beta.service.summary().vaults[0].images == 1


@pytest.mark.slow
def test_leader_takes_the_backup_if_the_member_is_lost(members):
    leader, beta = members.leader, members.named("beta")
    beta.launcher.hanging.add("capture")
    leader.ask(SYSTEM.table("backups").insert({"id": "b"}))
    leader.until(lambda: beta.launcher.of("capture"))
    members.is_cut = True
    leader.until(lambda: leader.ask(SYSTEM.table("backups").get("b"))["state"] == "successful")
    row = leader.ask(SYSTEM.table("backups").get("b"))
    assert row["server"] == "alpha" and "beta" in row["warnings"][0]
    leader.until(lambda: beta.launcher.of("capture")[0].is_killed)
    assert not list((beta.folder.path / "backup").iterdir())


@pytest.mark.slow
def test_backup_fails_without_the_lease(members, monkeypatch):
    leader = members.leader
    monkeypatch.setattr(archive_job, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(type(leader.log.core), "has_lease", True)  # or the other writer could be its successor
    [own] = (leader.path / "main" / "writers").iterdir()
    own.rename(own.with_name(f"{9:08x}-{7:016x}-{1:08x}"))
    leader.ask(r.table("t").insert({"id": 5}))
    leader.until(lambda: leader.vault()["state"] == "refused")
    assert leader.do("backups").startswith("backup failed: in vault main: Another server has taken over")
    assert leader.launcher.of("capture") == members.named("beta").launcher.of("capture") == []


@pytest.mark.slow
def test_reelected_leader_drops_an_unfinished_restore(members):
    alpha, beta = members.named("alpha"), members.named("beta")
    alpha.pass_time(1)
    members.let_lead("beta")
    beta.pass_time(1)
    beta.apply((Kind.CREATE_DATABASE, SCRATCH_UUID + "1", f"{SCRATCH_NAME}1"))
    members.let_lead("alpha")
    alpha.until(lambda: scratch_databases(alpha.machine.catalog) == [])


@pytest.mark.slow
def test_log_is_fetched_from_a_member_that_returns_in_time(members):
    leader, results = members.leader, []
    last = leader.log.applied_index

    def fetch(first):
        ensureDeferred(leader.service.archiver.peer_log.fetch(first, first + 1)).addBoth(results.append)

    fetch(last + 100)
    leader.pass_time(4)
    assert results == [b""], "no member has it"
    members.is_cut = True
    fetch(last - 1)
    leader.pass_time(peer_log.FETCH_TIMEOUT_S - 5)
    fetch(last - 1)
    leader.pass_time(10)
    members.is_cut = False
    leader.pass_time(5)
    _, timed_out, fetched = results
    expected = [[one.raft_term, one.index, one.data] for one in leader.log.store.entries(last - 1, last + 1, 1 << 20)]
    assert (timed_out, [record[1:] for record in msgspec.msgpack.decode(fetched)]) == (b"", expected)


@pytest.mark.slow
def test_second_handler_of_a_control_message_is_refused(members):
    for kind in (Control.STATUS, Control.LEASE_TOKEN):
        with pytest.raises(AssertionError, match=kind.name):
            members.leader.cluster.add_handler(kind, print)
