"""When the catch-up of a lagging member is throttled, and when that member yields the CPU."""

import os
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.consensus.messages import Entry, Kind, Message
from rewinddb.server.cluster.links import BUSY_QUERIES_PER_S, COMMIT_STALL_S, RATE_WINDOW_S, LinkedNode


class Leader:
    """A busy leader at log index 100."""

    def __init__(self):
        self.clock = Clock()
        self.received = []
        self.core = SimpleNamespace(log=SimpleNamespace(committed=100), last_index=100, transferee=0)
        node = SimpleNamespace(core=self.core, on_message=self.received.append, report_snapshot=None)
        self.machine = SimpleNamespace(between_steps=None)
        self.queries = 0
        links = SimpleNamespace(reactor=self.clock)
        self.linked = LinkedNode(node, self.machine, links, None, lambda: self.queries, None)
        self.serve(BUSY_QUERIES_PER_S)

    def serve(self, queries_per_s):
        """Advances the clock by one window at that query rate."""
        self.queries += int(RATE_WINDOW_S * queries_per_s)
        self.clock.advance(RATE_WINDOW_S)


def test_catch_up_is_throttled_only_under_client_load():
    leader = Leader()
    assert leader.linked.can_wait_for(2)
    leader.serve(BUSY_QUERIES_PER_S - 1)
    assert not leader.linked.can_wait_for(2)
    leader.serve(1000)
    assert leader.linked.can_wait_for(2)


def test_transferee_is_not_throttled():
    leader = Leader()
    leader.core.transferee = 2
    assert not leader.linked.can_wait_for(2)
    assert leader.linked.can_wait_for(3)


def test_stalled_commit_disables_throttling():
    leader = Leader()
    leader.core.last_index = 101
    assert leader.linked.can_wait_for(2)
    leader.clock.advance(COMMIT_STALL_S * 1.01)
    assert not leader.linked.can_wait_for(2)
    leader.core.last_index, leader.core.log.committed = 102, 101
    assert leader.linked.can_wait_for(2)
    leader.clock.advance(COMMIT_STALL_S * 0.9)
    assert leader.linked.can_wait_for(2)


def entries(index, commit):
    return Message(Kind.APPEND, 1, 2, 5, entries=[Entry(index, 5)], commit=commit)


@pytest.mark.parametrize(
    ("message", "is_courteous"),
    [
        (entries(7, 100), True),
        (entries(100, 100), True),
        (entries(101, 100), False),
        (Message(Kind.APPEND, 1, 2, 5, commit=100), False),
    ],
)
def test_member_yields_the_cpu_while_catching_up(message, is_courteous):
    leader = Leader()
    for before in (None, os.sched_yield):
        leader.machine.between_steps = before
        leader.linked.on_message(message)
        assert leader.machine.between_steps == (os.sched_yield if is_courteous else None)
    leader.linked.on_message(Message(Kind.HEARTBEAT, 1, 2, 5))
    assert leader.machine.between_steps == (os.sched_yield if is_courteous else None)
    assert leader.received[:2] == [message, message]
