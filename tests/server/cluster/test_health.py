"""The judgement of a member's health, and the lag that is reported for it."""

import pytest

from rewinddb.consensus.tracker import Inflights, Progress
from rewinddb.server.cluster import progress
from rewinddb.server.cluster.health import ClusterView, judge, judge_quorum, leaderless_cause, member_metrics
from rewinddb.server.cluster.link_delays import RoundTrips
from rewinddb.server.cluster.member_status import MemberStatus
from rewinddb.server.cluster.progress import Cause


def waiting(cause, wait_ms=5000, is_working=False, **fields):
    return MemberStatus(progress=progress.Progress(wait_ms, cause, is_working), **fields)


def losing(cause, seconds=14):
    return MemberStatus(progress=progress.Progress(lost_seconds=seconds, lost_to=cause))


def view(a=None, b=None, c=None, leader=1, missing=()):
    statuses = {at: one or MemberStatus() for at, one in enumerate((a, b, c), 1) if at not in missing}
    return ClusterView(leader, (1, 2, 3), (), dict(enumerate("abc", 1)), statuses)


@pytest.mark.parametrize(
    "status, label, cause, is_sound",
    [
        (MemberStatus(), "ok", None, True),
        (waiting(Cause.DISK), "stalled", Cause.DISK, False),
        (waiting(Cause.DISK, 3000), "ok", None, False),
        (waiting(Cause.DISK, is_disk_nearly_full=True, is_disk_full=True), "disk nearly full", None, False),
        (waiting(Cause.ENGINE), "stalled", Cause.ENGINE, False),
        (waiting(Cause.ENGINE, 20_000, is_working=True), "ok", None, False),
        (waiting(Cause.ENGINE, 30_000, is_working=True), "stalled", Cause.ENGINE, False),
        (waiting(Cause.QUORUM), "ok", None, True),
        (waiting("a cause of a newer version"), "ok", None, False),
        (losing(Cause.DISK), "slow", Cause.DISK, False),
        (losing(Cause.CPU), "slow", Cause.CPU, False),
        (losing(Cause.DISK, 13), "ok", None, False),
        (losing(Cause.CPU, 3), "ok", None, True),
        (MemberStatus(unlinked_s=3), "unreachable", Cause.LINK, False),
        (MemberStatus(unlinked_s=1), "ok", None, False),
    ],
)
def test_health_of_a_follower(status, label, cause, is_sound):
    health = judge(2, view(b=status))
    assert (health.label, health.cause, health.is_sound) == (label, cause, is_sound)
    assert health.delays_clients == (cause is not None)


def test_leader_without_a_quorum_names_the_followers_and_stays():
    health = judge(1, view(waiting(Cause.QUORUM), waiting(Cause.DISK), missing=[3]))
    assert "b: its disk has not completed a sync" in health.problem and "c: it is unreachable" in health.problem
    assert health.cause is Cause.QUORUM and not health.is_unfit and not health.delays_clients


@pytest.mark.parametrize(
    "slow, stall_ms, blamed",
    [
        ([(1, 2)], 0, [2]),
        ([(2, 3)], 0, []),
        ([(1, 2), (2, 3)], 0, [2]),
        ([(1, 2), (1, 3)], 0, [1]),
        ([(1, 2), (1, 3), (2, 3)], 0, [1, 2, 3]),
        ([(1, 2), (2, 3)], 600, []),
    ],
)
def test_slow_links_are_blamed_on_the_member_to_avoid(slow, stall_ms, blamed):
    def status(member):
        trips = {other: 2000 if tuple(sorted((member, other))) in slow else 200 for other in {1, 2, 3} - {member}}
        return MemberStatus(round_trips={other: RoundTrips(ms, ms) for other, ms in trips.items()}, stall_ms=stall_ms)

    cluster = view(*map(status, (1, 2, 3)))
    assert [member for member in (1, 2, 3) if judge(member, cluster).cause is Cause.LINK] == blamed


def test_follower_is_not_blamed_while_the_leaders_samples_are_incomplete():
    leader = MemberStatus(round_trips=dict.fromkeys((2, 3), RoundTrips(1, 2000)))
    assert judge(2, view(leader, MemberStatus(round_trips={1: RoundTrips(2000, 2000)}))).label == "ok"


def test_missing_leader_is_blamed_on_unreachable_members_only_if_there_are_any():
    assert "unreachable" not in (cause := leaderless_cause(view(b=MemberStatus(sync_ms=2000), leader=None)))
    assert "b: its disk takes up to 2.0 s" in cause
    assert "majority" in leaderless_cause(view(leader=None, missing=[1, 2]))


def test_lag_is_reported_once_known():
    silent = Progress(11, Inflights(8))
    assert member_metrics(None, silent, 10, None)["lag_entries"] is None
    assert member_metrics(MemberStatus(applied_index=7), silent, 10, None)["lag_entries"] == 3
    assert member_metrics(None, Progress(5, Inflights(8), match=4), 10, None)["lag_entries"] == 6


def measured(seconds, lost=0, **fields):
    return MemberStatus(progress=progress.Progress(lost_seconds=lost, measured_seconds=seconds), **fields)


@pytest.mark.parametrize(
    "status, is_sound, takes_clients",
    [
        (measured(20, is_ready=True), True, True),
        (measured(20, is_ready=False), True, False),
        (measured(20, is_ready=True, is_stopping=True), True, False),
        (measured(1, is_ready=True), False, False),
        (measured(6, lost=3, is_ready=True), False, False),
        (measured(6, is_ready=True), True, True),
    ],
)
def test_substitute_must_be_measured_and_ready(status, is_sound, takes_clients):
    health = judge(2, view(b=status))
    assert (health.label, health.is_sound, health.takes_clients) == ("ok", is_sound, takes_clients)


@pytest.mark.parametrize(
    "other, faster",
    [
        (MemberStatus(slow_seconds=2, stall_ms=400), (2,)),
        (MemberStatus(slow_seconds=6), ()),
        (MemberStatus(slow_seconds=1, stall_ms=9000), ()),
        (measured(2), ()),
    ],
)
def test_slow_leader_yields_only_to_a_much_faster_member(other, faster):
    leader = MemberStatus(slow_seconds=15, progress=progress.Progress(is_slow_leader=True))
    assert judge(1, view(leader, other, missing=[3])).faster_members == faster


def test_slow_voters_count_towards_the_quorum():
    slow = losing(Cause.DISK)
    views = view(b=slow, c=slow), view(missing=[2]), view(leader=None), view(leader=None, missing=[1, 2])
    assert judge(2, views[0]).label == "slow"
    found = [(quorum.state, quorum.reachable, quorum.spare) for quorum in map(judge_quorum, views)]
    assert found == [("available", 3, 1), ("available", 2, 0), ("electing", 3, 1), ("lost", 1, 0)]
