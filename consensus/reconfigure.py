"""Switches a member to a new Raft configuration, taken from an applied entry or from a snapshot."""

import logging

from rewinddb.consensus import confchange
from rewinddb.consensus.leader import advance_reads, release_early_reads
from rewinddb.consensus.messages import NO_MEMBER, ConfChange, ConfState
from rewinddb.consensus.replication import broadcast_append, renew_lease, send_append, try_commit
from rewinddb.consensus.state import RaftState, Role, log
from rewinddb.consensus.tracker import Membership, Progress


def apply_conf_change(raft: RaftState, change: ConfChange) -> ConfState:
    """Applies a committed change. Raises `BadConfChange`, which validation before proposing prevents."""
    return switch_to(raft, *confchange.apply_change(raft.tracker, raft.log.last_index, change))


def switch_to(raft: RaftState, membership: Membership, progress: dict[int, Progress]) -> ConfState:
    """Activates a configuration. A leader starts replicating to new members immediately."""
    had_others = bool(raft.others)
    raft.tracker.membership = membership
    raft.tracker.progress = progress
    raft.others = tuple(member for member in progress if member != raft.id)
    own = progress.get(raft.id)
    raft.is_learner = own is not None and own.is_learner
    state = membership.conf_state()
    level = logging.INFO if had_others or raft.others else logging.DEBUG
    log.log(level, "member %x uses the configuration %s", raft.id, membership)
    if raft.role is not Role.LEADER:
        return state
    if own is None or raft.is_learner:
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.raft_term, NO_MEMBER)
        return state
    if not membership.voters:
        return state
    renew_lease(raft)
    if try_commit(raft):
        release_early_reads(raft)
        broadcast_append(raft)
    else:
        for member in raft.others:
            send_append(raft, member, even_if_empty=False)
    if raft.transferee not in membership.all_voters:
        raft.transferee = NO_MEMBER
    advance_reads(raft)
    return state
