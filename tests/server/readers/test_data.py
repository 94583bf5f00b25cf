"""A reader answers only after applying every acknowledged write."""

import pytest

from rewinddb.model.errors import NotLeader
from rewinddb.server.readers.data import MAX_UNREADABLE_S, ReaderData, ServerOnlyComponent
from rewinddb.server.readers.shared_page import APPLIED, LEASE, MAX_SLOT_VALUE, SOFT, TERMS_VERSION
from rewinddb.wal.log_tail import EntriesGone
from tests.server.data.replica_fakes import NoRows


class Follower:
    """Applies `step` entries per call."""

    def __init__(self, step=100):
        self.applied_index = 0
        self.step = step
        self.is_gone = self.is_unreadable = False
        self.terms_version = 0

    def follow(self, up_to, max_bytes=0):
        if self.is_gone:
            raise EntriesGone("gone")
        if self.is_unreadable:
            raise OSError(5, "Input/output error")
        self.applied_index = max(self.applied_index, min(up_to, self.applied_index + self.step))
        return self.applied_index >= up_to


class Fibers:
    """A clock that advances while a fiber sleeps, and then calls `meanwhile`."""

    def __init__(self):
        self.current = object()
        self.now_s = 0.0
        self.meanwhile = lambda: None

    def seconds(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds
        self.meanwhile()


class World:
    def __init__(self, step=100):
        self.slots = memoryview(bytearray(64)).cast("q")
        self.slots[LEASE] = MAX_SLOT_VALUE
        self.follower, self.fibers, self.lost = Follower(step), Fibers(), []
        rows = NoRows()
        rows.index_ready = lambda index_id: index_id == 1
        self.data = ReaderData(rows, self.slots, self.follower, self.fibers, lambda: self.lost.append(True))


def test_get_applies_the_published_index_first():
    world = World()
    world.slots[APPLIED] = 5
    assert world.data.can_read()
    assert world.data.applied_index == 5


def test_read_error_is_retried_until_it_counts_as_a_gap():
    world = World()
    for world.slots[APPLIED] in (5, 6):
        world.follower.is_unreadable = True
        with pytest.raises(NotLeader):
            world.data.prepare_read("single")
        world.follower.is_unreadable = False
        assert world.data.can_read() and not world.lost
        world.fibers.sleep(MAX_UNREADABLE_S + 1)
    world.slots[APPLIED], world.follower.is_unreadable = 7, True
    for _ in range(3):
        assert not world.data.can_read()
        world.fibers.sleep(MAX_UNREADABLE_S + 1)
    assert world.lost == [True]


def test_nothing_is_applied_while_a_terms_update_is_pending():
    world = World()
    world.slots[APPLIED], world.slots[TERMS_VERSION] = 5, 1
    assert not world.data.can_read() and world.follower.applied_index == 0
    world.follower.terms_version = 1
    assert world.data.can_read() and world.follower.applied_index == 5
    assert not world.data.follow(6)


def test_long_catch_up_waits_in_a_fiber():
    world = World(step=2)
    world.slots[APPLIED] = 5
    assert not world.data.can_read()
    world.data.prepare_read("single")
    assert world.data.applied_index == 5


def test_only_outdated_reads_without_a_lease():
    world = World()
    world.slots[LEASE] = 0
    assert not world.data.can_read()
    with pytest.raises(NotLeader):
        world.data.prepare_read("single")
    world.data.prepare_read("outdated")


def test_outdated_read_sees_the_applied_index():
    world = World(step=2)
    world.slots[LEASE], world.slots[APPLIED], world.slots[SOFT] = 0, 5, 7
    world.data.prepare_read("outdated")
    assert world.data.applied_index == 5
    world.slots[APPLIED], world.data.is_behind = 6, True
    with pytest.raises(NotLeader):
        world.data.prepare_read("outdated")


def test_catch_up_reaches_the_applied_index():
    """This holds even with soft writes in flight, and on a follower."""
    world = World(step=2)
    world.slots[LEASE], world.slots[APPLIED], world.slots[SOFT] = 0, 5, 7
    world.data.catch_up()
    assert world.data.applied_index == 5
    world.slots[APPLIED], world.follower.is_gone = 9, True
    world.data.catch_up()
    assert world.data.applied_index == 5 and world.lost == [True]


@pytest.mark.parametrize("read_mode", ["single", "outdated"])
def test_read_waits_for_acknowledged_soft_writes(read_mode):
    world = World()
    world.slots[APPLIED], world.slots[SOFT] = 5, 7
    assert not world.data.can_read()

    def meanwhile():
        if world.fibers.now_s > 0.01:
            world.slots[APPLIED] = 7

    world.fibers.meanwhile = meanwhile
    world.data.prepare_read(read_mode)
    assert world.data.applied_index == 7


def test_read_is_forwarded_after_the_catch_up_limit():
    world = World()
    world.slots[SOFT] = 7
    with pytest.raises(NotLeader, match="behind"):
        world.data.prepare_read("single")
    assert 0 < world.fibers.now_s < 1


def test_log_gap_is_reported_once_and_reads_are_forwarded():
    world = World()
    world.slots[APPLIED] = 5
    world.follower.is_gone = True
    assert not world.data.can_read()
    with pytest.raises(NotLeader):
        world.data.prepare_read("single")
    assert world.lost == [True]


def test_unsupported_operations_are_forwarded():
    world = World()
    assert world.data.index_ready(1)
    data = world.data
    for ask in (
        lambda: data.index_ready(2),
        lambda: data.prepare_read("majority"),
        lambda: data.writer.writing(1, None),
        lambda: data.writer.get_pending(1, b"k"),
        lambda: data.retained.read_log(1, 2, 3),
        lambda: ServerOnlyComponent().anything,
    ):
        with pytest.raises(NotLeader):
            ask()
    assert not world.data.writer.can_write()
    assert ServerOnlyComponent(server_info="here").server_info == "here"
