"""What is told of how members are."""

from rewinddb.consensus.tracker import Inflights, Progress
from rewinddb.server.cluster.health import member_metrics
from rewinddb.server.cluster.member_status import MemberStatus


def test_a_leader_tells_how_far_behind_a_member_is_once_it_knows():
    silent = Progress(11, Inflights(8))
    assert member_metrics(None, silent, 10, None)["lag_entries"] is None
    assert member_metrics(MemberStatus(applied_index=7), silent, 10, None)["lag_entries"] == 3
    assert member_metrics(None, Progress(5, Inflights(8), match=4), 10, None)["lag_entries"] == 6
