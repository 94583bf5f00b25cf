"""The clients of all members wait as the log says, and the leader knows when none of them writes any more."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.migration.cutover.client_hold import MAX_HOLD_S, STALL_TIMEOUT_S, ClientHold
from rewinddb.migration.replication.ownership import HOLDING, OWNED, UNFENCING, clear_ownership, hold_id, put_ownership
from rewinddb.model.catalog import Catalog
from rewinddb.server.cluster.members import FEATURES


class Front:
    """A port in front of a source. writes: how often it still says that somebody writes."""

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
    """One server of a cluster of two, of which the first leads."""

    def __init__(self, number, world):
        self.member_id = number
        self.leader_id = 1
        self.members = {one: SimpleNamespace(is_removed=False, name=f"s{one}", features=FEATURES) for one in (1, 2)}
        self.members[3] = SimpleNamespace(is_removed=True)
        self.front = Front(writes=3 * number)
        self._world = world
        self.held = ClientHold(lambda: world.catalog, self.front, self, world.clock.callLater, world.clock.seconds)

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

    def say(self, *effects):
        for effect in effects:
            self.catalog.apply(effect)
        for member in self.members:
            member.held.sync()

    def pass_time(self, seconds):
        self.clock.pump([0.005] * round(seconds / 0.005))


@pytest.mark.parametrize("is_lossy", [False, True])
def test_the_leader_waits_for_the_writes_of_all_members(is_lossy):
    world = World(is_lossy)
    document = {"state": HOLDING, "attempt": "a"}
    missing = world.members[0].held.missing
    world.say(put_ownership(document))
    assert missing(hold_id(document)) == [1, 2]
    world.pass_time(0.02)
    assert 2 in missing(hold_id(document))
    world.pass_time(1)
    assert missing(hold_id(document)) == []
    assert missing(hold_id({"state": HOLDING, "attempt": "b"})) == [1, 2]
    assert all(member.front.is_held for member in world.members)
    world.say(put_ownership({"state": OWNED, "attempt": "a"}))
    assert [(member.front.is_held, member.front.is_local) for member in world.members] == [(False, True)] * 2


def test_clients_go_on_at_the_source_if_all_is_taken_back():
    world = World()
    world.say(put_ownership({"state": HOLDING, "attempt": "a"}))
    world.say(put_ownership({"state": UNFENCING, "attempt": "a"}))
    assert all(member.front.is_held for member in world.members)
    world.say(*clear_ownership(world.catalog, "a"))
    assert [(member.front.is_held, member.front.is_local) for member in world.members] == [(False, False)] * 2


def test_no_client_waits_for_ever_where_nobody_decides():
    world = World()
    world.say(put_ownership({"state": HOLDING, "attempt": "a"}))
    world.pass_time(MAX_HOLD_S + 1)
    assert not any(member.front.is_held for member in world.members)
    sent = world.sent
    world.pass_time(1)
    assert world.sent == sent, "who has given up counts for nothing"
    world.say(put_ownership({"state": OWNED, "attempt": "a"}))
    assert all(member.front.is_local for member in world.members)


@pytest.mark.parametrize("is_lossy", [False, True])
def test_release_is_confirmed_once_a_stalled_connection_is_closed(is_lossy):
    world = World(is_lossy)
    unreleased, front = world.members[0].held.unreleased, world.members[1].front
    world.say(put_ownership({"state": HOLDING, "attempt": "a"}))
    world.pass_time(1)
    assert unreleased("a") == ["s1", "s2"]
    front.stuck.append(SimpleNamespace(abort=front.stuck.clear))
    world.say(put_ownership({"state": OWNED, "attempt": "a"}))
    world.pass_time(STALL_TIMEOUT_S / 2)
    assert unreleased("a") == ["s2"]
    world.pass_time(STALL_TIMEOUT_S)
    assert (unreleased("a"), front.stuck) == ([], [])
