"""Raft leader: handles proposals, follower replies, reads and leadership transfers.

Invariant: a leader only appends to its log; it never removes or changes an entry.
"""

from rewinddb.consensus.messages import NO_MEMBER, ConfChange, EntryKind, Kind, Message, decode_conf_change
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.replication import (
    broadcast_append,
    broadcast_heartbeat,
    has_lease,
    record_reply,
    send_append,
    try_commit,
)
from rewinddb.consensus.state import RaftState, log
from rewinddb.consensus.tracker import Flow, Progress
from rewinddb.model.errors import NotLeader, Overloaded


def on_beat(raft: RaftState, _message: Message) -> None:
    broadcast_heartbeat(raft)


def on_check_quorum(raft: RaftState, _message: Message) -> None:
    """Steps down unless a quorum has been active since the last check."""
    if not raft.tracker.is_quorum_active():
        log.warning("member %x steps down: it has lost contact with a quorum", raft.id)
        raft.become_follower(raft.raft_term, NO_MEMBER)
    for member in raft.others:
        raft.tracker.progress[member].recent_active = False


# -- proposals


def on_propose(raft: RaftState, message: Message) -> None:
    """Appends and replicates proposals. Raises `NotLeader` or `Overloaded` without appending."""
    propose(raft, [(entry.kind, entry.data) for entry in message.entries])


def propose(raft: RaftState, items: list[tuple[EntryKind, bytes]]) -> None:
    """Appends to the log. Raises `NotLeader` or `Overloaded`."""
    _require_leadership(raft)
    for position, (kind, data) in enumerate(items):
        if kind is EntryKind.NORMAL:
            continue
        problem = _conf_change_problem(raft, decode_conf_change(data))
        if problem and raft.config.validate_conf_changes:
            log.info("member %x ignores a configuration change: %s", raft.id, problem)
            items[position] = (EntryKind.NORMAL, b"")
        else:
            raft.pending_conf_index = raft.log.last_index + position + 1
    if not raft.append_new(items):
        raise _overloaded(raft)
    if raft.config.group_sends:
        raft.has_unsent = True
    else:
        broadcast_append(raft)


def propose_data(raft: RaftState, data: bytes) -> None:
    """Fast path of `propose` for a single normal entry."""
    if raft.transferee != NO_MEMBER or raft.id not in raft.tracker.progress:
        _require_leadership(raft)
    if not raft.append_data(data):
        raise _overloaded(raft)
    if raft.config.group_sends:
        raft.has_unsent = True
    else:
        broadcast_append(raft)


def _require_leadership(raft: RaftState) -> None:
    if raft.id not in raft.tracker.progress:
        raise NotLeader("This member was removed from the group.")
    if raft.transferee != NO_MEMBER:
        raise NotLeader(f"Leadership is being transferred to member {raft.transferee:x}.")


def _overloaded(raft: RaftState) -> Overloaded:
    return Overloaded(
        f"{raft.uncommitted_bytes} bytes of writes are waiting for a quorum; the limit is {raft.max_uncommitted_bytes}."
    )


def _conf_change_problem(raft: RaftState, change: ConfChange) -> str:
    """The reason why a configuration change cannot be proposed now, or an empty string."""
    # Changes go one at a time, so that the old and the new quorum overlap. If {A, B, C} added D and E at once, {A, B}
    # and {C, D, E} could each elect a leader.
    if raft.pending_conf_index > raft.log.applied:
        return f"the change at index {raft.pending_conf_index} may not be applied yet (applied: {raft.log.applied})"
    if raft.tracker.membership.is_joint and change.changes:
        return "the joint configuration has to be left first"
    if not raft.tracker.membership.is_joint and not change.changes:
        return "there is no joint configuration to leave"
    return ""


# -- replies


def on_append_reply(raft: RaftState, message: Message) -> None:
    """Handles an acknowledgement or rejection of entries, from a member or from local storage."""
    progress = raft.tracker.progress.get(message.sender)
    if progress is None:
        return
    record_reply(raft, message, progress)
    if message.reject:
        _on_rejection(raft, message, progress)
        return
    # A reply without news is a duplicate, except during probing. A member that was reported unreachable may already
    # have every entry, and would otherwise stay in that state until the next write.
    if not progress.try_update(message.index) and not (progress.match == message.index and progress.flow is Flow.PROBE):
        return
    is_own = message.sender == raft.id
    if progress.flow is Flow.REPLICATE:
        if not is_own:
            progress.inflights.free_to(message.index)
    elif progress.flow is Flow.PROBE:
        progress.become_replicate()
    elif progress.match + 1 >= raft.log.first_index():
        # Whichever snapshot the member installed, the log can serve it from here.
        progress.become_probe()
        progress.become_replicate()
    if try_commit(raft):
        if raft.early_reads:
            release_early_reads(raft)
        broadcast_append(raft)
    elif not is_own and progress.can_bump_commit(raft.log.committed):
        send_append(raft, message.sender)
    if not is_own:
        while send_append(raft, message.sender, even_if_empty=False):
            pass
    if message.sender == raft.transferee and progress.match == raft.log.last_index:
        send_timeout_now(raft, message.sender)


def _on_rejection(raft: RaftState, message: Message, progress: Progress) -> None:
    """Moves the probe back to where the member's log may match.

    The member's hint is its last index whose term is at most our term at the probed index. Indexes where our term is
    above the hint's term cannot match either, so each term in the log costs at most one probe.
    """
    # The numbers are the Raft terms of the entries:
    #
    #     log index    1  2  3  4  5  6  7
    #     leader       1  1  4  4  4  4  6
    #     member       1  1  2  2  2
    #
    # The member rejects the probe at 6, with the hint (index 5, term 2). Its earlier entries have no higher term than
    # 2, so none can equal one of term 4. The next probe is at 2, which saves the round trips for 5, 4 and 3.
    hint = message.hint
    if message.log_term:
        hint, _ = raft.log.conflict_by_term(hint, message.log_term)
    if progress.try_decrease(message.index, hint):
        if progress.flow is Flow.REPLICATE:
            progress.become_probe()
        send_append(raft, message.sender)


def on_heartbeat_reply(raft: RaftState, message: Message) -> None:
    """Sends the member any missing entries, and counts the reply towards pending reads."""
    progress = raft.tracker.progress.get(message.sender)
    if progress is None:
        return
    record_reply(raft, message, progress)
    # If all appends in flight were lost, no reply will ever free the window. The heartbeat's reply permits another.
    progress.flow_paused = False
    if progress.match < raft.log.last_index or progress.flow is Flow.PROBE:
        send_append(raft, message.sender)
    if message.context:
        raft.reads.acknowledge(message.sender, message.context)
        advance_reads(raft)


def on_snapshot_status(raft: RaftState, message: Message) -> None:
    progress = raft.tracker.progress.get(message.sender)
    if progress is None or progress.flow is not Flow.SNAPSHOT:
        return
    if message.reject:
        progress.pending_snapshot = 0
    progress.become_probe()
    # On success, wait for the member's reply. On failure, retry after the next heartbeat.
    progress.flow_paused = True


def on_unreachable(raft: RaftState, message: Message) -> None:
    """Returns to probing, because entries sent to the member were probably lost."""
    progress = raft.tracker.progress.get(message.sender)
    if progress is not None and progress.flow is Flow.REPLICATE:
        progress.become_probe()


# -- leadership transfer


def on_transfer(raft: RaftState, message: Message) -> None:
    """Transfers leadership once the target's log has caught up. Abandoned after an election timeout."""
    progress = raft.tracker.progress.get(message.sender)
    if progress is None or progress.is_learner:
        return
    if raft.transferee == message.sender:
        return
    raft.transferee = NO_MEMBER
    if message.sender == raft.id:
        return
    raft.election_elapsed = 0
    raft.transferee = message.sender
    if progress.match == raft.log.last_index:
        send_timeout_now(raft, message.sender)
    else:
        send_append(raft, message.sender)


def send_timeout_now(raft: RaftState, to: int) -> None:
    """Makes a member start an election now. That election overrides leases, so ours is given up."""
    raft.gave_up_lease = True
    raft.lease_until = -1
    raft.send(Message(Kind.TIMEOUT_NOW, to))


# -- reads


def on_read_index(raft: RaftState, message: Message) -> None:
    """Determines the commit index that a linearizable read must wait for.

    Until it has committed an entry of its term, even a sole member does not know the commit index: the one stored on
    disk may be older than writes that it acknowledged.
    """
    if raft.has_committed_in_term:
        _confirm_read(raft, message)
    else:
        raft.early_reads.append(message)


def _confirm_read(raft: RaftState, message: Message) -> None:
    if raft.tracker.is_singleton or (raft.config.lease_reads and has_lease(raft)):
        respond_to_read(raft, message, raft.log.committed)
        return
    # Without a lease, this member may have been replaced without knowing it, and lack the new leader's writes. Only
    # replies to a heartbeat that is sent after the read has arrived can rule that out.
    raft.reads.add(message, raft.log.committed)
    raft.reads.acknowledge(raft.id, raft.reads.context())
    broadcast_heartbeat(raft)


def release_early_reads(raft: RaftState) -> None:
    """Processes deferred reads once an entry of the current term is committed."""
    if raft.has_committed_in_term:
        early, raft.early_reads = raft.early_reads, []
        for message in early:
            _confirm_read(raft, message)


def advance_reads(raft: RaftState) -> None:
    """Answers the reads that a quorum has confirmed."""
    for read in raft.reads.confirmed(raft.tracker.membership):
        respond_to_read(raft, read.request, read.index)


def respond_to_read(raft: RaftState, request: Message, index: int) -> None:
    """Notifies the requester that it may read once `index` is applied."""
    if request.sender in (NO_MEMBER, raft.id):
        raft.read_states.append(ReadState(index, request.entries[0].data))
    else:
        raft.send(Message(Kind.READ_INDEX_REPLY, request.sender, index=index, entries=request.entries))
