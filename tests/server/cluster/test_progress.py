"""What a member's log waits for, sampled once per second."""

from types import SimpleNamespace

import pytest

from rewinddb.server.cluster.progress import MOST_S, WINDOW_S, Cause, ProgressMonitor
from rewinddb.wal.sync_timer import SyncTimer
from tests.consensus.single_member import SingleMember


class Member:
    """A leader's node and log, with ten entries applied."""

    is_paused = is_installing = is_syncing = False
    is_leader = True
    sync_count = unfinished_count = 0
    applied_index = synced_index = 10

    def __init__(self):
        self.now_s = self.cpu_s = self.stall_ms = 0.0
        self.activity, self.matched = 0, {2: 10, 3: 10}
        self.core = SimpleNamespace(log=SimpleNamespace(committed=10), tracker=SingleMember().core.tracker)
        self.sync_times = SyncTimer(lambda: self.now_s)
        clocks = lambda: self.now_s, lambda: self.cpu_s
        self.monitor = ProgressMonitor(self, self, lambda: self.stall_ms, lambda: self.activity, *clocks)

    def matches(self):
        return self.matched

    def run(self, seconds, each=lambda: None, step_s=1.0):
        for _ in range(seconds):
            each()
            self.now_s += step_s
            self.monitor.tick()
        return self.monitor.progress

    def advance(self, name):
        return lambda: setattr(self, name, getattr(self, name) + 1)

    def sync(self, seconds, write_s=0.0):
        self.now_s -= seconds
        self.sync_times.begin(self.now_s - write_s)
        self.now_s += seconds
        self.sync_times.end()


@pytest.fixture
def member():
    return Member()


def test_idle_member_waits_for_nothing(member):
    assert (member.run(30).wait_ms, member.run(1).waits_for, member.monitor.slow_seconds) == (0, "", 0)


@pytest.mark.parametrize(
    "synced, committed, cause", [(10, 11, Cause.DISK), (11, 10, Cause.QUORUM), (11, 11, Cause.ENGINE)]
)
def test_entry_waits_for_its_first_incomplete_step(member, synced, committed, cause):
    member.synced_index, member.core.log.committed, member.is_syncing = synced, committed, True
    progress = member.run(7)
    assert (progress.waits_for, progress.wait_ms) == (cause, 6000)
    member.is_paused = True
    assert member.run(1).wait_ms == 0


@pytest.mark.parametrize("counter", ["applied_index", "unfinished_count"])
def test_backlog_is_no_wait(member, counter):
    member.synced_index = member.core.log.committed = 1000
    assert member.run(100, member.advance(counter)).wait_ms == 0


def test_quorum_advances_only_with_a_follower_that_lacks_the_entry(member):
    member.synced_index, member.matched = 100, {2: 0, 3: 10}
    assert member.run(8, lambda: member.matched.update({2: member.matched[2] + 1})).wait_ms == 0
    member.matched = {2: 0, 3: 20}
    assert member.run(8, lambda: member.matched.update({3: member.matched[3] + 1})).wait_ms == 7000


def test_engine_works_until_its_files_stop_changing(member):
    member.synced_index = member.core.log.committed = 11
    assert member.run(8, member.advance("activity")).is_engine_working
    assert not member.run(4).is_engine_working


def test_pause_of_the_process_is_no_long_wait(member):
    member.is_syncing = True
    member.run(1)
    member.stall_ms = 60_000
    progress = member.run(1, step_s=60)
    assert progress.wait_ms < 2000 and progress.lost_seconds < MOST_S


@pytest.mark.parametrize(
    "sync_s, write_s, stall_ms, cpu_s, cause",
    [
        (2.0, 0, 5, 0.01, Cause.DISK),
        (0.9, 0, 900, 0.05, Cause.CPU),
        (0.01, 0.9, 900, 0.05, Cause.DISK),
        (1.2, 0, 1200, 0.9, ""),  # busy with its own work
        (0.3, 0, 5, 0.01, ""),
    ],
)
def test_lost_seconds_name_their_cause(member, sync_s, write_s, stall_ms, cpu_s, cause):
    def second():
        member.sync(sync_s, write_s)
        member.cpu_s += cpu_s

    member.stall_ms = stall_ms
    progress = member.run(30, second)
    assert (progress.lost_to, progress.lost_seconds) == (cause, WINDOW_S if cause else 0)
    assert member.monitor.progress.is_slow_leader and member.monitor.slow_seconds == 30


@pytest.mark.parametrize("is_leader, every, is_slow", [(True, 1, True), (True, 2, False), (False, 1, False)])
def test_leader_is_slow_only_if_most_seconds_are(member, is_leader, every, is_slow):
    member.is_leader = is_leader
    member.run(60, lambda: member.sync(0.4 if member.now_s % every == 0 else 0.01))
    assert member.monitor.progress.is_slow_leader == is_slow
    assert member.monitor.longest_sync_ms == pytest.approx(400)
