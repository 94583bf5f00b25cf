"""The probe measures the delay of the event loop and of commits, and only while it is read."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.server.cluster.latency_probe import IDLE_S, INTERVAL_S, LatencyProbe


def leader(waiting):
    return SimpleNamespace(
        is_leader=True,
        last_index=9,
        applied_index=9,
        core=SimpleNamespace(raft_term=3),
        when_applied=lambda *entry: waiting.append(entry),
    )


def test_sample_includes_the_loop_and_the_pending_writes():
    clock, waiting = Clock(), []
    node = leader(waiting)
    probe = LatencyProbe(node, clock)
    assert probe.totals() == (0, 0)
    clock.advance(INTERVAL_S + 0.002)
    assert probe.totals() == (1, pytest.approx(0.002))
    node.last_index = 11
    clock.advance(INTERVAL_S + 0.001)
    clock.advance(0.1)
    [(log_index, raft_term, done)] = waiting
    assert (log_index, raft_term, probe.totals().samples) == (11, 3, 1)
    done(None)
    assert probe.totals() == (2, pytest.approx(0.103))


def test_sampling_stops_and_starts_again():
    clock = Clock()
    probe = LatencyProbe(leader([]), clock)
    for samples in (0, 1):
        assert probe.totals().samples == samples and len(clock.getDelayedCalls()) == 1
        clock.advance(IDLE_S)
        assert clock.getDelayedCalls() == []
