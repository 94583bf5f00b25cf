"""The effect of each peer message on term, role, vote and leader, in each role.

The term never decreases, and the vote changes only with the term.
"""

from typing import Any

import pytest

from rewinddb.consensus.messages import ConfState, Entry, HardState, Kind, Message, Snapshot
from rewinddb.consensus.state import Role
from tests.consensus.single_member import SingleMember, of

TERM = 7
SAME = None
ROLES = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER)
State = tuple[Role, int, int, int]
"""(role, term, leader, vote); 0: none."""


def following(leader: int, vote: int = 0, raft_term: int = TERM) -> State:
    return Role.FOLLOWER, raft_term, leader, vote


WON = (Role.CANDIDATE, TERM + 1, 0, 1)
GRANTED, REFUSED = False, True

OF_THIS_TERM: dict[Kind, tuple[State | None, ...]] = {  # from member 3, in the order of ROLES
    Kind.APPEND: (following(3), following(3), following(3, vote=1), SAME),
    Kind.HEARTBEAT: (following(3), following(3), following(3, vote=1), SAME),
    Kind.SNAPSHOT: (following(3), following(3), following(3, vote=1), SAME),
    Kind.VOTE: (following(0, vote=3), (Role.PRE_CANDIDATE, TERM, 0, 3), SAME, SAME),
    Kind.PRE_VOTE: (SAME, SAME, SAME, SAME),
    Kind.VOTE_REPLY: (SAME, SAME, (Role.LEADER, TERM, 1, 1), SAME),
    Kind.PRE_VOTE_REPLY: (SAME, WON, SAME, SAME),
    Kind.APPEND_REPLY: (SAME, SAME, SAME, SAME),
    Kind.HEARTBEAT_REPLY: (SAME, SAME, SAME, SAME),
    Kind.TIMEOUT_NOW: (WON, SAME, SAME, SAME),
}
OF_THE_NEXT_TERM: dict[Kind, State | None] = {  # in any role
    Kind.APPEND: following(3, raft_term=TERM + 1),
    Kind.HEARTBEAT: following(3, raft_term=TERM + 1),
    Kind.SNAPSHOT: following(3, raft_term=TERM + 1),
    Kind.VOTE: following(0, vote=3, raft_term=TERM + 1),
    Kind.PRE_VOTE: SAME,
    Kind.VOTE_REPLY: following(0, raft_term=TERM + 1),
    Kind.APPEND_REPLY: following(0, raft_term=TERM + 1),
    Kind.HEARTBEAT_REPLY: following(0, raft_term=TERM + 1),
    Kind.TIMEOUT_NOW: (Role.CANDIDATE, TERM + 2, 0, 1),
}


def member_as(role: Role) -> SingleMember:
    """Member 1 of three in the given role and term, with some entries and no other known leader."""
    member = SingleMember(terms=(1, 2, 3), pre_vote=role is Role.PRE_CANDIDATE, hard_state=HardState(TERM))
    if role is Role.PRE_CANDIDATE:
        member.core.campaign()
    elif role is not Role.FOLLOWER:
        member = SingleMember(terms=(1, 2, 3), hard_state=HardState(TERM - 1))
        member.core.campaign()
        if role is Role.LEADER:
            member.settle()
            member.deliver(Kind.VOTE_REPLY, 2, TERM)
    member.take()
    assert (member.core.role, member.core.raft_term) == (role, TERM)
    return member


def state_of(member: SingleMember) -> State:
    core = member.core
    return core.role, core.raft_term, core.leader_id, core.vote


def deliver(member: SingleMember, kind: Kind, raft_term: int) -> list[Message]:
    """An otherwise valid message of that kind."""
    fields: dict[Kind, dict[str, Any]] = {
        Kind.APPEND: {"index": 3, "log_term": 3, "entries": [Entry(4, raft_term, data=b"new")], "commit": 4},
        Kind.SNAPSHOT: {"snapshot": Snapshot(9, raft_term, ConfState((1, 2, 3)))},
        Kind.VOTE: {"index": 9, "log_term": raft_term},
        Kind.PRE_VOTE: {"index": 9, "log_term": raft_term},
        Kind.APPEND_REPLY: {"index": 3},
    }
    return member.deliver(kind, 3, raft_term, **fields.get(kind, {}))


@pytest.mark.parametrize("kind", OF_THIS_TERM, ids=lambda kind: kind.name)
def test_a_message_of_this_term(kind: Kind) -> None:
    for role, expected in zip(ROLES, OF_THIS_TERM[kind], strict=True):
        member = member_as(role)
        before = state_of(member)
        sent = deliver(member, kind, TERM)
        assert state_of(member) == (expected or before), role.name
        assert {message.raft_term for message in sent} <= {member.core.raft_term}, role.name


@pytest.mark.parametrize("role", ROLES, ids=lambda role: role.name)
def test_a_message_of_the_next_term(role: Role) -> None:
    for kind, expected in OF_THE_NEXT_TERM.items():
        member = member_as(role)
        before = state_of(member)
        deliver(member, kind, TERM + 1)
        assert state_of(member) == (expected or before), kind.name


@pytest.mark.parametrize("role", ROLES, ids=lambda role: role.name)
def test_stale_message_changes_nothing(role: Role) -> None:
    for kind in OF_THIS_TERM:
        member = member_as(role)
        before, log = state_of(member), member.log_terms()
        sent = deliver(member, kind, TERM - 1)
        assert (state_of(member), member.log_terms(), member.core.log.committed) == (before, log, 0), kind.name
        assert all(message.reject or message.kind is Kind.APPEND_REPLY for message in sent), kind.name


@pytest.mark.parametrize("role", ROLES, ids=lambda role: role.name)
def test_stale_pre_vote_is_answered_with_newer_term(role: Role) -> None:
    """Without a reply, the sender might retry forever."""
    (sent,) = deliver(member_as(role), Kind.PRE_VOTE, TERM - 1)
    assert (sent.kind, sent.to, sent.raft_term, sent.reject) == (Kind.PRE_VOTE_REPLY, 3, TERM, REFUSED)


@pytest.mark.parametrize(("kind", "reply"), [(Kind.VOTE, Kind.VOTE_REPLY), (Kind.PRE_VOTE, Kind.PRE_VOTE_REPLY)])
def test_one_vote_per_term_and_none_for_outdated_log(kind: Kind, reply: Kind) -> None:
    answers = []
    for role in ROLES:
        (sent,) = deliver(member_as(role), kind, TERM)
        assert sent.kind is reply
        answers.append(sent.reject)
    assert answers == [GRANTED, GRANTED, REFUSED, REFUSED]
    for index, log_term in ((2, 3), (9, 2)):
        member = member_as(Role.FOLLOWER)
        (sent,) = member.deliver(kind, 3, TERM + 1, index=index, log_term=log_term)
        assert (sent.reject, member.core.vote) == (REFUSED, 0)


@pytest.mark.parametrize("kind", [Kind.HUP, Kind.TIMEOUT_NOW])
def test_leader_and_learner_do_not_campaign(kind: Kind) -> None:
    learner = SingleMember(voters=(2, 3), learners=(1,), hard_state=HardState(TERM))
    for member in (member_as(Role.LEADER), learner):
        before = state_of(member)
        if kind is Kind.HUP:
            member.core.campaign()
        else:
            member.deliver(kind, 3, TERM)
        assert (state_of(member), of(member.take(), Kind.VOTE)) == (before, [])


def ticks_until_campaign(member):
    raft_term, ticks = member.core.raft_term, 0
    while member.core.raft_term == raft_term:
        if of(member.tick(), Kind.PRE_VOTE):
            member.deliver(Kind.PRE_VOTE_REPLY, 2, raft_term + 1)
        ticks += 1
    return ticks


def test_timeout_doubles_from_the_second_term_without_a_leader():
    member = SingleMember(pre_vote=True, rng=lambda limit: 0)
    assert [ticks_until_campaign(member) for _ in range(10)] == [10, 10, 20, 40, 80, 160, 320, 640, 640, 640]
    member.deliver(Kind.HEARTBEAT, 2, member.core.raft_term)
    assert ticks_until_campaign(member) == 10


def test_timeout_does_not_double_without_pre_votes():
    member = SingleMember(rng=lambda limit: 0)
    assert [ticks_until_campaign(member) for _ in range(5)] == [10] * 5


def test_partition_does_not_lengthen_the_timeout():
    member = SingleMember(pre_vote=True, rng=lambda limit: 0)
    assert len(of(member.tick(1000), Kind.PRE_VOTE)) == 2 * 100
