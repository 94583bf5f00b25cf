"""A leadership transfer waits for queries that have started writing."""

import pytest
from twisted.internet.task import Clock

from rewinddb.server.cluster.cluster import WRITE_DRAIN_POLL_S, WRITE_DRAIN_TIMEOUT_S, LeadershipTransfer


class Leader:
    """Stands in for the node and the replica of a leader."""

    def __init__(self):
        self.is_leader = True
        self.is_holding = False
        self.has_active_writers = True
        self.transfers = []

    def transfer_leadership(self, member):
        self.transfers.append((member, self.is_holding))


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def leadership_transfer(leader, clock):
    return LeadershipTransfer(leader, leader, clock)


def test_transfer_waits_for_active_writers(leader, clock, leadership_transfer):
    leadership_transfer.transfer_to(2)
    clock.advance(WRITE_DRAIN_POLL_S)
    assert (leader.transfers, leader.is_holding) == ([], True)
    leadership_transfer.transfer_to(3)
    leader.has_active_writers = False
    clock.advance(WRITE_DRAIN_POLL_S)
    assert (leader.transfers, leader.is_holding) == ([(3, True)], False)
    assert not clock.getDelayedCalls()


def test_wait_for_writers_times_out(leader, clock, leadership_transfer):
    leadership_transfer.transfer_to(2)
    clock.pump([WRITE_DRAIN_POLL_S] * int(WRITE_DRAIN_TIMEOUT_S / WRITE_DRAIN_POLL_S + 2))
    assert leader.transfers == [(2, True)]


def test_follower_forwards_the_transfer_at_once(leader, clock, leadership_transfer):
    leader.is_leader = False
    leadership_transfer.transfer_to(2)
    assert (leader.transfers, leader.is_holding) == ([(2, True)], False)
