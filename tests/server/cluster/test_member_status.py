"""Status reports of other members."""

from twisted.internet.task import Clock

from rewinddb.server.cluster.member_status import STATUS_TTL_S, MemberStatus, MemberStatuses, encode_status


def test_status_expires():
    clock = Clock()
    member_statuses = MemberStatuses(clock.seconds, lambda: 10_000)
    status = MemberStatus(applied_index=5, address="a:1", connected=[1, 2], clock_ms=9_000)
    assert member_statuses.on_status(2, encode_status(status)) == status
    clock.advance(STATUS_TTL_S)
    assert member_statuses.of(2) == status
    clock.advance(0.1)
    assert member_statuses.of(2) is None
    assert member_statuses.of(3) is None
    assert (member_statuses.ahead_ms(2), member_statuses.ahead_ms(3)) == (-1_000, 0)
