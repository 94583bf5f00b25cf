"""A persistently slow leader steps down if another member is healthy."""

from types import SimpleNamespace

import pytest

from rewinddb.server.cluster.member_status import MemberStatus
from rewinddb.server.cluster.slow_leader import MAX_SLOW_S, SlowLeaderDetector
from rewinddb.wal.async_sync import SyncTimer


class Cluster:
    def __init__(self):
        self.member_id = self.leader_id = 1
        self.stall_ms = 0.0
        self.other_ms = self.other_sync_ms = 5.0
        self.slow_seconds = {2: None}
        self.stalls = SimpleNamespace(newest_ms=lambda: self.stall_ms)
        self.reasons = []

    def active(self):
        return [1, *self.slow_seconds]

    def status_of(self, member):
        return MemberStatus(stall_ms=self.other_ms, sync_ms=self.other_sync_ms, slow_seconds=self.slow_seconds[member])

    def step_down(self, reason, candidates, drain_s):
        self.candidates = candidates
        self.reasons.append(reason)


@pytest.fixture
def cluster():
    return Cluster()


def test_frequent_stalls_cause_step_down(cluster):
    slowness = SlowLeaderDetector(cluster, lambda: 0.005)
    for second in range(40):
        cluster.stall_ms = 400.0 if second % 3 else 0.0
        slowness.tick()
        if cluster.reasons:
            break
    assert "slow" in cluster.reasons[0] and second >= MAX_SLOW_S


def test_slow_fsync_causes_step_down(cluster):
    now = [0.0]
    syncs = SyncTimer(lambda: now[0])
    slowness = SlowLeaderDetector(cluster, syncs.longest_s)
    ended = syncs.time_async(lambda error: None)
    for _ in range(MAX_SLOW_S + 1):
        now[0] += 0.9
        ended(None)
        ended = syncs.time_async(lambda error: None)
        slowness.tick()
    assert cluster.reasons
    assert slowness.longest_sync_ms() >= 900


def test_hung_fsync_causes_step_down(cluster):
    now = [0.0]
    syncs = SyncTimer(lambda: now[0])
    slowness = SlowLeaderDetector(cluster, syncs.longest_s)
    syncs.time_async(lambda error: None)
    for _ in range(MAX_SLOW_S + 1):
        now[0] += 1
        slowness.tick()
    assert cluster.reasons


def test_leader_yields_only_to_a_member_that_rarely_stalls(cluster):
    cluster.stall_ms = cluster.other_ms = 400.0
    cluster.slow_seconds = {2: MAX_SLOW_S, 3: 2}
    slowness = SlowLeaderDetector(cluster, lambda: 0.005)
    for _ in range(MAX_SLOW_S):
        slowness.tick()
    assert cluster.candidates == [3]


def test_follower_counts_its_slow_seconds_of_the_last_minute(cluster):
    cluster.leader_id = 2
    slowness = SlowLeaderDetector(cluster, lambda: 0.005)
    for second in range(80):
        cluster.stall_ms = 400.0 if second < 30 else 0.0
        slowness.tick()
    assert slowness.slow_seconds() == 10


@pytest.mark.parametrize(
    "change",
    [
        {"other_ms": 400.0},
        {"other_sync_ms": 400.0},
        {"leader_id": 2},
        {"stall_ms": 60.0},
        {"slow_seconds": {2: 21}},
        {"slow_seconds": {2: 1}, "other_ms": 9000.0},
    ],
)
def test_no_step_down_otherwise(cluster, change):
    """All members are slow, this one is a follower, or it is only slightly slow."""
    cluster.stall_ms = 400.0
    vars(cluster).update(change)
    slowness = SlowLeaderDetector(cluster, lambda: 0.005)
    for _ in range(100):
        slowness.tick()
    assert not cluster.reasons
