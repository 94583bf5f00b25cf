"""The order in which disk space is reclaimed."""

import random
from itertools import pairwise
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.server.data.disk_space import DELETION_S, MAX_RESERVED_BYTES, Disk, Levels, Space, lacks_inodes
from rewinddb.server.data.disk_usage import KeptRows
from rewinddb.server.data.scratch_files import CLAIM_SUFFIX, SCRATCH_DIR, Claim, scratch_bytes

MB, GB = 10**6, 10**9


class World:
    def __init__(self, path, disk_bytes=500 * GB):
        self.free_bytes, self.clock = disk_bytes // 2, Clock()
        self.disk = Disk(path, lambda path: Space(self.free_bytes, disk_bytes), self.clock.seconds)
        (path / SCRATCH_DIR).mkdir(exist_ok=True)

    def issues(self, free_bytes):
        """The issues once this much has been free for a while."""
        self.free_bytes = free_bytes
        list(self.disk.issues())
        self.clock.advance(DELETION_S + 1)
        return [(issue.kind, issue.is_critical) for issue in self.disk.issues()]


def disk_sizes(seed):
    rng = random.Random(seed)
    return [200 * MB, 10_000 * GB, *(round(200 * MB * 50_000 ** rng.random()) for _ in range(20))]


@pytest.mark.parametrize("seed", range(5))
def test_levels_are_in_order_on_every_disk(seed):
    for size in disk_sizes(seed):
        assert all(higher > lower for higher, lower in pairwise([size // 2, *Levels.of(size), 0])), size


@pytest.mark.parametrize("seed", range(5))
def test_users_give_way_in_order_as_a_disk_fills(tmp_path, seed):
    rng = random.Random(seed)
    for size in disk_sizes(seed):
        world = World(tmp_path, size)
        usage, levels, events = world.disk.usage, Levels.of(size), {}
        usage.history_bytes = history_bytes = round(size * rng.uniform(0.03, 0.2))
        usage.kept_tables = [
            KeptRows("shop", "staging", round(size * rng.uniform(0.001, 0.1)), 0, 1, is_accident=False)
        ]
        while world.free_bytes >= levels.reserve:
            world.free_bytes -= world.free_bytes // 25
            if usage.routine_bytes > world.disk.routine_bytes:
                events.setdefault("routine drops go", world.disk.is_low)
                world.free_bytes, usage.kept_tables = world.free_bytes + usage.routine_bytes, []
            kept_bytes = max(0, min(usage.history_bytes, world.disk.for_history().history_bytes(usage.history_bytes)))
            world.free_bytes, usage.history_bytes = world.free_bytes + usage.history_bytes - kept_bytes, kept_bytes
            space = Space(world.free_bytes, size)
            happened = {
                "warning": bool(world.issues(world.free_bytes)),
                "history shrinks": kept_bytes < history_bytes,
                "branches stop": space.branch_bytes < levels.reserve and not kept_bytes,
                "history is gone": not kept_bytes,
                "leader steps down": world.disk.is_nearly_full,
                "accidents go": world.disk.is_exhausted,
                "jobs stop": not space.spare_bytes,
                "compactions stop": not space.compaction_bytes,
            }
            events |= {name: True for name, is_due in happened.items() if is_due and name not in events}
        assert list(events) == ["routine drops go", *happened] and all(events.values()), size


def test_warning_is_logged_before_the_history_learns_of_a_shortage(tmp_path, caplog):
    world = World(tmp_path)
    usage = world.disk.usage
    usage.storage_bytes, usage.history_bytes, usage.held_history_bytes = 300 * GB, 150 * GB, 120 * GB
    usage.kept_tables = [KeptRows("shop", "orders", 100 * GB, 0, 1, is_accident=True)]
    world.free_bytes = 3 * GB
    assert world.disk.for_history().history_bytes(150 * GB) < 150 * GB
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert (
        "tables and indexes 200.0 GB, history held for accidents 120.0 GB, 1 kept table 100.0 GB, other files 47.0 GB"
    ) in caplog.text


def test_issue_is_critical_only_if_the_disk_stays_nearly_full(tmp_path):
    world = World(tmp_path)
    assert world.issues(9 * GB) == []
    assert world.issues(3 * GB) == [("disk_low", False)]
    world.free_bytes = 200 * MB
    assert not world.disk.is_nearly_full
    assert world.issues(200 * MB) == [("disk_nearly_full", True)]
    assert world.issues(9 * GB) == []


def test_history_that_would_not_end_the_shortage_stays():
    assert Space(3 * GB, 500 * GB).history_bytes(GB) > GB
    assert Space(200 * MB, 500 * GB).history_bytes(MB) < 0


def test_scratch_files_count_as_free_until_their_space_has_returned(tmp_path):
    world = World(tmp_path)
    claim = Claim(tmp_path / SCRATCH_DIR)
    claim.resize(20 * GB)
    assert world.issues(100 * MB) == [] and world.disk.for_history().free_bytes > 20 * GB
    claim.close()
    assert not world.disk.is_low
    assert world.issues(100 * MB) == [("disk_low", False)]


def test_unnamed_scratch_files_are_measured_but_not_those_of_a_killed_job(tmp_path):
    spilled = SpilledBytes(tmp_path, 1000)
    spilled.put(bytes(5 * MB))
    assert 5 * MB <= scratch_bytes(tmp_path) < 7 * MB
    del spilled
    assert not any(tmp_path.iterdir())
    with (tmp_path / f"killed{CLAIM_SUFFIX}").open("wb") as file:
        file.truncate(GB)
    assert scratch_bytes(tmp_path) == 0


@pytest.mark.parametrize(("size", "expected"), [(60 * MB, 6 * MB), (GB, MAX_RESERVED_BYTES), (0, MAX_RESERVED_BYTES)])
def test_memtable_fits_in_the_reserve(size, expected):
    assert Space(size, size).memtable_bytes == expected


def test_disk_that_reports_no_size_is_never_short(tmp_path):
    assert World(tmp_path, 0).issues(0) == [] and Space(0, 0).spare_bytes > 1000 * GB


@pytest.mark.parametrize(
    ("inodes", "free_inodes", "free_bytes", "is_lacking"),
    [(1000, 0, GB, True), (0, 0, GB, False), (1000, -1, GB, False), (1000, 0, 0, False), (1000, 8, 4096, False)],
    ids=["ext4", "btrfs", "CephFS", "full ZFS", "nearly full ZFS"],
)
def test_inodes_are_blamed_only_while_bytes_are_free(
    monkeypatch, tmp_path, inodes, free_inodes, free_bytes, is_lacking
):
    disk = SimpleNamespace(f_files=inodes, f_favail=free_inodes, f_bavail=free_bytes, f_frsize=1)
    monkeypatch.setattr("os.statvfs", lambda path: disk)
    assert lacks_inodes(tmp_path) == is_lacking
