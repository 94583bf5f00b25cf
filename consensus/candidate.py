"""Raft leader election: campaigning, granting votes and counting them.

Invariant: a member grants one vote per term, and only to a candidate whose log is at least as up to date as its own.
With pre-vote, a member first checks whether it would win without incrementing its term, so that a partitioned member
does not disrupt the cluster when it rejoins.
"""

from typing import Final

from rewinddb.consensus.messages import NO_MEMBER, EntryKind, Kind, Message
from rewinddb.consensus.quorum import Vote
from rewinddb.consensus.raftlog import Unreadable
from rewinddb.consensus.replication import broadcast_append, renew_lease
from rewinddb.consensus.state import RaftState, Role, log
from rewinddb.model.errors import Corrupt, NotLeader

TRANSFER_CONTEXT: Final = b"transfer"
"""Marks a vote request caused by a leadership transfer, which overrides the leader's lease."""


def on_hup(raft: RaftState, _message: Message) -> None:
    """Handles an election timeout."""
    start_election(raft, pre_vote=raft.config.pre_vote)


def on_timeout_now(raft: RaftState, _message: Message) -> None:
    """Handles a leadership transfer to this member. Skips pre-vote, since the member is not partitioned."""
    start_election(raft, pre_vote=False, context=TRANSFER_CONTEXT)


def start_election(raft: RaftState, pre_vote: bool, context: bytes = b"") -> None:
    """Campaigns if this member is a promotable voter that has applied every committed configuration change."""
    if raft.role is Role.LEADER or not raft.is_promotable:
        return
    try:
        if _has_unapplied_conf_change(raft):
            log.info("member %x cannot campaign before it has applied a configuration change", raft.id)
            return
    except Unreadable as error:
        log.info("member %x cannot campaign while its log is unreadable: %s", raft.id, error)
        return
    campaign(raft, pre_vote, context)


def _has_unapplied_conf_change(raft: RaftState) -> bool:
    low, high = raft.log.applied + 1, raft.log.committed + 1
    while low < high:
        entries = raft.log.slice(low, high, raft.log.max_applying_bytes)
        if not entries:
            raise Corrupt(f"The log has no entries from index {low}, though they are committed.")
        if any(entry.kind is not EntryKind.NORMAL for entry in entries):
            return True
        low += len(entries)
    return False


def campaign(raft: RaftState, pre_vote: bool, context: bytes = b"") -> None:
    """Requests a vote, or a pre-vote, from every voter including this member."""
    if pre_vote:
        raft.become_pre_candidate()
        kind, reply_kind, raft_term = Kind.PRE_VOTE, Kind.PRE_VOTE_REPLY, raft.raft_term + 1
    else:
        raft.become_candidate()
        kind, reply_kind, raft_term = Kind.VOTE, Kind.VOTE_REPLY, raft.raft_term
        if context == TRANSFER_CONTEXT:
            raft.transfer_term = raft_term
    for member in sorted(raft.tracker.membership.all_voters):
        if member == raft.id:
            # Like any other vote, a member's own vote counts only once it is on disk.
            raft.send(Message(reply_kind, member, raft_term=raft_term))
            continue
        last_term, last_index = raft.log.last_term, raft.log.last_index
        raft.send(Message(kind, member, raft_term=raft_term, log_term=last_term, index=last_index, context=context))


def on_vote_request(raft: RaftState, message: Message) -> None:
    """Grants or rejects a vote. Learners vote too, because they may not yet know that they were promoted."""
    is_pre_vote = message.kind is Kind.PRE_VOTE
    reply_kind = Kind.PRE_VOTE_REPLY if is_pre_vote else Kind.VOTE_REPLY
    if message.context == TRANSFER_CONTEXT:
        raft.transfer_term = message.raft_term
    may_vote = (
        raft.vote == message.sender
        or (raft.vote == NO_MEMBER and raft.leader_id == NO_MEMBER)
        or (is_pre_vote and message.raft_term > raft.raft_term)
    )
    if not (may_vote and raft.log.is_up_to_date(message.index, message.log_term)):
        raft.send(Message(reply_kind, message.sender, raft_term=raft.raft_term, reject=True))
        return
    # Reply with the request's term: a pre-candidate would ignore a reply with our older term.
    raft.send(Message(reply_kind, message.sender, raft_term=message.raft_term))
    if not is_pre_vote:
        raft.election_elapsed = 0
        raft.vote = message.sender


def on_vote_reply(raft: RaftState, message: Message) -> None:
    outcome = raft.tracker.record_vote(message.sender, not message.reject)
    if outcome is Vote.WON:
        if raft.role is Role.PRE_CANDIDATE:
            campaign(raft, pre_vote=False)
        else:
            raft.become_leader()
            renew_lease(raft)
            broadcast_append(raft)
    elif outcome is Vote.LOST:
        raft.become_follower(raft.raft_term, NO_MEMBER)


def on_propose(_raft: RaftState, _message: Message) -> None:
    """Rejects the proposal: there is no leader during an election."""
    raise NotLeader("No leader is currently known.")
