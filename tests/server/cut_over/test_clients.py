"""The clients of all members wait as the log says, and the leader knows when none of them writes any more."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.model.catalog import Catalog
from rewinddb.server.cut_over.clients import MOST_S, STALLED_S, HeldClients
from rewinddb.server.following.ownership import HERE, HOLDING, RETURNED, attempt_of, own, released
from rewinddb.server.membership.members import FEATURES


class Front:
    """A port in front of a source. writes: how often it still says that somebody writes."""

    def __init__(self, writes=0):
        self.writes = writes
        self.stuck = []
        self.is_held = self.answers_here = False

    @property
    def has_writes(self):
        self.writes -= 1
        return self.writes >= 0

    def stalled(self):
        return list(self.stuck)

    def hold(self):
        assert not self.is_held
        self.is_held = True

    def release(self, answers_here):
        self.is_held, self.answers_here = False, answers_here


class Member:
    """One server of a cluster of two, of which the first leads."""

    def __init__(self, number, world):
        self.member_id = number
        self.leader_id = 1
        self.members = {one: SimpleNamespace(is_removed=False, name=f"s{one}", features=FEATURES) for one in (1, 2)}
        self.members[3] = SimpleNamespace(is_removed=True)
        self.front = Front(writes=3 * number)
        self._world = world
        self.held = HeldClients(lambda: world.catalog, self.front, self, world.clock.callLater, world.clock.seconds)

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
            member.held.look()

    def pass_time(self, seconds):
        self.clock.pump([0.005] * round(seconds / 0.005))


@pytest.mark.parametrize("is_lossy", [False, True])
def test_the_leader_waits_for_the_writes_of_all_members(is_lossy):
    world = World(is_lossy)
    document = {"state": HOLDING, "attempt": "a"}
    missing = world.members[0].held.missing
    world.say(own(document))
    assert missing(attempt_of(document)) == [1, 2]
    world.pass_time(0.02)
    assert 2 in missing(attempt_of(document))
    world.pass_time(1)
    assert missing(attempt_of(document)) == []
    assert missing(attempt_of({"state": HOLDING, "attempt": "b"})) == [1, 2]
    assert all(member.front.is_held for member in world.members)
    world.say(own({"state": HERE, "attempt": "a"}))
    assert [(member.front.is_held, member.front.answers_here) for member in world.members] == [(False, True)] * 2


def test_clients_go_on_at_the_source_if_all_is_taken_back():
    world = World()
    world.say(own({"state": HOLDING, "attempt": "a"}))
    world.say(own({"state": RETURNED, "attempt": "a"}))
    assert all(member.front.is_held for member in world.members)
    world.say(*released(world.catalog, "a"))
    assert [(member.front.is_held, member.front.answers_here) for member in world.members] == [(False, False)] * 2


def test_no_client_waits_for_ever_where_nobody_decides():
    world = World()
    world.say(own({"state": HOLDING, "attempt": "a"}))
    world.pass_time(MOST_S + 1)
    assert not any(member.front.is_held for member in world.members)
    sent = world.sent
    world.pass_time(1)
    assert world.sent == sent, "who has given up counts for nothing"
    world.say(own({"state": HERE, "attempt": "a"}))
    assert all(member.front.answers_here for member in world.members)


@pytest.mark.parametrize("is_lossy", [False, True])
def test_release_is_confirmed_once_a_stalled_connection_is_closed(is_lossy):
    world = World(is_lossy)
    unreleased, front = world.members[0].held.unreleased, world.members[1].front
    world.say(own({"state": HOLDING, "attempt": "a"}))
    world.pass_time(1)
    assert unreleased("a") == ["s1", "s2"]
    front.stuck.append(SimpleNamespace(abort=front.stuck.clear))
    world.say(own({"state": HERE, "attempt": "a"}))
    world.pass_time(STALLED_S / 2)
    assert unreleased("a") == ["s2"]
    world.pass_time(STALLED_S)
    assert (unreleased("a"), front.stuck) == ([], [])
