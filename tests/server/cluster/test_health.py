"""The lag that is reported for a member."""

from rewinddb.consensus.tracker import Inflights, Progress
from rewinddb.server.cluster.health import member_metrics
from rewinddb.server.cluster.member_status import MemberStatus


def test_lag_is_reported_once_known():
    silent = Progress(11, Inflights(8))
    assert member_metrics(None, silent, 10, None)["lag_entries"] is None
    assert member_metrics(MemberStatus(applied_index=7), silent, 10, None)["lag_entries"] == 3
    assert member_metrics(None, Progress(5, Inflights(8), match=4), 10, None)["lag_entries"] == 6
