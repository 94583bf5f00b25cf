"""Creating, resetting and dropping branches on a real disk, without their processes."""

import socket
import time
from pathlib import Path

import msgspec
import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import ensureDeferred, fail, succeed
from twisted.internet.threads import deferToThread

from integration.kit.clusters import free_port_range
from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.branches.builder import BranchBuilder
from rewinddb.branches.process import BranchEntryPoint
from rewinddb.branches.record import RECORD_FILE, BranchRequest
from rewinddb.branches.service import BranchHost, BranchService
from rewinddb.conf.settings import Branches as BranchSettings
from rewinddb.conf.settings import Driver, Settings
from rewinddb.model.errors import DiskFull, Overloaded, RewindError
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, new_table, put


class World:
    """A branch service with a fake server and clock."""

    def __init__(self, path):
        self.path = path
        self.machine = Machine(RocksEngine(path / "rows", SMALL))
        AppliedLog(self.machine).add(NEW_DATABASE, new_table(1), put(1, b"a", v=1))
        self.now_ms = 1_000_000
        self.errors = []  # of the next links
        self.settings = Settings(driver=Driver(port=0), branches=BranchSettings(limit=3, first_port=free_port_range()))
        self.begin()

    def begin(self):
        """Starts the service from its files."""
        server = BranchHost(
            loop=reactor._asyncioEventloop,
            now_ms=lambda: self.now_ms,
            retention_ms=lambda: self.now_ms,
            seconds=time.monotonic,
            kept=lambda: (self.path / "rows",),
            source=self,
            in_thread=deferToThread,
            entry_point=BranchEntryPoint("sys"),
            erasures=tuple,
            catalog=lambda: self.machine.catalog,
        )
        self.branches = BranchService(
            self.settings,
            self.path,
            server,
            BranchBuilder(
                launcher=None, history=None, in_thread=deferToThread, pause=succeed, now_ms=lambda: self.now_ms
            ),
        )
        return ensureDeferred(self.branches.begin())

    def link_rows(self, folder):
        if self.errors:
            return fail(self.errors.pop())
        return succeed(Checkpoint(self.machine.checkpoint(folder), 3, self.now_ms))

    def files(self):
        return sorted(path.name for path in (self.path / "branches").iterdir())


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path)
    yield world
    pytest_twisted.blockon(ensureDeferred(world.branches.stop()))
    world.machine.close()


def listed(world):
    return [(branch.record.name, branch.state) for branch in world.branches]


@pytest_twisted.ensureDeferred
async def test_create_restart_and_drop(world):
    made = await world.branches.create(BranchRequest(name="a", keep_ms=500))
    assert made.record.log_index == world.machine.applied_index
    assert (made.record.made_ms, made.record.ends_ms) == (1_000_000, 1_000_500)
    await world.branches.create(BranchRequest(name="b"))
    assert listed(world) == [("a", "asleep"), ("b", "asleep")]
    await world.branches.stop()
    (world.path / "branches" / "c.making").mkdir()
    (world.path / "branches" / "d-1234.dropped").mkdir()
    await world.begin()
    assert next(iter(world.branches)).record == made.record and all(branch.has_port for branch in world.branches)
    assert world.files() == ["a", "b"]
    await world.branches.drop("a")
    assert world.files() == ["b"]
    with pytest.raises(RewindError, match="no branch `a`"):
        await world.branches.drop("a")


@pytest_twisted.ensureDeferred
async def test_failure_leaves_nothing(world):
    world.errors = [RewindError("the disk hums")]
    with pytest.raises(RewindError, match="hums"):
        await world.branches.create(BranchRequest(name="a"))
    assert world.files() == [] and listed(world) == [] and world.branches.creating == []
    world.errors = [Overloaded("busy"), Overloaded("busy")]  # which passes
    await world.branches.create(BranchRequest(name="a"))
    before = world.branches.named("a").record
    world.errors = [RewindError("the disk hums")]
    with pytest.raises(RewindError, match="hums"):
        await world.branches.reset("a")
    assert world.branches.named("a").record == before
    assert world.files() == ["a"]


@pytest_twisted.ensureDeferred
async def test_reset_keeps_port_and_lifetime(world):
    before = (await world.branches.create(BranchRequest(name="a", keep_ms=500))).record
    world.now_ms += 100
    AppliedLog(world.machine).add(put(1, b"b", v=1))
    after = (await world.branches.reset("a")).record
    changes = {"log_index": before.log_index + 1, "moment_ms": 1_000_100, "made_ms": 1_000_100, "ends_ms": 1_000_600}
    assert after == msgspec.structs.replace(before, **changes)
    assert world.files() == ["a"]


@pytest.mark.parametrize(
    ("created_ms", "kept_ms", "ends_ms"), [(500, 0, 0), (500, 9000, 1_009_100), (0, 700, 1_000_800)]
)
@pytest_twisted.ensureDeferred
async def test_reset_uses_latest_lifetime(world, created_ms, kept_ms, ends_ms):
    await world.branches.create(BranchRequest(name="a", keep_ms=created_ms))
    await world.branches.keep("a", kept_ms)
    await world.branches.stop()
    await world.begin()
    world.now_ms += 100
    assert (await world.branches.reset("a")).record.ends_ms == ends_ms


@pytest_twisted.ensureDeferred
async def test_reset_is_refused_while_port_is_taken(world):
    before = (await world.branches.create(BranchRequest(name="a"))).record
    await world.branches.stop()
    with socket.create_server(("127.0.0.1", before.port)):
        await world.begin()
        with pytest.raises(RewindError, match=str(before.port)):
            await world.branches.reset("a")
        assert (world.branches.named("a").record, world.files()) == (before, ["a"])
    assert (await world.branches.reset("a")).state == "asleep"


@pytest.mark.parametrize("failing", ["a", "a.making"])
@pytest_twisted.ensureDeferred
async def test_failed_rename_during_reset_keeps_branch(world, monkeypatch, failing):
    before = (await world.branches.create(BranchRequest(name="a"))).record
    (world.path / "branches" / "a" / "own").touch()
    rename = Path.rename

    def rename_or_fail(path, target):
        if path.name == failing:
            raise OSError("input/output error")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_or_fail)
    with pytest.raises(RewindError):
        await world.branches.reset("a")
    assert (world.branches.named("a").record, listed(world), world.files()) == (before, [("a", "asleep")], ["a"])
    assert (world.path / "branches" / "a" / "own").exists()


@pytest_twisted.ensureDeferred
async def test_crash_during_reset_leaves_old_or_new_branch(world):
    records = [(await world.branches.create(BranchRequest(name=name))).record for name in ("a", "b")]
    await world.branches.stop()
    folder = world.path / "branches"
    (folder / "a").rename(folder / "a.replaced")  # between the two renames
    (folder / "a.making").mkdir()
    (folder / "b.replaced").mkdir()  # after both
    await world.begin()
    assert ([branch.record for branch in world.branches], world.files()) == (records, ["a", "b"])


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_count_and_size_limits(world):
    for name in ("a", "b", "c"):
        await world.branches.create(BranchRequest(name=name))
    with pytest.raises(RewindError, match="There are 3 branches"):
        await world.branches.create(BranchRequest(name="d"))
    await world.branches.drop("b")
    with pytest.raises(RewindError, match="`a` already exists"):
        await world.branches.create(BranchRequest(name="a"))
    world.branches.used_bytes = world.branches.max_bytes
    with pytest.raises(DiskFull, match="disk space"):
        await world.branches.create(BranchRequest(name="d"))


@pytest_twisted.ensureDeferred
async def test_damaged_record_is_left_alone(world):
    await world.branches.create(BranchRequest(name="a"))
    await world.branches.stop()
    (world.path / "branches" / "a" / RECORD_FILE).write_text("{")
    await world.begin()
    with pytest.raises(RewindError, match="damaged"):
        await world.branches.create(BranchRequest(name="a"))
    assert listed(world) == [] and world.files() == ["a"]
