"""All members hold their clients as the log directs, and report to the leader when their writes have finished."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.migration.cutover.client_hold import MAX_HOLD_S, STALL_TIMEOUT_S, ClientHold
from rewinddb.migration.replication.ownership import HOLDING, OWNED, UNBLOCKING, Ownership, change_ownership, ownership
from rewinddb.model.catalog import Catalog


class FakeSwitch:
    """A fake switch. `has_writes` is true for the first `writes` calls."""

    def __init__(self, writes=0):
        self.writes = writes
        self.stuck = []
        self.is_held = self.is_local = False

    @property
    def has_writes(self):
        self.writes -= 1
        return self.writes >= 0

    def stalled(self):
        return list(self.stuck)

    def hold(self):
        assert not self.is_held
        self.is_held = True

    def release(self, is_local):
        self.is_held, self.is_local = False, is_local


class Member:
    """A member of a two-server cluster, in which member 1 leads."""

    def __init__(self, number, world):
        self.member_id = number
        self.leader_id = 1
        self.members = {one: SimpleNamespace(name=f"s{one}") for one in (1, 2)}
        self.switch = FakeSwitch(writes=3 * number)
        self._world = world
        self.held = ClientHold(lambda: world.catalog, self.switch, self, world.clock.callLater, world.clock.seconds)

    def send(self, member, message):
        self._world.sent += 1
        if not self._world.is_lossy or self._world.sent % 3 == 0:
            self._world.members[member - 1].hear(self.member_id, message)
        return True

    def add_handler(self, kind, handler):
        self.hear = handler


class World:
    def __init__(self, is_lossy=False):
        self.catalog, self.clock = Catalog(), Clock()
        self.sent, self.is_lossy = 0, is_lossy
        self.members = [Member(number, self) for number in (1, 2)]

    def apply(self, state, attempt="a"):
        document = state and Ownership(state=state, attempt=attempt)
        for effect in change_ownership(self.catalog, ownership(self.catalog), document):
            self.catalog.apply(effect)
        for member in self.members:
            member.held.sync()

    def pass_time(self, seconds):
        self.clock.pump([0.005] * round(seconds / 0.005))


@pytest.mark.parametrize("is_lossy", [False, True])
def test_leader_waits_for_writes_of_all_members(is_lossy):
    world = World(is_lossy)
    document = Ownership(state=HOLDING, attempt="a")
    missing = world.members[0].held.missing
    world.apply(HOLDING)
    assert missing(document.hold_id) == [1, 2]
    world.pass_time(0.02)
    assert 2 in missing(document.hold_id)
    world.pass_time(1)
    assert missing(document.hold_id) == []
    assert missing(Ownership(state=HOLDING, attempt="b").hold_id) == [1, 2]
    assert all(member.switch.is_held for member in world.members)
    world.apply(OWNED)
    assert [(member.switch.is_held, member.switch.is_local) for member in world.members] == [(False, True)] * 2


def test_aborted_cutover_releases_clients_to_source():
    world = World()
    world.apply(HOLDING)
    world.apply(UNBLOCKING)
    assert all(member.switch.is_held for member in world.members)
    world.apply(None)
    assert [(member.switch.is_held, member.switch.is_local) for member in world.members] == [(False, False)] * 2


def test_hold_times_out_without_a_decision():
    world = World()
    world.apply(HOLDING)
    world.pass_time(MAX_HOLD_S + 1)
    assert not any(member.switch.is_held for member in world.members)
    sent = world.sent
    world.pass_time(1)
    assert world.sent == sent, "a member that has given up must not report its clients as held"
    world.apply(OWNED)
    assert all(member.switch.is_local for member in world.members)


@pytest.mark.parametrize("is_lossy", [False, True])
def test_release_is_confirmed_once_a_stalled_connection_is_closed(is_lossy):
    world = World(is_lossy)
    unreleased, switch = world.members[0].held.unreleased, world.members[1].switch
    world.apply(HOLDING)
    world.pass_time(1)
    assert unreleased("a") == ["s1", "s2"]
    switch.stuck.append(SimpleNamespace(abort=switch.stuck.clear))
    world.apply(OWNED)
    world.pass_time(STALL_TIMEOUT_S / 2)
    assert unreleased("a") == ["s2"]
    world.pass_time(STALL_TIMEOUT_S)
    assert (unreleased("a"), switch.stuck) == ([], [])
