"""Log time under clocks that jump, drift and stop, on one member or on all."""

from random import Random

import pytest

from rewinddb.backup.vaults.planning.clock_jumps import AmbiguousTime, last_entry_at
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import format_time
from rewinddb.server.host.log_clock import AGREED_S, UNAGREED_S
from tests.sim.clocks import DAY_S, Cluster, happen

HOUR_S = 3600


@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("jump_s", [DAY_S, -600, 2, -2, 30 * DAY_S])
def test_brief_jump_leaves_no_trace(members, jump_s):
    cluster = Cluster(members)
    cluster.run(20)
    for member in cluster.members:
        member.apart_s = jump_s
    cluster.run(2)
    for member in cluster.members:
        member.apart_s = 0
    cluster.run(20)
    assert max(map(abs, cluster.wrong_entries())) <= 0.02
    assert [issue for member in cluster.members for issue in member.time.issues()] == []


def test_lasting_jump_is_reported_by_its_member():
    cluster = Cluster(3)
    cluster.members[1].apart_s = HOUR_S
    cluster.run(2 * UNAGREED_S)
    assert abs(cluster.wrong_s) < 0.1
    results = [[issue.info for issue in member.time.issues()] for member in cluster.members]
    assert results == [[], [{"ahead": pytest.approx(HOUR_S, abs=0.2)}], []]


@pytest.mark.parametrize(("members", "patience_s"), [(1, UNAGREED_S), (3, AGREED_S)])
def test_correction_after_a_week_is_recorded(members, patience_s):
    cluster = Cluster(members, apart_s=7 * DAY_S)
    cluster.run(100)
    for member in cluster.members:
        member.apart_s = 0
    cluster.run(patience_s + 5)
    assert cluster.wrong_s == pytest.approx(0, abs=0.01)
    assert max(map(abs, cluster.wrong_entries())) < 0.01, "all entries are found by their right time"
    cluster.members[0].start()
    cluster.run(5)
    assert cluster.wrong_s == pytest.approx(0, abs=0.01) and cluster.goes_back() == []


def test_followed_jump_is_corrected():
    cluster = Cluster()
    cluster.run(50)
    for apart_s in (DAY_S, 0):
        cluster.members[0].apart_s = apart_s
        cluster.run(UNAGREED_S + 50)
    assert max(map(abs, cluster.wrong_entries())) < 0.01


def test_restart_during_jump_and_boot_with_reset_clock():
    cluster = Cluster()
    machine = cluster.members[0]
    cluster.run(20)
    machine.apart_s = DAY_S
    machine.start()
    cluster.run(20)
    assert cluster.wrong_s == 0, "the server remembers its time until the next boot"
    machine.apart_s = -3e8
    machine.boot()
    cluster.run(20)
    assert cluster.wrong_s == 0, "the log goes on after its newest entry"
    cluster.true_s += HOUR_S
    machine.boot()
    cluster.run(20)
    machine.apart_s = 0
    cluster.run(2)
    assert cluster.wrong_s == 0
    assert max(map(abs, cluster.wrong_entries())) < 1.5, "entries of the time without a clock are found, too"


def test_paused_leader_adopts_cluster_time():
    cluster = Cluster(3)
    cluster.run(5)
    cluster.leader.is_paused = True
    cluster.run(HOUR_S)
    [paused] = [member for member in cluster.members if member.is_paused]
    paused.is_paused = False
    cluster.run(2)
    cluster.lead(paused)
    cluster.run(2)
    assert abs(cluster.wrong_s) < 0.1 and cluster.goes_back() == []


def run_random_faults(seed):
    """Log time decreases only at recorded steps, jumps expire nothing, and the clock converges to true time."""
    rng = Random(seed)
    cluster = Cluster(rng.choice([1, 2, 3, 5]))
    for _ in range(12):
        happen(cluster, rng)
        assert all(member.time.retention_ms() / 1000 < cluster.true_s + 3 for member in cluster.members)
    for member in cluster.members:
        member.apart_s = 0.0
    cluster.run(UNAGREED_S + 10)
    assert abs(cluster.wrong_s) < 2.1
    assert cluster.unrecorded_steps() == []
    return cluster


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(60))
def test_random_clock_faults(seed):
    run_random_faults(seed)


@pytest.mark.timeout(600)  # 200 simulations
@pytest.mark.slow
def test_corrected_times_are_rarely_out_of_order():
    """A pause and a wrong clock cause the same clock step, so some series of faults are corrected wrongly."""
    assert sum(bool(run_random_faults(seed).goes_back()) for seed in range(200)) <= 2


@pytest.mark.parametrize("history", [1398, 1849, 5013463857])
def test_restore_finds_an_entry_whose_corrected_time_is_out_of_order(history):
    cluster = run_random_faults(history)
    [log_index] = cluster.goes_back()
    true_ms, _ = cluster.times[log_index - 1]
    found = last_entry_at(cluster.right_times(), true_ms, lambda at: at + 1)
    assert abs(cluster.times[found][0] - true_ms) <= 1000


@pytest.mark.slow
def test_restore_refuses_a_time_that_the_correction_leaves_ambiguous():
    cluster = run_random_faults(1798)
    [log_index] = cluster.goes_back()
    true_ms, _ = cluster.times[log_index - 10]
    with pytest.raises(AmbiguousTime):
        last_entry_at(cluster.right_times(), true_ms, lambda at: at + 1)


def test_ambiguous_time_is_rejected_until_resolved():
    cluster = Cluster()
    machine = cluster.members[0]
    cluster.run(1000)
    set_ms = machine.time.now_ms()
    machine.apart_s = -600
    cluster.run(100)
    with pytest.raises(BadSetting, match="set back by 600 seconds") as refused:
        machine.time.check(set_ms - 550_000)
    assert format_time(set_ms + 50_000) in str(refused.value)
    for asked_ms in (set_ms - 700_000, set_ms - 400_000, set_ms, set_ms + 50_000):
        machine.time.check(asked_ms)
    cluster.run(UNAGREED_S)
    machine.time.check(set_ms - 550_000)


def test_report_that_arrives_after_a_pause_is_not_a_clock_jump(monkeypatch):
    cluster = Cluster(3)
    cluster.run(5)
    follower = cluster.members[1]
    late = follower.all_of("clocks")
    cluster.run(7)
    monkeypatch.setattr(follower, "all_of", lambda subject: late)
    cluster.run(3)
    assert list(follower.time.issues()) == []
    assert follower.time.now_ms() == cluster.leader.time.now_ms()
