"""Which log entries separate two branches."""

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.branches.diff.ancestry import Position, spans_between
from rewinddb.branches.provenance import SERVER, new_provenance


def at(log_index, raft_term=1):
    return Checkpoint(log_index, raft_term, time_ms=0)


def copy(log_index, parent=None, is_masked=False, raft_term=1):
    return new_provenance(at(log_index, raft_term), at(log_index, raft_term), parent, is_masked)


def spans(one, other, *ancestors):
    """Returns (history ID, first index, last index) between two branches that have both reached entry 99."""
    provenances = {provenance.history_id: provenance for provenance in (one, other, *ancestors)}
    found = spans_between(Position(one.history_id, at(99)), Position(other.history_id, at(99)), provenances)
    return found and {(span.history_id, span.start.log_index, span.end.log_index) for span in found}


def test_siblings_differ_by_their_own_writes_and_those_of_the_server_in_between():
    early, late = copy(10), copy(20)
    expected = {(early.history_id, 10, 99), (late.history_id, 20, 99), (SERVER, 10, 20)}
    assert spans(early, late) == spans(late, early) == expected


def test_child_and_parent_differ_only_by_the_writes_since_the_copy():
    parent = copy(10, is_masked=True)
    child = copy(30, parent)
    assert spans(parent, child) == {(child.history_id, 30, 99), (parent.history_id, 30, 99)}
    assert child.masking_id == parent.masking_id != copy(30, parent, is_masked=True).masking_id


def test_copies_of_one_state_need_no_log_of_their_source():
    dropped = copy(10)
    one, other = copy(30, dropped), copy(30, dropped)
    assert spans(one, other) == {(one.history_id, 30, 99), (other.history_id, 30, 99)}
    assert (SERVER, 10, 10) in spans(copy(10), copy(10, raft_term=2))  # the same index of a forked log


def test_masking_or_a_missing_ancestor_disconnects_branches():
    parent = copy(10)
    assert spans(copy(10), copy(10, is_masked=True)) is None
    assert spans(copy(10), copy(30, parent)) is None
    assert (parent.history_id, 10, 30) in spans(copy(10), copy(30, parent), parent)
