"""Failovers are counted apart from transfers."""

from twisted.internet.task import Clock

from rewinddb.server.cluster.elections import WINDOW_S, ElectionCounter


def test_only_recent_failovers_count():
    clock = Clock()
    elections = ElectionCounter(clock.seconds)
    for raft_term, is_transfer in [(4, False), (4, False), (5, True), (7, False), (8, False)]:
        clock.advance(10)
        elections.on_leader(raft_term, is_transfer)
    assert (elections.transfers, elections.failovers, elections.recent()) == (1, 2, 2)
    clock.advance(WINDOW_S - 5)
    assert (elections.failovers, elections.recent()) == (2, 1)
