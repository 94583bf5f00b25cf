"""The leader's progress tracking: the in-flight window and flow control."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.consensus.quorum import Vote
from rewinddb.consensus.tracker import Flow, Inflights, Membership, Progress, Tracker


@given(st.integers(1, 5), st.integers(0, 60), st.lists(st.integers(-3, 30), max_size=40))
def test_window_counts_unacknowledged_messages(most: int, max_bytes: int, steps: list[int]) -> None:
    """A positive number sends a message of that size. Any other frees messages up to some sent index."""
    window, sent, index = Inflights(most, max_bytes), list[tuple[int, int]](), 0
    for step in steps:
        if step > 0 and not window.is_full:
            index += 1
            window.add(index, step)
            sent.append((index, step))
        elif step <= 0:
            window.free_to(index + step)
            sent = [each for each in sent if each[0] > index + step]
        assert len(window) == len(sent)
        assert window.bytes == sum(size for _, size in sent)
        assert window.is_full == (len(sent) >= most or (max_bytes > 0 and window.bytes >= max_bytes))


def test_a_full_window_takes_no_more() -> None:
    window = Inflights(1)
    window.add(1, 10)
    with pytest.raises(OverflowError):
        window.add(2, 10)


def progress(match: int = 3, following: int = 5, flow: Flow = Flow.PROBE) -> Progress:
    found = Progress(following, Inflights(2), match)
    found.flow = flow
    return found


def test_copy_preserves_all_fields() -> None:
    """A membership change copies each member's progress."""
    known = progress()
    for number, name in enumerate(sorted(set(Progress.__slots__) - {"inflights"}), 1):
        setattr(known, name, number)
    copy = known.copy()
    assert {name: getattr(copy, name) for name in Progress.__slots__} == {
        name: getattr(known, name) for name in Progress.__slots__
    }


def test_one_probe_at_a_time() -> None:
    probing = progress()
    assert not probing.is_paused
    probing.sent_entries(2, 10)
    assert probing.is_paused
    assert probing.next == 5


def test_replication_is_pipelined_until_window_is_full() -> None:
    streaming = progress(flow=Flow.REPLICATE)
    streaming.sent_entries(2, 10)
    assert (streaming.next, streaming.is_paused) == (7, False)
    streaming.sent_entries(1, 10)
    assert (streaming.next, streaming.is_paused) == (8, True)


def test_snapshot_pauses_replication() -> None:
    waiting = progress()
    waiting.become_snapshot(9)
    assert waiting.is_paused
    waiting.become_probe()
    assert (waiting.next, waiting.is_paused) == (10, False)


@pytest.mark.parametrize(("index", "news", "match", "following"), [(2, False, 3, 5), (4, True, 4, 5), (7, True, 7, 8)])
def test_match_index_is_monotonic(index: int, news: bool, match: int, following: int) -> None:
    acked = progress()
    assert acked.try_update(index) is news
    assert (acked.match, acked.next) == (match, following)


@pytest.mark.parametrize(
    ("flow", "rejected", "hint", "news", "following"),
    [
        (Flow.PROBE, 4, 3, True, 4),
        (Flow.PROBE, 4, 0, True, 4),
        (Flow.PROBE, 9, 3, False, 5),
        (Flow.REPLICATE, 4, 4, True, 4),
        (Flow.REPLICATE, 3, 3, False, 5),
    ],
)
def test_rejection_keeps_next_above_match(flow: Flow, rejected: int, hint: int, news: bool, following: int) -> None:
    refused = progress(flow=flow)
    assert refused.try_decrease(rejected, hint) is news
    assert refused.next == following


def test_commit_index_is_sent_once() -> None:
    results = progress(match=4, following=8, flow=Flow.REPLICATE)
    assert results.can_bump_commit(5)
    results.sent_commit = 7
    assert not results.can_bump_commit(9)


def group(voters: set[int], outgoing: set[int] = frozenset()) -> Tracker:  # type: ignore[assignment]
    found = Tracker(2, membership=Membership(frozenset(voters), frozenset(outgoing)))
    found.progress = {member: Progress(1, found.new_inflights(), match=member) for member in sorted(voters | outgoing)}
    return found


def test_both_halves_of_a_joint_configuration_commit_and_lease() -> None:
    for halves in (({1, 2, 3}, {3, 4, 5}), ({3, 4, 5}, {1, 2, 3})):
        tracker = group(*halves)
        assert tracker.committed() == 2
        for member, each in tracker.progress.items():
            each.acked_stamp = 10 * member
        assert tracker.quorum_stamp() == 20


def test_both_halves_vote() -> None:
    tracker = group({1, 2}, {3, 4})
    assert [tracker.record_vote(member, granted=True) for member in (1, 2, 3, 4)] == [Vote.PENDING] * 3 + [Vote.WON]


def test_a_second_vote_of_a_member_does_not_count() -> None:
    tracker = group({1, 2, 3})
    tracker.record_vote(1, granted=False)
    assert tracker.record_vote(1, granted=True) is Vote.PENDING
    assert tracker.record_vote(2, granted=False) is Vote.LOST


def test_active_quorum_needs_both_halves() -> None:
    for halves in (({1, 2, 3}, {3, 4, 5}), ({3, 4, 5}, {1, 2, 3})):
        tracker = group(*halves)
        for member in (1, 2, 4):
            tracker.progress[member].recent_active = True
        assert not tracker.is_quorum_active()
        tracker.progress[5].recent_active = True
        assert tracker.is_quorum_active()


@pytest.mark.parametrize(
    ("flow", "step", "after"),
    [
        (Flow.REPLICATE, Progress.become_probe, (Flow.PROBE, 4, False, 3)),
        (Flow.SNAPSHOT, Progress.become_probe, (Flow.PROBE, 7, False, 6)),
        (Flow.PROBE, Progress.become_replicate, (Flow.REPLICATE, 4, False, 8)),
        (Flow.REPLICATE, lambda each: each.become_snapshot(20), (Flow.SNAPSHOT, 21, True, 20)),
        (Flow.REPLICATE, lambda each: each.try_update(9), (Flow.REPLICATE, 10, False, 8)),
        (Flow.REPLICATE, lambda each: each.try_update(3), (Flow.REPLICATE, 9, True, 8)),
        (Flow.REPLICATE, lambda each: each.try_decrease(3, 1), (Flow.REPLICATE, 9, True, 8)),
        (Flow.REPLICATE, lambda each: each.try_decrease(4, 1), (Flow.REPLICATE, 4, True, 3)),
        (Flow.PROBE, lambda each: each.try_decrease(8, 5), (Flow.PROBE, 6, False, 5)),
        (Flow.PROBE, lambda each: each.try_decrease(8, 8), (Flow.PROBE, 8, False, 7)),
        (Flow.PROBE, lambda each: each.try_decrease(7, 5), (Flow.PROBE, 9, True, 8)),
    ],
)
def test_next_and_sent_commit_after_transitions(
    flow: Flow, step: Callable[[Progress], object], after: tuple[Flow, int, bool, int]
) -> None:
    """The member has entry 3, was sent entries and commit index up to 8, and is paused."""
    member = progress(match=3, following=9, flow=flow)
    member.flow_paused, member.sent_commit, member.pending_snapshot = True, 8, 6
    member.inflights.add(8, 10)
    step(member)
    assert (member.flow, member.next, member.is_paused, member.sent_commit) == after
    assert (len(member.inflights), member.inflights.bytes) == ((1, 10) if member.flow is flow else (0, 0))


@pytest.mark.parametrize(
    ("sent_commit", "index", "is_news"), [(5, 5, False), (5, 6, True), (6, 9, True), (7, 9, False)]
)
def test_can_bump_commit(sent_commit: int, index: int, is_news: bool) -> None:
    member = progress(following=8)
    member.sent_commit = sent_commit
    assert member.can_bump_commit(index) is is_news
