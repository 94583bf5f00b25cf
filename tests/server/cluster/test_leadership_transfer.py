"""A leadership transfer waits for queries that have started writing."""

import pytest
from twisted.internet.task import Clock

from rewinddb.server.cluster.leadership_transfer import WRITE_DRAIN_TIMEOUT_S, LeadershipTransfer
from rewinddb.server.data.admission import DRAIN_POLL_S, WriteAdmission


class Leader:
    """Stands in for the node and the replica of a leader."""

    def __init__(self):
        self.is_leader = True
        self.admission = WriteAdmission(self, None, (), list)
        self.has_active_writers = True
        self.transfers = []
        self.last_index = self.match = 10

    def matches(self):
        return {2: self.match}

    def transfer_leadership(self, member):
        self.transfers.append((member, self.admission.is_held))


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
    clock.advance(DRAIN_POLL_S)
    assert (leader.transfers, leader.admission.is_held) == ([], True)
    leadership_transfer.transfer_to(3)
    leader.has_active_writers = False
    clock.advance(DRAIN_POLL_S)
    assert (leader.transfers, leader.admission.is_held) == ([(3, True)], False)
    assert not clock.getDelayedCalls()


def test_wait_for_writers_times_out(leader, clock, leadership_transfer):
    leadership_transfer.transfer_to(2)
    clock.pump([DRAIN_POLL_S] * int(WRITE_DRAIN_TIMEOUT_S / DRAIN_POLL_S + 2))
    assert leader.transfers == [(2, True)]


def test_follower_forwards_the_transfer_at_once(leader, clock, leadership_transfer):
    leader.is_leader = False
    leadership_transfer.transfer_to(2)
    assert (leader.transfers, leader.admission.is_held) == ([(2, True)], False)


def test_longer_wait_is_cut_short_by_an_urgent_transfer(leadership_transfer, leader, clock):
    usual_wait = [DRAIN_POLL_S] * int(WRITE_DRAIN_TIMEOUT_S / DRAIN_POLL_S + 2)
    leadership_transfer.transfer_to(2, drain_s=10 * WRITE_DRAIN_TIMEOUT_S)
    clock.pump(usual_wait * 2)
    assert not leader.transfers
    leadership_transfer.transfer_to(3)
    clock.pump(usual_wait)
    assert leader.transfers


def test_transfer_waits_for_a_successor_behind_a_slow_link(leader, clock, leadership_transfer):
    leader.has_active_writers, leader.match = False, 8
    leadership_transfer.transfer_to(2, drain_s=10)
    clock.advance(4)
    assert (leader.transfers, leader.admission.is_held) == ([], True)
    leader.match = 10
    clock.advance(DRAIN_POLL_S)
    assert leader.transfers == [(2, True)]
