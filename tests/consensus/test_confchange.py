"""Properties of membership changes: the result is consistent, and consecutive quorums overlap."""

from contextlib import suppress
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.consensus.confchange import (
    BadConfChange,
    ChangeResult,
    apply_change,
    enter_joint,
    leave_joint,
    restore,
    simple,
)
from rewinddb.consensus.messages import ChangeKind, ConfChange, ConfState, MemberChange, Transition
from rewinddb.consensus.tracker import Membership, Progress, Tracker
from tests.example_counts import examples

CHANGE = st.builds(MemberChange, st.sampled_from(ChangeKind), st.integers(0, 6))
STEP = st.tuples(st.sampled_from(["simple", "enter", "leave"]), st.lists(CHANGE, max_size=4), st.booleans())


def change(tracker: Tracker, step: tuple[str, list[MemberChange], bool]) -> ChangeResult:
    name, changes, auto_leave = step
    if name == "simple":
        return simple(tracker, 10, changes)
    if name == "enter":
        return enter_joint(tracker, 10, changes, auto_leave)
    return leave_joint(tracker, 10)


def quorums(membership: Membership) -> list[frozenset[int]]:
    """All minimal quorums."""

    def majorities(voters: frozenset[int]) -> list[frozenset[int]]:
        return (
            [frozenset(each) for each in combinations(sorted(voters), len(voters) // 2 + 1)]
            if voters
            else [frozenset()]
        )

    return [first | second for first in majorities(membership.voters) for second in majorities(membership.outgoing)]


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(st.lists(STEP, max_size=8))
def test_consecutive_memberships_have_overlapping_quorums(steps: list[tuple[str, list[MemberChange], bool]]) -> None:
    tracker = Tracker(10)
    tracker = tracker.switched(*simple(tracker, 1, [MemberChange(ChangeKind.ADD_VOTER, 1)]))
    for step in steps:
        with suppress(BadConfChange):
            before = tracker.membership
            tracker = tracker.switched(*change(tracker, step))
            after = tracker.membership
            assert all(one & other for one in quorums(before) for other in quorums(after))
            assert after.voters
            assert not after.all_voters & after.learners
            assert set(tracker.progress) == after.all_voters | after.learners
            assert list(tracker.progress) == sorted(tracker.progress)


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(st.lists(STEP, max_size=8))
def test_a_configuration_survives_a_snapshot(steps: list[tuple[str, list[MemberChange], bool]]) -> None:
    tracker = Tracker(10)
    tracker = tracker.switched(*simple(tracker, 1, [MemberChange(ChangeKind.ADD_VOTER, 1)]))
    for step in steps:
        with suppress(BadConfChange):
            tracker = tracker.switched(*change(tracker, step))
    membership, progress = restore(Tracker(10), 10, tracker.membership.conf_state())
    assert membership == tracker.membership
    assert {member: each.is_learner for member, each in progress.items()} == {
        member: each.is_learner for member, each in tracker.progress.items()
    }


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(st.lists(CHANGE, max_size=5))
def test_joint_change_equals_sequential_changes(changes: list[MemberChange]) -> None:
    """After entering and leaving, the voters equal those from applying the changes one by one to a set."""
    tracker = Tracker(10)
    for member in (1, 2, 3):
        tracker = tracker.switched(*simple(tracker, 1, [MemberChange(ChangeKind.ADD_VOTER, member)]))
    voters, learners = {1, 2, 3}, set[int]()
    for each in changes:
        if each.member_id and each.kind is not ChangeKind.UPDATE:
            voters.discard(each.member_id)
            learners.discard(each.member_id)
            if each.kind is ChangeKind.ADD_VOTER:
                voters.add(each.member_id)
            elif each.kind is ChangeKind.ADD_LEARNER:
                learners.add(each.member_id)
    with suppress(BadConfChange):
        joint = tracker.switched(*enter_joint(tracker, 10, changes, auto_leave=True))
        membership, _ = leave_joint(joint, 10)
        assert (set(membership.voters), set(membership.learners)) == (voters, learners)


def test_change_does_not_mutate_the_tracker() -> None:
    tracker = Tracker(10)
    tracker = tracker.switched(*simple(tracker, 1, [MemberChange(ChangeKind.ADD_VOTER, 1)]))
    membership, progress = tracker.membership, dict(tracker.progress)
    enter_joint(
        tracker, 10, [MemberChange(ChangeKind.ADD_LEARNER, 1), MemberChange(ChangeKind.ADD_VOTER, 2)], auto_leave=True
    )
    assert (tracker.membership, tracker.progress) == (membership, progress)
    assert not tracker.progress[1].is_learner


KINDS = {"v": ChangeKind.ADD_VOTER, "l": ChangeKind.ADD_LEARNER, "r": ChangeKind.REMOVE, "u": ChangeKind.UPDATE}
GROUP = ConfState((1, 2), (3,))
JOINT = ConfState((1, 4), (3,), (1, 2, 5), (2,))


def tracker_of(state: ConfState) -> Tracker:
    return Tracker(10).switched(*restore(Tracker(10), 10, state))


def change_of(text: str, transition: Transition = Transition.AUTO) -> ConfChange:
    """ "v4 r2": 4 becomes a voter, 2 is removed."""
    return ConfChange(tuple(MemberChange(KINDS[word[0]], int(word[1])) for word in text.split()), transition)


@pytest.mark.parametrize(
    ("state", "requested", "after"),
    [
        (GROUP, change_of("v4"), "voters=(1 2 4) learners=(3)"),
        (GROUP, change_of("v3"), "voters=(1 2 3)"),
        (GROUP, change_of("l2"), "voters=(1) learners=(2 3)"),
        (GROUP, change_of("l4"), "voters=(1 2) learners=(3 4)"),
        (GROUP, change_of("r2"), "voters=(1) learners=(3)"),
        (GROUP, change_of("r3"), "voters=(1 2)"),
        *((GROUP, change_of(text), "voters=(1 2) learners=(3)") for text in ("v2", "l3", "r9", "u2", "v0")),
        (GROUP, change_of("v0 v3"), "voters=(1 2 3)&&(1 2) autoleave"),
        (GROUP, change_of("v3", Transition.JOINT_IMPLICIT), "voters=(1 2 3)&&(1 2) autoleave"),
        (GROUP, change_of("", Transition.JOINT_EXPLICIT), "voters=(1 2)&&(1 2) learners=(3)"),
        (GROUP, change_of("l2 v3"), "voters=(1 3)&&(1 2) learners_next=(2) autoleave"),
        (GROUP, change_of("l2 v2 r3"), "voters=(1 2)&&(1 2) autoleave"),
        (GROUP, change_of("l2 r2 r3"), "voters=(1)&&(1 2) autoleave"),
        (GROUP, change_of("v4 l4"), "voters=(1 2)&&(1 2) learners=(3 4) autoleave"),
        (JOINT, change_of(""), "voters=(1 4) learners=(2 3)"),
    ],
)
def test_result_of_a_change(state: ConfState, requested: ConfChange, after: str) -> None:
    tracker = tracker_of(state)
    for known in tracker.progress.values():
        known.match, known.next = 7, 8
    membership, progress = apply_change(tracker, 10, requested)
    assert str(membership) == after
    assert {member: (each.is_learner, each.match, each.next) for member, each in progress.items()} == {
        member: (member in membership.learners, *((7, 8) if member in tracker.progress else (0, 10)))
        for member in membership.all_voters | membership.learners
    }


@pytest.mark.parametrize(
    ("state", "requested", "reason"),
    [
        (GROUP, change_of(""), "non-joint"),
        (GROUP, change_of("r1 l2"), "removed all voters"),
        (JOINT, change_of("v6"), "simple config change in joint"),
        (JOINT, change_of("v6 v7"), "already joint"),
        (ConfState(), change_of("v1 v2"), "zero-voter"),
    ],
)
def test_invalid_change_is_rejected(state: ConfState, requested: ConfChange, reason: str) -> None:
    with pytest.raises(BadConfChange, match=reason):
        apply_change(tracker_of(state), 10, requested)


@pytest.mark.parametrize(
    ("fields", "marked", "reason"),
    [
        *(({name: {9}}, 0, "no progress for 9") for name in ("voters", "outgoing", "learners", "learners_next")),
        ({"outgoing": {1}, "learners_next": {2}}, 0, "but not Voters"),
        ({"outgoing": {2}, "learners_next": {2}}, 2, "already marked"),
        ({"learners": {1}}, 1, "among the voters"),
        ({"learners": {2}}, 0, "not marked"),
        ({"auto_leave": True}, 0, "AutoLeave"),
    ],
)
def test_inconsistent_membership_is_rejected(fields: dict[str, object], marked: int, reason: str) -> None:
    tracker = Tracker(10, membership=Membership(**{"voters": frozenset({1}), **fields}))  # type: ignore[arg-type]
    tracker.progress = {each: Progress(1, tracker.new_inflights(), is_learner=each == marked) for each in (1, 2)}
    with pytest.raises(BadConfChange, match=reason):
        simple(tracker, 10, [])
