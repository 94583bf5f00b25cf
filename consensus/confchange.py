"""Computes Raft membership changes, either one voter at a time or through a joint configuration.

The functions are pure: they take a tracker and return a new membership and progress map.

Invariant: the majorities of consecutive memberships overlap, so two leaders cannot be elected in one term.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from rewinddb.consensus.messages import ChangeKind, ConfChange, ConfState, MemberChange
from rewinddb.consensus.tracker import Membership, Progress, Tracker
from rewinddb.model.errors import RewindError


class BadConfChange(RewindError):
    """The change is invalid for the current configuration."""


ChangeResult = tuple[Membership, dict[int, Progress]]


@dataclass(slots=True)
class _Draft:
    """A mutable copy of a membership and its progress map."""

    tracker: Tracker
    last_index: int
    voters: set[int]
    outgoing: set[int]
    learners: set[int]
    learners_next: set[int]
    progress: dict[int, Progress]

    @classmethod
    def of(cls, tracker: Tracker, last_index: int) -> _Draft:
        """Copies the tracker's state. Raises `BadConfChange` if it is inconsistent."""
        membership = tracker.membership
        _check(membership, tracker.progress)
        return cls(
            tracker,
            last_index,
            set(membership.voters),
            set(membership.outgoing),
            set(membership.learners),
            set(membership.learners_next),
            {member: progress.copy() for member, progress in tracker.progress.items()},
        )

    def apply(self, changes: Iterable[MemberChange]) -> None:
        for change in changes:
            if not change.member_id:
                continue
            if change.kind is ChangeKind.ADD_VOTER:
                self._add_voter(change.member_id)
            elif change.kind is ChangeKind.ADD_LEARNER:
                self._add_learner(change.member_id)
            elif change.kind is ChangeKind.REMOVE:
                self._remove(change.member_id)
        if not self.voters:
            raise BadConfChange("removed all voters")

    def _add_voter(self, member: int) -> None:
        self.voters.add(member)
        progress = self.progress.get(member)
        if progress is None:
            self._track(member, is_learner=False)
            return
        progress.is_learner = False
        self.learners.discard(member)
        self.learners_next.discard(member)

    def _add_learner(self, member: int) -> None:
        progress = self.progress.get(member)
        if progress is None:
            self.learners.add(member)
            self._track(member, is_learner=True)
            return
        if progress.is_learner:
            return
        self._remove(member)
        self.progress[member] = progress
        if member in self.outgoing:
            self.learners_next.add(member)
        else:
            progress.is_learner = True
            self.learners.add(member)

    def _remove(self, member: int) -> None:
        if member not in self.progress:
            return
        self.voters.discard(member)
        self.learners.discard(member)
        self.learners_next.discard(member)
        if member not in self.outgoing:
            del self.progress[member]

    def _track(self, member: int, is_learner: bool) -> None:
        progress = Progress(max(self.last_index, 1), self.tracker.new_inflights(), is_learner=is_learner)
        progress.recent_active = True  # otherwise the next quorum check could fail before it has had time to reply
        self.progress[member] = progress

    def finish(self, auto_leave: bool = False) -> ChangeResult:
        """Validates and returns the changed membership."""
        voters, outgoing = frozenset(self.voters), frozenset(self.outgoing)
        membership = Membership(voters, outgoing, frozenset(self.learners), frozenset(self.learners_next), auto_leave)
        progress = dict(sorted(self.progress.items()))
        _check(membership, progress)
        return membership, progress


def simple(tracker: Tracker, last_index: int, changes: Iterable[MemberChange]) -> ChangeResult:
    """Changes at most one voter, and any number of learners. Raises `BadConfChange`."""
    draft = _Draft.of(tracker, last_index)
    if tracker.membership.is_joint:
        raise BadConfChange("can't apply simple config change in joint config")
    draft.apply(changes)
    if len(draft.voters ^ tracker.membership.voters) > 1:
        raise BadConfChange("more than one voter changed without entering joint config")
    return draft.finish()


def enter_joint(tracker: Tracker, last_index: int, changes: Iterable[MemberChange], auto_leave: bool) -> ChangeResult:
    """Changes any number of members. Until `leave_joint`, decisions need a majority of both old and new voters."""
    draft = _Draft.of(tracker, last_index)
    if tracker.membership.is_joint:
        raise BadConfChange("config is already joint")
    if not draft.voters:
        raise BadConfChange("can't make a zero-voter config joint")
    draft.outgoing = set(draft.voters)
    draft.apply(changes)
    return draft.finish(auto_leave)


def leave_joint(tracker: Tracker, last_index: int) -> ChangeResult:
    """Drops the outgoing voters of a joint configuration. Raises `BadConfChange`."""
    draft = _Draft.of(tracker, last_index)
    if not tracker.membership.is_joint:
        raise BadConfChange("can't leave a non-joint config")
    for member in draft.learners_next:
        draft.learners.add(member)
        draft.progress[member].is_learner = True
    draft.learners_next = set()
    for member in draft.outgoing - draft.voters - draft.learners:
        del draft.progress[member]
    draft.outgoing = set()
    return draft.finish()


def apply_change(tracker: Tracker, last_index: int, change: ConfChange) -> ChangeResult:
    """Computes the result of a committed configuration change entry. Raises `BadConfChange`."""
    if change.leaves_joint:
        return leave_joint(tracker, last_index)
    if change.enters_joint:
        return enter_joint(tracker, last_index, change.changes, change.auto_leave)
    return simple(tracker, last_index, change.changes)


def state_after(state: ConfState, changes: Iterable[ConfChange]) -> ConfState:
    """Returns `state` after applying `changes`. Raises `BadConfChange`."""
    tracker = Tracker(max_inflight=1)
    tracker = tracker.switched(*restore(tracker, 0, state))
    for change in changes:
        tracker = tracker.switched(*apply_change(tracker, 0, change))
    return tracker.membership.conf_state()


def restore(tracker: Tracker, last_index: int, state: ConfState) -> ChangeResult:
    """Rebuilds the membership in `state` by replaying equivalent changes on an empty tracker."""
    incoming = [MemberChange(ChangeKind.REMOVE, member) for member in state.voters_outgoing]
    incoming += [MemberChange(ChangeKind.ADD_VOTER, member) for member in state.voters]
    incoming += [MemberChange(ChangeKind.ADD_LEARNER, member) for member in state.learners]
    incoming += [MemberChange(ChangeKind.ADD_LEARNER, member) for member in state.learners_next]
    if not state.voters_outgoing:
        return _apply_each(tracker, last_index, incoming)
    outgoing = [MemberChange(ChangeKind.ADD_VOTER, member) for member in state.voters_outgoing]
    before = tracker.switched(*_apply_each(tracker, last_index, outgoing))
    return enter_joint(before, last_index, incoming, state.auto_leave)


def _apply_each(tracker: Tracker, last_index: int, changes: Iterable[MemberChange]) -> ChangeResult:
    for change in changes:
        tracker = tracker.switched(*simple(tracker, last_index, [change]))
    return tracker.membership, tracker.progress


def _check(membership: Membership, progress: dict[int, Progress]) -> None:
    """Raises `BadConfChange` if the membership is inconsistent."""
    for member in sorted(membership.all_voters | membership.learners | membership.learners_next):
        if member not in progress:
            raise BadConfChange(f"no progress for {member}")
    for member in sorted(membership.learners_next):
        if member not in membership.outgoing:
            raise BadConfChange(f"{member} is in LearnersNext, but not Voters[1]")
        if progress[member].is_learner:
            raise BadConfChange(f"{member} is in LearnersNext, but is already marked as learner")
    for member in sorted(membership.learners):
        if member in membership.all_voters:
            raise BadConfChange(f"{member} is in Learners and among the voters")
        if not progress[member].is_learner:
            raise BadConfChange(f"{member} is in Learners, but is not marked as learner")
    if not membership.is_joint and (membership.learners_next or membership.auto_leave):
        raise BadConfChange("LearnersNext and AutoLeave require a joint config")
