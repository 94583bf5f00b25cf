"""A slow leader yields only to a member that is much faster."""

import pytest

from rewinddb.server.cluster.member_status import MemberStatus
from rewinddb.server.cluster.slow_leader import is_much_faster


@pytest.mark.parametrize(
    "other, is_faster",
    [
        ({"slow_seconds": 2, "stall_ms": 400}, True),
        ({"slow_seconds": 6}, False),
        ({"slow_seconds": 1, "stall_ms": 9000}, False),
    ],
)
def test_successor_must_be_much_faster(other, is_faster):
    assert is_much_faster(MemberStatus(**other), MemberStatus(slow_seconds=15)) == is_faster
