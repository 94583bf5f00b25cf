"""A leader that hands over the lead lets queries end that have written a part."""

import pytest
from twisted.internet.task import Clock

from rewinddb.server.cluster.cluster import WRITE_DRAIN_POLL_S, WRITE_DRAIN_TIMEOUT_S, LeadershipTransfer


class Leader:
    """The node and the replica of a leader whose queries write as long as the test says."""

    def __init__(self):
        self.is_leader = True
        self.is_leaving = False
        self.has_active_writers = True
        self.asked = []

    def transfer_leadership(self, member):
        self.asked.append((member, self.is_leaving))


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def leadership_transfer(leader, clock):
    return LeadershipTransfer(leader, leader, clock)


def test_the_lead_moves_once_no_query_is_amid_its_writes(leader, clock, leadership_transfer):
    leadership_transfer.transfer_to(2)
    clock.advance(WRITE_DRAIN_POLL_S)
    assert (leader.asked, leader.is_leaving) == ([], True)
    leadership_transfer.transfer_to(3)
    leader.has_active_writers = False
    clock.advance(WRITE_DRAIN_POLL_S)
    assert (leader.asked, leader.is_leaving) == ([(3, True)], False)
    assert not clock.getDelayedCalls()


def test_nobody_waits_long_for_a_query_that_writes_on_and_on(leader, clock, leadership_transfer):
    leadership_transfer.transfer_to(2)
    clock.pump([WRITE_DRAIN_POLL_S] * int(WRITE_DRAIN_TIMEOUT_S / POLL_INTERVAL_S + 2))
    assert leader.asked == [(2, True)]


def test_who_does_not_lead_passes_the_wish_on_at_once(leader, clock, leadership_transfer):
    leader.is_leader = False
    leadership_transfer.transfer_to(2)
    assert (leader.asked, leader.is_leaving) == ([(2, True)], False)
