"""Raft follower: handles the leader's messages and forwards requests to the leader.

Invariant: entries are accepted only if both logs contain the preceding entry. A rejection carries a hint of where the
logs may still match.
"""

from rewinddb.consensus import confchange
from rewinddb.consensus.messages import NO_MEMBER, Kind, Message, Snapshot
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.reconfigure import switch_to
from rewinddb.consensus.state import RaftState, Role, log
from rewinddb.consensus.tracker import Tracker
from rewinddb.model.errors import NotLeader


def on_propose(raft: RaftState, message: Message) -> None:
    """Forwards a proposal to the leader, or raises `NotLeader`."""
    if raft.leader_id == NO_MEMBER:
        raise NotLeader("No leader is currently known.")
    if not raft.config.forward_proposals:
        raise NotLeader(f"This member is not the leader; member {raft.leader_id:x} is.")
    message.to = raft.leader_id
    raft.send(message)


def on_append(raft: RaftState, message: Message) -> None:
    """Appends the entries if the logs match; otherwise rejects them with a hint."""
    raft.election_elapsed = 0
    raft.leader_id = message.sender
    raft_log = raft.log
    reply = Message(Kind.APPEND_REPLY, message.sender, stamp=message.stamp)
    if message.index < raft_log.committed:
        reply.index = raft_log.committed
    else:
        agreed = raft_log.try_append(message.index, message.log_term, message.entries, message.commit)
        if agreed is not None:
            reply.index = agreed
        else:
            reply.reject = True
            reply.index = message.index
            last = min(message.index, raft_log.last_index)
            reply.hint, reply.log_term = raft_log.conflict_by_term(last, message.log_term)
    raft.send(reply)


def on_heartbeat(raft: RaftState, message: Message) -> None:
    """Advances the commit index and echoes the heartbeat's context and stamp."""
    raft.election_elapsed = 0
    raft.leader_id = message.sender
    raft.log.commit_to(message.commit)
    raft.send(Message(Kind.HEARTBEAT_REPLY, message.sender, context=message.context, stamp=message.stamp))


def on_snapshot(raft: RaftState, message: Message) -> None:
    """Restores from a snapshot, unless the log already covers it, and replies."""
    raft.election_elapsed = 0
    raft.leader_id = message.sender
    taken = restore(raft, message.snapshot or Snapshot())
    index = raft.log.last_index if taken else raft.log.committed
    raft.send(Message(Kind.APPEND_REPLY, message.sender, index=index, stamp=message.stamp))


def restore(raft: RaftState, snapshot: Snapshot) -> bool:
    """Replaces the log and membership with a snapshot. Returns False if it is not needed or not for this member."""
    raft_log = raft.log
    if snapshot.index <= raft_log.committed:
        return False
    if raft.role is not Role.FOLLOWER:
        raft.become_follower(raft.raft_term + 1, NO_MEMBER)
        return False
    conf = snapshot.conf
    if raft.id not in conf.voters + conf.learners + conf.voters_outgoing:
        log.warning("member %x rejects a snapshot whose configuration does not include it", raft.id)
        return False
    if raft_log.matches(snapshot.index, snapshot.raft_term):
        raft_log.commit_to(snapshot.index)
        return False
    raft_log.restore(snapshot)
    fresh = Tracker(raft.tracker.max_inflight, raft.tracker.max_inflight_bytes)
    switch_to(raft, *confchange.restore(fresh, raft_log.last_index, conf))
    raft.tracker.votes = {}
    log.info("member %x restores a snapshot at index %d", raft.id, snapshot.index)
    return True


def forward(raft: RaftState, message: Message) -> None:
    """Forwards a request for a leadership transfer or a read index to the leader."""
    if raft.leader_id != NO_MEMBER:
        message.to = raft.leader_id
        raft.send(message)


def on_read_index_reply(raft: RaftState, message: Message) -> None:
    """Records the leader's confirmation of a local read."""
    if len(message.entries) == 1:
        raft.read_states.append(ReadState(message.index, message.entries[0].data))
