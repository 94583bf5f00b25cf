"""Disk space monitoring: write refusal, log retention and recovery."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.model.errors import DiskFull, FolderGone, NoSpace, Overloaded
from rewinddb.server.data.admission import Shortage
from rewinddb.server.data.disk_monitor import SCRATCH_TICKS, DiskSpaceMonitor
from rewinddb.server.data.disk_space import Disk, Levels, Space
from rewinddb.server.data.scratch_files import SCRATCH_DIR, Claim

DISK = 400_000_000


class World:
    """A 400 MB disk and the server components that the monitor uses."""

    def __init__(self, log_bytes=100_000_000, path=Path("/nonexistent")):
        self.free = 200_000_000
        self.calls = []
        self.store = SimpleNamespace(
            segments=[SimpleNamespace(end=log_bytes, first_index=1), SimpleNamespace(end=0, first_index=8)],
            is_out_of_space=False,
            queued_bytes=0,
            roll=lambda: self.calls.append("roll"),
            wait_for_space=self.wait_for_space,
            drop_spares=lambda: self.calls.append("no spares"),
        )
        flusher = SimpleNamespace(
            policy=SimpleNamespace(every_bytes=0),
            release=lambda: self.calls.append("release"),
            flush_early=lambda applied: self.calls.append("flush"),
        )
        self.node = SimpleNamespace(
            flusher=flusher,
            is_leader=True,
            applied_index=7,
            core=SimpleNamespace(raft_term=3),
            fail_waiters=lambda term, why: self.calls.append(("give up", term)),
        )
        self.set_shortage("")
        self.is_gone, self.fatal = False, []
        governor = SimpleNamespace(memtable_bytes=0, fit_compactions=lambda: None, starts_compactions=False)
        self.engine = SimpleNamespace(governor=governor, file_bytes=0)
        self.engine.sizes = lambda: {"running_compactions": 1}
        self.clock = Clock()
        machine = SimpleNamespace(flush=None, applied_index=7, apply=self.apply, engine=self.engine)
        folder = SimpleNamespace(path=".", check=self.check)
        self.history = SimpleNamespace(reclaim=lambda size: False, has_just_freed_space=False)
        self.disk = Disk(path, self.measure, self.clock.seconds)
        self.space = DiskSpaceMonitor(
            folder,
            self.store,
            machine,
            self.history,
            self.fatal.append,
            self.disk,
            self.measure,
            later=self.clock.callLater,
        )
        self.machine = self.space.machine
        self.error = None
        self.space.begin(self.node, self)

    def set_shortage(self, reason, level=Shortage.REFUSES_GROWTH):
        self.shortage, self.may_delete = reason, level is not Shortage.REFUSES_ALL
        self.level = level

    def measure(self, path):
        return Space(self.free, DISK)

    def check(self):
        if self.is_gone:
            raise FolderGone("/data is gone")

    def wait_for_space(self, should_yield):
        self.calls.append("patient")
        self.should_yield = should_yield

    def apply(self, entries):
        if self.error is not None:
            raise self.error

    def tick(self, free):
        self.free = free
        self.calls.clear()
        self.space.tick()


def test_no_write_is_refused_while_history_is_being_deleted():
    world = World()
    world.history.reclaim = lambda size: True
    world.store.is_out_of_space = True
    world.tick(0)
    assert (world.shortage, world.calls[:3]) == ("", ["no spares", "release", "flush"])
    world.history.reclaim, world.history.has_just_freed_space = lambda size: False, True
    world.tick(200_000_000)  # the log has not retried yet
    assert world.shortage == "" and ("give up", 3) not in world.calls
    world.tick(0)  # the history was not what filled the disk
    assert world.shortage


def test_write_refusal_has_hysteresis():
    world = World()
    assert world.calls == ["patient"]
    world.tick(39_000_000)
    assert "read and deleted, but not written" in world.shortage
    assert world.calls == ["release", "no spares", "flush"]
    assert [(issue.kind, issue.is_critical) for issue in world.space.issues()] == [("disk_full", True)]
    world.tick(45_000_000)  # not enough to resume
    assert world.shortage
    world.tick(61_000_000)
    assert world.shortage == ""
    assert [issue.kind for issue in world.space.issues()] == ["disk_low"]


def test_waiting_writes_fail_without_space():
    world = World()
    world.store.is_out_of_space = True
    world.tick(100_000_000)
    assert ("give up", 3) in world.calls
    assert not world.may_delete


def test_log_limit_is_half_of_log_plus_free_space():
    world = World()
    assert world.space.log_limit() == 150_000_000
    world.tick(40_000_001)
    assert world.calls == ["release"]
    assert world.node.flusher.policy.every_bytes == 140_000_001 // 16


def test_full_disk_is_retryable_after_startup():
    world = World()
    world.error = NoSpace("No space left on device")
    with pytest.raises(Overloaded, match="No space left"):
        world.machine.apply([])
    world.tick(100_000_000)
    assert "neither written nor deleted" in world.shortage
    world.error = None
    world.machine.apply([])
    world.tick(100_000_000)
    assert world.shortage == ""
    world.machine.is_retry_enabled, world.error = False, NoSpace("No space left on device")
    with pytest.raises(NoSpace):
        world.machine.apply([])


def test_missing_directory_is_fatal():
    world = World()
    world.is_gone = True
    world.tick(200_000_000)
    assert [type(error) for error in world.fatal] == [FolderGone]


def test_log_leaves_space_to_waiting_rows():
    world = World()
    world.error = NoSpace("No space left on device")
    for _ in range(3):
        with pytest.raises(Overloaded):
            world.machine.apply([])
        world.tick(100_000_000)
        assert world.should_yield()
    world.tick(100_000_000)  # a snapshot has replaced the rows, so nothing retries
    assert not world.should_yield() and world.shortage == ""


def test_engine_stalled_despite_free_space_is_fatal():
    world = World()
    world.error = NoSpace("No space left on device")
    for free in [50_000_000] * 100 + [60_000_000] * 60:  # the first is not enough
        assert not world.fatal
        with pytest.raises(Overloaded):
            world.machine.apply([])
        world.tick(free)
    assert [type(error) for error in world.fatal] == [DiskFull]
    assert "60.0 MB" in world.fatal[0].message


def test_shortage_takes_only_the_history_that_ends_it():
    world, requests = World(), []
    world.history.reclaim = lambda size: requests.append(size) or True
    world.tick(30_000_000)
    world.store.is_out_of_space = True  # a quota
    world.tick(200_000_000)
    assert requests == [50_000_000, None]


def test_job_gets_time_to_delete_the_scratch_files_that_caused_a_shortage(tmp_path):
    world, requests = World(path=tmp_path), []
    world.history.reclaim = lambda size: requests.append(size) or True
    (tmp_path / SCRATCH_DIR).mkdir()
    claim = Claim(tmp_path / SCRATCH_DIR)
    claim.resize(100_000_000)
    for _ in range(SCRATCH_TICKS):
        world.tick(30_000_000)
    assert (requests, world.shortage) == ([], "")
    world.tick(30_000_000)
    assert requests
    claim.close()


def test_unwritten_data_counts_as_used_and_deletions_leave_half_of_the_reserve():
    world = World()
    world.free, world.engine.governor.memtable_bytes, world.store.queued_bytes = 50_000_000, 6_000_000, 5_000_000
    world.engine.governor.on_growth()
    assert world.shortage and world.level is Shortage.REFUSES_GROWTH
    world.tick(30_000_000)
    assert world.level is Shortage.REFUSES_ROWS


def test_leader_refuses_writes_that_need_a_member_with_a_full_disk():
    world = World()
    world.space.full_quorum = lambda: ["b", "c"]
    world.space.measure_soon()
    assert world.shortage.startswith("The disk of b and c is full") and not world.space.is_short
    world.space.full_quorum = tuple
    world.tick(200_000_000)
    assert world.shortage == ""


def test_segment_that_is_long_for_its_disk_ends_once():
    world = World(log_bytes=0)
    world.store.segments[-1].end = 30_000_000
    for calls in (["roll"], []):
        world.tick(100_000_000)
        assert world.calls == calls


def test_chain_of_compactions_is_paused_between_two_ticks():
    """A checkpoint links their input, so they take 200 MB a second and free nothing."""
    world = World()
    governor = world.engine.governor
    governor.room_bytes = lambda: world.free - Levels.of(DISK).reserve
    governor.fit_compactions = lambda: setattr(governor, "starts_compactions", governor.room_bytes() > 6_000_000)
    world.tick(100_000_000)
    for _ in range(999):
        world.free -= 200_000 * governor.starts_compactions
        world.clock.advance(0.001)
    assert 0 < governor.room_bytes() <= 6_000_000
    world.tick(2 << 30)
    assert not world.clock.getDelayedCalls()


@pytest.mark.parametrize(("free", "waited_s"), [(0, 0), (100_000_000, 10)])
def test_writes_wait_for_the_engine_only_if_the_space_is_back(free, waited_s):
    world = World()
    world.error = NoSpace("No space left on device")
    for second in range(waited_s + 1):
        with pytest.raises(Overloaded):
            world.machine.apply([])
        world.tick(free)
        assert (("give up", 3) in world.calls) == (second == waited_s)
