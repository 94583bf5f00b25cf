"""Followers and candidates: replies, forwarding and elections."""

from copy import replace
from typing import Any

import pytest

from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Kind,
    MemberChange,
    Message,
    Snapshot,
    encode_conf_change,
)
from rewinddb.consensus.state import Role
from rewinddb.model.errors import NotLeader
from tests.consensus.single_member import SingleMember

TERM = 7
OF_A_LEADER: dict[Kind, tuple[dict[str, Any], Kind, dict[str, Any]]] = {  # message fields, reply kind, reply fields
    Kind.APPEND: ({"index": 3, "log_term": 3, "entries": [Entry(4, TERM)]}, Kind.APPEND_REPLY, {"index": 4}),
    Kind.HEARTBEAT: ({"context": b"reads"}, Kind.HEARTBEAT_REPLY, {"context": b"reads"}),
    Kind.SNAPSHOT: ({"snapshot": Snapshot(9, TERM, ConfState((1, 2, 3)))}, Kind.APPEND_REPLY, {"index": 9}),
}


def ticks_with_messages(member: SingleMember, count: int) -> list[int]:
    return [tick for tick in range(1, count + 1) if member.tick()]


@pytest.mark.parametrize("kind", OF_A_LEADER, ids=lambda kind: kind.name)
@pytest.mark.parametrize("is_candidate", [False, True])
def test_leader_message_echoes_stamp_and_resets_election_timer(kind: Kind, is_candidate: bool) -> None:
    member = SingleMember(terms=(1, 2, 3), hard_state=HardState(TERM - is_candidate), rng=lambda sides: 2)
    if is_candidate:
        member.core.campaign()
    member.tick(9)
    fields, reply, reply_fields = OF_A_LEADER[kind]
    assert member.deliver(kind, 2, TERM, stamp=55, **fields) == [Message(reply, 2, 1, TERM, stamp=55, **reply_fields)]
    assert ticks_with_messages(member, 12) == [12]


@pytest.mark.parametrize(
    ("index", "log_term", "answer"),
    [
        (1, 1, (False, 2, 0, 0)),  # before the commit index
        (2, 1, (False, 3, 0, 0)),
        (5, 4, (False, 6, 0, 0)),
        (5, 3, (True, 5, 3, 2)),
        (9, 6, (True, 9, 5, 4)),
        (9, 1, (True, 9, 2, 1)),
    ],
)
def test_append_is_accepted_or_rejected_with_hint(
    index: int, log_term: int, answer: tuple[bool, int, int, int]
) -> None:
    member = SingleMember(terms=(1, 1, 2, 4, 4), hard_state=HardState(TERM, 0, 2))
    (reply,) = member.deliver(Kind.APPEND, 2, TERM, index=index, log_term=log_term, entries=[Entry(index + 1, TERM)])
    assert (reply.reject, reply.index, reply.hint, reply.log_term) == answer


@pytest.mark.parametrize("snapshot", [None, *(Snapshot(index, 1, ConfState((1, 2))) for index in (2, 4, 5))])
def test_redundant_snapshot_is_answered_with_commit_index(snapshot: Snapshot | None) -> None:
    """Entries after the commit index may differ from the leader's."""
    member = SingleMember(terms=[1] * 7, hard_state=HardState(1, 0, 5))
    member.settle()
    member.storage.compact(4)
    (reply,) = member.deliver(Kind.SNAPSHOT, 2, TERM, snapshot=snapshot)
    assert (reply.index, member.log_terms(), member.core.others) == (5, [1, 1, 1], (2, 3))


def test_learner_votes_once_leader_is_silent() -> None:
    """It may have been promoted without knowing it."""
    member = SingleMember(voters=(2, 3), learners=(1,), check_quorum=True)
    member.deliver(Kind.HEARTBEAT, 2, 1)
    member.tick(10)
    assert all(member.tick() == [] and member.deliver(Kind.PRE_VOTE, 3, TERM) for _ in range(20))


def test_inflight_limit_survives_snapshot() -> None:
    member = SingleMember(max_inflight_messages=2)
    member.deliver(Kind.SNAPSHOT, 2, 1, snapshot=Snapshot(9, 1, ConfState((1, 2))))
    member.lead(2)
    member.acknowledge()
    for _ in range(5):
        member.core.propose(b"xyz")
    assert len(member.take()) == 2


def test_no_campaign_while_installing_snapshot() -> None:
    member = SingleMember()
    member.core.step(Message(Kind.SNAPSHOT, 1, 2, 1, snapshot=Snapshot(9, 1, ConfState((1, 2, 3)))))
    member.core.campaign()
    assert member.core.role is Role.FOLLOWER


@pytest.mark.parametrize("kind", [Kind.PROPOSE, Kind.READ_INDEX])
def test_requests_are_forwarded_with_original_sender(kind: Kind) -> None:
    """They carry no term, so they are valid for whichever member is the leader on arrival."""
    member, entries = SingleMember(forward_proposals=True), [Entry(0, 0, data=b"x")]
    assert member.deliver(kind, 3, 0, entries=entries) == []
    member.deliver(Kind.HEARTBEAT, 2, TERM)
    assert member.deliver(kind, 3, 0, entries=entries) == [Message(kind, 2, 3, entries=entries)]


def test_a_refused_proposal_names_the_leader() -> None:
    member = SingleMember()
    with pytest.raises(NotLeader):
        member.core.propose(b"x")
    member.deliver(Kind.HEARTBEAT, 2, TERM)
    with pytest.raises(NotLeader, match="member 2"):
        member.core.propose_conf_change(ConfChange())
    assert member.take() == []


@pytest.mark.parametrize("count", [0, 2])
def test_malformed_read_index_reply_is_ignored(count: int) -> None:
    member = SingleMember(hard_state=HardState(TERM))
    member.core.step(Message(Kind.READ_INDEX_REPLY, 1, 2, TERM, index=3, entries=[Entry(0, 0, data=b"read")] * count))
    assert not member.core.has_ready()


def test_only_leader_leaves_joint_configuration() -> None:
    member = SingleMember()
    joint = encode_conf_change(ConfChange(tuple(MemberChange(ChangeKind.ADD_LEARNER, new) for new in (4, 5))))
    member.deliver(Kind.APPEND, 2, TERM, entries=[Entry(1, TERM, EntryKind.CONF_CHANGE_V2, joint)], commit=1)
    assert (member.core.tracker.membership.is_joint, member.core.last_index) == (True, 1)


# -- elections


@pytest.mark.parametrize("pre_vote", [False, True])
def test_campaign_requests_votes_from_both_halves(pre_vote: bool) -> None:
    member = SingleMember(
        terms=(1, 4, 4), learners=(5,), hard_state=HardState(TERM), pre_vote=pre_vote, rng=lambda sides: 3
    )
    member.core.apply_conf_change(
        ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4), MemberChange(ChangeKind.REMOVE, 2)))
    )
    kind = Kind.PRE_VOTE if pre_vote else Kind.VOTE
    assert member.tick(12) == []
    assert member.tick() == [Message(kind, to, 1, TERM + 1, log_term=4, index=3) for to in (2, 3, 4)]
    assert ticks_with_messages(member, 30) == [13, 26]


@pytest.mark.parametrize("pre_vote", [False, True])
def test_votes_do_not_carry_over_to_next_campaign(pre_vote: bool) -> None:
    member = SingleMember(voters=(1, 2, 3, 4, 5), pre_vote=pre_vote)
    for voter in (2, 3):
        member.core.campaign()
        requested = member.take()[0]
        member.deliver(Kind.PRE_VOTE_REPLY if pre_vote else Kind.VOTE_REPLY, voter, requested.raft_term)
    assert member.core.role is (Role.PRE_CANDIDATE if pre_vote else Role.CANDIDATE)


@pytest.mark.parametrize("pre_vote", [False, True])
def test_rejected_candidate_becomes_follower_in_same_term(pre_vote: bool) -> None:
    member = SingleMember(hard_state=HardState(TERM if pre_vote else TERM - 1), pre_vote=pre_vote)
    member.core.campaign()
    roles = []
    for voter in (2, 3):
        member.deliver(Kind.PRE_VOTE_REPLY if pre_vote else Kind.VOTE_REPLY, voter, TERM, reject=True)
        roles.append(member.core.role is Role.FOLLOWER)
    assert (roles, member.core.raft_term, member.core.leader_id) == ([False, True], TERM, 0)


@pytest.mark.parametrize("pre_vote", [False, True])
def test_candidate_has_no_leader(pre_vote: bool) -> None:
    member = SingleMember(pre_vote=pre_vote)
    member.deliver(Kind.HEARTBEAT, 2, TERM)
    member.core.campaign()
    with pytest.raises(NotLeader):
        member.core.read_index(b"read")


def test_rejected_pre_candidate_learns_newer_term() -> None:
    member = SingleMember(pre_vote=True)
    member.core.campaign()
    member.deliver(Kind.PRE_VOTE_REPLY, 2, TERM, reject=True)
    assert (member.core.role, member.core.raft_term, member.core.leader_id) == (Role.FOLLOWER, TERM, 0)


def test_no_vote_in_term_with_known_leader() -> None:
    member = SingleMember()
    member.deliver(Kind.HEARTBEAT, 2, TERM)
    assert [member.deliver(kind, 3, TERM)[0].reject for kind in (Kind.VOTE, Kind.PRE_VOTE)] == [True, True]


@pytest.mark.parametrize(("kind", "left"), [(Kind.VOTE, 10), (Kind.PRE_VOTE, 4)])
def test_vote_resets_election_timer_but_pre_vote_does_not(kind: Kind, left: int) -> None:
    member = SingleMember(hard_state=HardState(TERM), rng=lambda sides: 0)
    member.tick(6)
    assert not member.deliver(kind, 3, TERM)[0].reject
    assert ticks_with_messages(member, 10) == [left]


@pytest.mark.parametrize("kind", [Kind.VOTE, Kind.PRE_VOTE])
@pytest.mark.parametrize(
    ("check_quorum", "holds", "has_run", "has_leader", "deaf_ticks"),
    [
        (True, True, True, False, 10),
        (True, True, False, False, 0),
        (True, False, True, False, 0),
        (True, False, True, True, 10),
        (False, True, True, True, 0),
    ],
)
def test_duration_of_vote_hold(
    kind: Kind, check_quorum: bool, holds: bool, has_run: bool, has_leader: bool, deaf_ticks: int
) -> None:
    state = HardState(1) if has_run else None
    member = SingleMember(
        hard_state=state, check_quorum=check_quorum, hold_votes_at_start=holds, rng=lambda sides: sides - 1
    )
    if has_leader:
        member.deliver(Kind.HEARTBEAT, 2, 1)
    ticks = 0
    while ticks < 15 and not member.deliver(kind, 3, TERM):
        member.tick()
        ticks += 1
    assert ticks == deaf_ticks


@pytest.mark.parametrize("kind", [Kind.APPEND, Kind.HEARTBEAT, Kind.VOTE])
@pytest.mark.parametrize("setting", ["check_quorum", "pre_vote", "forward_proposals"])
def test_stale_leader_is_sent_the_newer_term(kind: Kind, setting: str) -> None:
    member = SingleMember(hard_state=HardState(TERM), **{setting: True})  # type: ignore[arg-type]
    is_notified = kind is not Kind.VOTE and setting != "forward_proposals"
    assert member.deliver(kind, 2, TERM - 1) == [Message(Kind.APPEND_REPLY, 2, 1, TERM)] * is_notified


def test_default_rng_differs_between_members() -> None:
    """With equal timeouts, every vote would be split."""
    drawn = [ticks_with_messages(SingleMember(member_id=member_id), 150) for member_id in (1, 2, 3)]
    assert len({tuple(ticks) for ticks in drawn}) == 3


@pytest.mark.parametrize(("applied", "role"), [(0, Role.FOLLOWER), (1, Role.CANDIDATE)])
def test_conf_change_blocks_election_only_until_applied(applied: int, role: Role) -> None:
    member = SingleMember(hard_state=HardState(1))
    member.storage.append([Entry(1, 1, EntryKind.CONF_CHANGE_V2), Entry(2, 1)])
    member.storage.set_hard_state(HardState(1, 0, 2))
    member.config = replace(member.config, applied=applied)
    member.restart()
    member.core.campaign()
    assert member.core.role is role
