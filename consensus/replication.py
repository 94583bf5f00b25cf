"""Raft log replication on the leader: sends entries, snapshots and heartbeats, and advances the commit index and lease.

Invariant: an index is committed when a quorum has synced it and its entry is from the leader's current term. Older
entries are committed only indirectly, through such an entry.
"""

from rewinddb.consensus.messages import UNLIMITED, Kind, Message, payload_bytes
from rewinddb.consensus.raftlog import Compacted, SnapshotUnavailable, Unavailable, Unreadable
from rewinddb.consensus.state import RaftState, Role, log
from rewinddb.consensus.tracker import Flow, Progress
from rewinddb.model.errors import Corrupt


def broadcast_append(raft: RaftState) -> None:
    """Sends every other member its missing entries, or at least the commit index."""
    raft.has_unsent = False
    for member in raft.others:
        send_append(raft, member)


def send_append(raft: RaftState, to: int, even_if_empty: bool = True) -> bool:
    """Sends entries to a member unless its flow is paused. Returns whether a message was sent."""
    progress = raft.tracker.progress[to]
    if progress.is_paused:
        return False
    raft_log = raft.log
    previous = progress.next - 1
    try:
        previous_term = raft_log.term(previous)
        # With a full window, send only empty messages: their replies clear it if the in-flight ones were lost.
        if progress.flow is Flow.REPLICATE and progress.inflights.is_full:
            entries = []
        else:
            entries = raft_log.read_from(progress.next, raft.config.max_message_bytes)
    except Compacted, Unavailable:
        return send_snapshot(raft, to, progress)
    except Unreadable:
        return False  # the member's reply to the next heartbeat causes another attempt
    except Corrupt, FileNotFoundError:
        if progress.next > raft_log.applied:
            raise
        return send_snapshot(raft, to, progress)  # the applied state replaces a damaged part of the log
    if not entries and not even_if_empty:
        return False
    raft.messages.append(
        Message(
            Kind.APPEND,
            to,
            raft.id,
            raft.raft_term,
            previous_term,
            previous,
            raft_log.committed,
            entries,
            stamp=raft.clock(),
        )
    )
    progress.sent_entries(len(entries), payload_bytes(entries))
    progress.sent_commit = raft_log.committed
    return True


def send_snapshot(raft: RaftState, to: int, progress: Progress) -> bool:
    """Sends a member the latest snapshot, if the member is active and a snapshot is ready."""
    if not progress.recent_active:
        return False
    try:
        snapshot = raft.log.snapshot or raft.log.storage.snapshot()
    except SnapshotUnavailable:
        return False
    if not snapshot.index:
        raise Corrupt(f"Member {to:x} needs entries that the log no longer has, and there is no snapshot.")
    progress.become_snapshot(snapshot.index)
    log.info("member %x sends a snapshot up to index %d to %x", raft.id, snapshot.index, to)
    raft.send(Message(Kind.SNAPSHOT, to, snapshot=snapshot))
    return True


def broadcast_heartbeat(raft: RaftState) -> None:
    """Sends heartbeats to all other members. The replies confirm pending reads and renew the lease."""
    context = raft.reads.context()
    progress, committed, stamp = raft.tracker.progress, raft.log.committed, raft.clock()
    for member in raft.others:
        # Cap at the member's match index, since its log may diverge beyond it.
        commit = min(progress[member].match, committed)
        raft.send(Message(Kind.HEARTBEAT, member, commit=commit, context=context, stamp=stamp))
        progress[member].sent_commit = commit


def try_commit(raft: RaftState) -> bool:
    """Advances the commit index as far as a quorum allows. Returns whether it changed."""
    index = raft.tracker.committed()
    if index <= raft.log.committed or index < raft.term_start:
        return False
    raft.log.commit_to(index)
    return True


def record_reply(raft: RaftState, message: Message, progress: Progress) -> None:
    """Marks the member as active, and renews the lease from the send time echoed in its reply."""
    progress.recent_active = True
    if message.stamp > progress.acked_stamp:
        progress.acked_stamp = min(message.stamp, raft.clock())
        renew_lease(raft)


def renew_lease(raft: RaftState) -> None:
    """Recomputes the lease expiry, before which no other member can be elected, from the members' replies.

    The leader's own stamp always counts as the latest, so the lease of a single-member group never expires.
    """
    own = raft.tracker.progress.get(raft.id)
    if own is None or raft.gave_up_lease or not raft.config.check_quorum:
        raft.lease_until = -1
        return
    own.acked_stamp = UNLIMITED
    stamp = raft.tracker.quorum_stamp()
    raft.lease_until = stamp + raft.lease if stamp >= 0 else -1


def has_lease(raft: RaftState) -> bool:
    """Whether the lease is valid: assuming bounded clock drift, no other member can have been elected."""
    return raft.role is Role.LEADER and raft.clock() < raft.lease_until
