"""The Raft state machine: consumes messages and ticks, produces `Ready`. No threads, clock, disk or network.

    core.propose(data) / core.step(message) / core.tick()      input
    while core.has_ready():
        ready = core.ready()
        send(ready.messages)                                   immediately, in parallel with the local write
        write(ready.hard_state, ready.entries, ready.snapshot) in this order, then one sync
            → core.synced(ready); send(ready.messages_after_sync)
        apply(ready.committed_entries)                         configuration changes: core.apply_conf_change
            → core.applied(ready)

Invariant: `messages_after_sync` are sent only after the writes of this `Ready` and all earlier ones are synced, and
`synced` is called in `Ready` order. With `async_storage_writes`, several `Ready`s may be in flight; without it,
each must be synced and applied before the next. The semantics follow etcd's raft message by message.
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from rewinddb.consensus import candidate, confchange, follower, leader, reconfigure, replication
from rewinddb.consensus.messages import (
    ENTRY_OVERHEAD_BYTES,
    LOCAL_KINDS,
    NO_MEMBER,
    REPLY_KINDS,
    STORAGE,
    BadMessage,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Kind,
    Message,
    Snapshot,
    encode_conf_change,
    entries_bytes,
)
from rewinddb.consensus.raftlog import Storage
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.state import RaftConfig, RaftState, Role, log
from rewinddb.consensus.tracker import Membership, Progress, Tracker
from rewinddb.model.errors import NotLeader, Overloaded

__all__ = ["RaftConfig", "RaftCore", "RaftStatus", "Ready", "Role", "SoftState", "Storage"]


class SoftState(msgspec.Struct, frozen=True, gc=False):
    """Volatile state that is not persisted: the current leader and this member's role."""

    leader_id: int
    role: Role


class Ready(msgspec.Struct):
    """A batch of work for the caller. See `consensus.core` for the required order."""

    soft_state: SoftState | None
    """Set when leader or role changed."""
    hard_state: HardState | None
    """Set if it changed. It must be written; `must_sync` says whether it must also be synced."""
    must_sync: bool
    entries: list[Entry]
    snapshot: Snapshot | None
    committed_entries: list[Entry]
    messages: list[Message]
    messages_after_sync: list[Message]
    read_states: list[ReadState]
    own_messages: list[Message]
    """Messages from this member to itself, such as its own vote. `synced` delivers them."""
    appended: Message | None
    """The storage acknowledgement for the entries and snapshot. `synced` delivers it."""
    committed_bytes: int

    @property
    def is_only_commit(self) -> bool:
        """Whether the hard state, if any, changes only the commit index and nothing waits for the write."""
        return self.appended is None and not (self.must_sync or self.messages_after_sync or self.own_messages)

    @property
    def needs_write(self) -> bool:
        """Whether anything waits for the disk: something to write, or a message that waits for older writes."""
        return bool(self.entries or self.hard_state or self.snapshot or self.messages_after_sync or self.own_messages)


class RaftStatus(msgspec.Struct, frozen=True):
    """A member's view of its group, for monitoring."""

    member_id: int
    hard_state: HardState
    soft_state: SoftState
    applied: int
    last_index: int
    transferee: int
    membership: Membership
    progress: dict[int, Progress]
    """Filled on the leader only."""


class RaftCore(RaftState):
    """One member of a Raft group."""

    def __init__(self, config: RaftConfig, storage: Storage) -> None:
        super().__init__(config, storage)
        _, conf_state = storage.initial_state()
        reconfigure.switch_to(self, *confchange.restore(self.tracker, self.log.last_index, conf_state))
        self.become_follower(self.raft_term, NO_MEMBER)
        self._reported = (self.leader_id, self.role, self.raft_term, self.vote)
        self._reported_commit = self.log.committed
        """With `_reported`, the state as of the last `Ready`. An ordinary write changes only this."""

    # -- inputs

    def tick(self) -> None:
        """Advances the logical clock by one tick."""
        self.ticks += 1
        self.election_elapsed += 1
        if self.hold_votes_ticks:
            self.hold_votes_ticks -= 1
        if self.leader_id != NO_MEMBER:
            self.led_term = self.raft_term
        if self.role is Role.LEADER:
            self._tick_leader()
        elif self.election_timeout <= self.election_elapsed >= self.campaign_ticks() and self.is_promotable:
            self.election_elapsed = 0
            candidate.on_hup(self, _HUP)

    def _tick_leader(self) -> None:
        self.heartbeat_elapsed += 1
        if self.election_elapsed >= self.config.election_ticks:
            self.election_elapsed = 0
            if self.config.check_quorum:
                leader.on_check_quorum(self, _HUP)
            self.transferee = NO_MEMBER
            if self.role is not Role.LEADER:
                return
        if self.heartbeat_elapsed >= self.config.heartbeat_ticks:
            self.heartbeat_elapsed = 0
            replication.broadcast_heartbeat(self)

    def step(self, message: Message) -> bool:
        """Processes a message from a peer or from local storage. Returns False if it was dropped.

        Invalid peer messages are dropped, as are forwarded proposals that cannot be accepted, whose senders expect no
        reply. The caller must have authenticated the sender.
        """
        kind = message.kind
        if message.sender != STORAGE:
            if kind in LOCAL_KINDS:
                log.warning("member %x drops a %s from %x", self.id, kind.name, message.sender)
                return False
            if kind in REPLY_KINDS and message.sender not in self.tracker.progress:
                return False
        try:
            self._step(message)
            return True
        except (NotLeader, Overloaded, BadMessage) as error:
            log.info("member %x drops a %s from %x: %s", self.id, kind.name, message.sender, error)
            return False

    def _step(self, message: Message) -> None:
        raft_term = message.raft_term
        if raft_term and raft_term != self.raft_term:
            if raft_term < self.raft_term:
                self._on_lower_term(message)
                return
            if not self._on_higher_term(message):
                return
        HANDLERS[self.role][message.kind](self, message)

    def _on_higher_term(self, message: Message) -> bool:
        """Moves to the message's term, except for a pre-vote. Returns False if the message must be ignored."""
        kind = message.kind
        if (kind is Kind.VOTE or kind is Kind.PRE_VOTE) and message.context != candidate.TRANSFER_CONTEXT:
            #     A (leader) ──── B ──── C        C cannot reach A, and campaigns
            #
            # B's vote could elect C while A still serves reads under its lease. So B ignores candidates for an election
            # timeout after it has heard from A. `hold_votes_ticks` keeps that promise across a restart. A transfer is
            # exempt, because the leader has given up its lease for it.
            follows = self.leader_id != NO_MEMBER and self.election_elapsed < self.config.election_ticks
            if self.config.check_quorum and (follows or self.hold_votes_ticks):
                return False
        # A pre-vote and its approval carry a term that has not begun. Adopting it would let a member that cannot win
        # depose a healthy leader.
        if kind is Kind.PRE_VOTE or (kind is Kind.PRE_VOTE_REPLY and not message.reject):
            return True
        leads = kind is Kind.APPEND or kind is Kind.HEARTBEAT or kind is Kind.SNAPSHOT
        self.become_follower(message.raft_term, message.sender if leads else NO_MEMBER)
        return True

    def _on_lower_term(self, message: Message) -> None:
        kind = message.kind
        if (self.config.check_quorum or self.config.pre_vote) and (kind is Kind.HEARTBEAT or kind is Kind.APPEND):
            # The sender is a stale leader. Our vote requests would not make it step down, but this reply does.
            self.send(Message(Kind.APPEND_REPLY, message.sender))
        elif kind is Kind.PRE_VOTE:
            # Without a reply, two members of a group with mixed pre-vote settings could deadlock.
            self.send(Message(Kind.PRE_VOTE_REPLY, message.sender, raft_term=self.raft_term, reject=True))
        elif kind is Kind.STORAGE_APPENDED and message.snapshot is not None:
            # The entries may have been replaced in a newer term, but a snapshot is valid in any term.
            self._snapshot_applied(message.snapshot)

    def propose(self, data: bytes) -> int:
        """Proposes an entry. Returns its log index, or 0 if it was forwarded to the leader.

        Raises `NotLeader` or `Overloaded`, in which case the entry was not appended.
        """
        if self.role is Role.LEADER:
            leader.propose_data(self, data)
            return self.log.last_index
        return self._propose(EntryKind.NORMAL, data)

    def propose_conf_change(self, change: ConfChange, kind: EntryKind = EntryKind.CONF_CHANGE_V2) -> int:
        """Proposes a membership change and returns its log index. Raises `NotLeader` or `Overloaded`.

        The entry becomes a no-op if the change is invalid or another one is still unapplied, so the caller must check
        what is applied at that index.
        """
        return self._propose(kind, encode_conf_change(change))

    def _propose(self, kind: EntryKind, data: bytes) -> int:
        if self.role is Role.LEADER:
            leader.propose(self, [(kind, data)])
            return self.log.last_index
        message = Message(Kind.PROPOSE, sender=self.id, entries=[Entry(0, 0, kind, data)])
        HANDLERS[self.role][Kind.PROPOSE](self, message)
        return 0

    def campaign(self) -> None:
        """Starts an election now, so that a single member need not wait for its timeout."""
        candidate.on_hup(self, _HUP)

    def read_index(self, context: bytes) -> None:
        """Requests a linearizable read. A `ReadState` with `context` follows in a later `Ready`.

        Raises `NotLeader` if no leader is known. If the leader steps down, the request is never answered: retry after a
        leader change or a timeout.
        """
        if self.leader_id == NO_MEMBER:
            raise NotLeader("No leader is currently known.")
        HANDLERS[self.role][Kind.READ_INDEX](self, Message(Kind.READ_INDEX, entries=[Entry(0, 0, data=context)]))

    def transfer_leadership(self, to: int) -> None:
        """Requests a leadership transfer to `to`. It is abandoned unless `to` catches up within an election timeout."""
        HANDLERS[self.role][Kind.TRANSFER](self, Message(Kind.TRANSFER, sender=to))

    def report_unreachable(self, member: int) -> None:
        """Reports that the last messages to `member` may have been lost."""
        HANDLERS[self.role][Kind.UNREACHABLE](self, Message(Kind.UNREACHABLE, sender=member))

    def report_snapshot(self, member: int, delivered: bool) -> None:
        message = Message(Kind.SNAPSHOT_STATUS, sender=member, reject=not delivered)
        HANDLERS[self.role][Kind.SNAPSHOT_STATUS](self, message)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Applies a committed change. Returns the new configuration, to be stored with the applied index."""
        return reconfigure.apply_conf_change(self, change)

    def skip_applying(self, snapshot: Snapshot) -> None:
        """Reports that the applied state is now a snapshot's, whose entry is committed and synced in this log.

        The log and the vote stay. The caller discards its unapplied entries, and gets the later ones again.
        """
        if self.role is not Role.FOLLOWER:
            self.become_follower(self.raft_term, NO_MEMBER)
        self.log.applied_to(snapshot.index, self.log.applying_bytes)
        self.log.applying = snapshot.index
        if self.log.snapshot is None:  # otherwise a later snapshot has set the membership
            fresh = Tracker(self.tracker.max_inflight, self.tracker.max_inflight_bytes)
            reconfigure.switch_to(self, *confchange.restore(fresh, self.log.last_index, snapshot.conf))

    # -- outputs

    def has_ready(self) -> bool:
        """Whether `ready` would return any work."""
        raft_log = self.log
        if self.messages_after_sync or raft_log.committed != self._reported_commit or self.messages or self.read_states:
            return True
        if raft_log.offset_in_progress <= raft_log.last_index and raft_log.entries:
            return True
        if raft_log.applying < raft_log.committed and raft_log.has_next_committed(not self.config.async_storage_writes):
            return True
        if raft_log.snapshot is not None and not raft_log.snapshot_in_progress:
            return True
        return (self.leader_id, self.role, self.raft_term, self.vote) != self._reported

    def ready(self) -> Ready:
        """Returns the pending work and marks it as in progress. The caller must perform it."""
        is_async = self.config.async_storage_writes
        # Hot path: calls are skipped where possible, since each adds a microsecond to a single client's commit.
        if self.has_unsent:
            replication.broadcast_append(self)
        raft_log = self.log
        entries = raft_log.next_unstable() if raft_log.entries else []
        committed = raft_log.next_committed(not is_async) if raft_log.applying < raft_log.committed else []
        after_sync = self.messages_after_sync
        # A member's own vote and its own copy of an entry count towards a quorum only once they are on disk, like those
        # of any other member. They are therefore messages to itself, which `synced` delivers.
        own: list[Message] = []
        if after_sync:
            if len(after_sync) == 1 and after_sync[0].to == self.id:
                own, after_sync = after_sync, own
            else:
                own = [message for message in after_sync if message.to == self.id]
                after_sync = [message for message in after_sync if message.to != self.id]
        soft_state, has_new_vote = None, False
        if (self.leader_id, self.role, self.raft_term, self.vote) != self._reported:
            soft_state, has_new_vote = self._report_election()
        hard_state = None
        if has_new_vote or raft_log.committed != self._reported_commit:
            self._reported_commit = raft_log.committed
            hard_state = HardState(self.raft_term, self.vote, raft_log.committed)
        snapshot = raft_log.next_snapshot() if raft_log.snapshot is not None else None
        ready = Ready(
            soft_state,
            hard_state,
            # must_sync: a member that forgot its vote could vote twice in one term, and elect two leaders. A lost
            # commit index is simply learned again.
            has_new_vote or bool(entries),
            entries,
            snapshot,
            committed,
            self.messages,
            after_sync,
            self.read_states,
            own,
            self._append_acknowledgement(snapshot) if raft_log.entries or snapshot is not None else None,
            entries_bytes(committed) if committed else 0,
        )
        self.messages = []
        self.messages_after_sync = []
        self.read_states = []
        if entries or ready.snapshot is not None:
            raft_log.accept_unstable()
        if committed:
            raft_log.accept_applying(committed[-1].index, ready.committed_bytes, not is_async)
        return ready

    def _report_election(self) -> tuple[SoftState | None, bool]:
        """Returns the leader and the role if either has changed, and whether the term or the vote has."""
        leader_id, role, raft_term, vote = self._reported
        self._reported = (self.leader_id, self.role, self.raft_term, self.vote)
        is_same_role = leader_id == self.leader_id and role is self.role
        soft_state = None if is_same_role else SoftState(self.leader_id, self.role)
        return soft_state, raft_term != self.raft_term or vote != self.vote

    def _append_acknowledgement(self, snapshot: Snapshot | None) -> Message:
        """Builds the message that storage delivers once the entries or the snapshot are synced.

        It carries the log's last entry and the current term, even if this `Ready` has no entries. Acknowledgements from
        an older term are ignored, because newer entries may be overwriting the same indexes, and the next
        acknowledgement must then release them.
        """
        raft_log = self.log
        index = log_term = 0
        if raft_log.entries:
            index, log_term = raft_log.last_index, raft_log.last_term
        return Message(Kind.STORAGE_APPENDED, self.id, STORAGE, self.raft_term, log_term, index, snapshot=snapshot)

    def synced(self, ready: Ready) -> None:
        """Reports that the writes of `ready` are on disk. Its `messages_after_sync` may now be sent."""
        for message in ready.own_messages:
            self._step(message)
        if ready.appended is not None:
            self._step(ready.appended)

    def applied(self, ready: Ready) -> None:
        """Reports that the committed entries of `ready` have been applied."""
        if ready.committed_entries:
            self._entries_applied(ready.committed_entries, ready.committed_bytes)

    # -- acknowledgements from storage and the state machine

    def on_storage_appended(self, message: Message) -> None:
        if message.index:
            self.log.stable_to(message.index, message.log_term)
        if message.snapshot is not None:
            self._snapshot_applied(message.snapshot)

    def on_storage_applied(self, message: Message) -> None:
        if message.entries:
            self._entries_applied(message.entries, entries_bytes(message.entries))

    def _entries_applied(self, entries: list[Entry], size: int) -> None:
        self._applied_to(entries[-1].index, size)
        if self.uncommitted_bytes:
            self.reduce_uncommitted(size - ENTRY_OVERHEAD_BYTES * len(entries))

    def _snapshot_applied(self, snapshot: Snapshot) -> None:
        self.log.stable_snapshot_to(snapshot.index)
        self._applied_to(snapshot.index, 0)

    def _applied_to(self, index: int, size: int) -> None:
        self.log.applied_to(max(index, self.log.applied), size)
        if (
            self.tracker.membership.auto_leave
            and self.role is Role.LEADER
            and self.log.applied >= self.pending_conf_index
        ):
            try:
                leader.propose(self, [(EntryKind.CONF_CHANGE_V2, b"")])
            except NotLeader:
                # A leadership transfer is in progress. The leader retries after the next applied entry.
                log.info("member %x postpones leaving the joint configuration", self.id)

    # -- accessors

    @property
    def is_leader(self) -> bool:
        """Whether this member believes that it is the leader."""
        return self.role is Role.LEADER

    @property
    def has_lease(self) -> bool:
        """Whether the leader lease is valid, so that no other leader can have committed anything."""
        return replication.has_lease(self)

    @property
    def last_index(self) -> int:
        """The last index of the log, committed or not."""
        return self.log.last_index

    def hard_state(self) -> HardState:
        return HardState(self.raft_term, self.vote, self.log.committed)

    def status(self) -> RaftStatus:
        """This member's view of its group."""
        return RaftStatus(
            self.id,
            self.hard_state(),
            SoftState(self.leader_id, self.role),
            self.log.applied,
            self.log.last_index,
            self.transferee,
            self.tracker.membership,
            dict(self.tracker.progress) if self.is_leader else {},
        )


_HUP: Final = Message(Kind.HUP)

Handler = Callable[[RaftCore, Message], None]


def _ignore(_raft: RaftCore, _message: Message) -> None:
    """Ignores a message that does not apply to the current role."""


def _follow_sender(raft: RaftCore, message: Message) -> None:
    """Makes a candidate a follower of the sender, which won this term, and handles the message in that role."""
    raft.become_follower(message.raft_term, message.sender)
    HANDLERS[Role.FOLLOWER][message.kind](raft, message)


_COMMON_HANDLERS: Final[dict[int, Handler]] = {
    Kind.HUP: candidate.on_hup,
    Kind.VOTE: candidate.on_vote_request,
    Kind.PRE_VOTE: candidate.on_vote_request,
    Kind.STORAGE_APPENDED: RaftCore.on_storage_appended,
    Kind.STORAGE_APPLIED: RaftCore.on_storage_applied,
}
_CANDIDATE_HANDLERS: Final[dict[int, Handler]] = {
    Kind.PROPOSE: candidate.on_propose,
    Kind.APPEND: _follow_sender,
    Kind.HEARTBEAT: _follow_sender,
    Kind.SNAPSHOT: _follow_sender,
}
_ROLE_HANDLERS: Final[dict[Role, dict[int, Handler]]] = {
    Role.FOLLOWER: {
        Kind.PROPOSE: follower.on_propose,
        Kind.APPEND: follower.on_append,
        Kind.HEARTBEAT: follower.on_heartbeat,
        Kind.SNAPSHOT: follower.on_snapshot,
        Kind.TRANSFER: follower.forward,
        Kind.TIMEOUT_NOW: candidate.on_timeout_now,
        Kind.READ_INDEX: follower.forward,
        Kind.READ_INDEX_REPLY: follower.on_read_index_reply,
    },
    Role.PRE_CANDIDATE: {**_CANDIDATE_HANDLERS, Kind.PRE_VOTE_REPLY: candidate.on_vote_reply},
    Role.CANDIDATE: {**_CANDIDATE_HANDLERS, Kind.VOTE_REPLY: candidate.on_vote_reply},
    Role.LEADER: {
        Kind.BEAT: leader.on_beat,
        Kind.CHECK_QUORUM: leader.on_check_quorum,
        Kind.PROPOSE: leader.on_propose,
        Kind.APPEND_REPLY: leader.on_append_reply,
        Kind.HEARTBEAT_REPLY: leader.on_heartbeat_reply,
        Kind.SNAPSHOT_STATUS: leader.on_snapshot_status,
        Kind.UNREACHABLE: leader.on_unreachable,
        Kind.TRANSFER: leader.on_transfer,
        Kind.READ_INDEX: leader.on_read_index,
    },
}
HANDLERS: Final[list[Sequence[Handler]]] = [
    [(_COMMON_HANDLERS | _ROLE_HANDLERS[role]).get(kind, _ignore) for kind in range(max(Kind) + 1)] for role in Role
]
"""The message handlers, indexed as `HANDLERS[role][kind]`."""
