"""Status reports of other members."""

import pytest
from twisted.internet.task import Clock

from rewinddb.server.cluster.link_delays import BUSY_BYTES, SAMPLES, LinkDelays
from rewinddb.server.cluster.member_status import STATUS_TTL_S, MemberStatus, MemberStatuses, encode_status


def test_status_expires():
    clock = Clock()
    member_statuses = MemberStatuses(1, clock.seconds, lambda: 10_000)
    status = MemberStatus(applied_index=5, address="a:1", connected=[1, 2], clock_ms=9_000)
    assert member_statuses.on_status(2, encode_status(status)) == status
    clock.advance(STATUS_TTL_S)
    assert member_statuses.of(2) == status
    clock.advance(0.1)
    assert member_statuses.of(2) is None
    assert member_statuses.of(3) is None
    assert (member_statuses.ahead_ms(2), member_statuses.ahead_ms(3)) == (-1_000, 0)


@pytest.mark.parametrize("skew_ms, ahead_ms", [(0, 0), (9000, 6000), (-9000, -7000)])
@pytest.mark.parametrize("bytes_per_s, shortest_ms", [(100, 5000), (BUSY_BYTES, 0)])
def test_delay_of_a_link_is_measured_and_is_no_clock_offset(skew_ms, ahead_ms, bytes_per_s, shortest_ms):
    """Reports take three seconds from member 2, and two in the other direction."""
    clock = Clock()
    statuses = MemberStatuses(1, clock.seconds, lambda: round(1000 * clock.seconds()))
    other = LinkDelays(2, lambda: clock.seconds() + 777)
    for second in range(SAMPLES + 10):
        clock.callLater(2, other.on_probe, 1, statuses.delays.probe({2: 0}))
        report = MemberStatus(clock_ms=1000 * second + skew_ms, probe=other.probe({1: second * bytes_per_s}))
        clock.callLater(3, statuses.on_status, 2, encode_status(report))
        clock.advance(1)
    assert (statuses.delays.round_trips()[2].shortest_ms, statuses.ahead_ms(2)) == (shortest_ms, ahead_ms)
