"""The configuration and state of a Raft member, and the operations common to all roles: send, append, change role.

The role modules (`follower`, `candidate`, `leader`, `replication`, `reconfigure`) are functions over this state, called
by `core`.

Invariant: a message that grants a vote or acknowledges entries waits in `messages_after_sync` until that state is on
disk. All other messages may be sent immediately.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from rewinddb.consensus.messages import EMPTY_HARD_STATE, NO_MEMBER, STORAGE, UNLIMITED, Entry, EntryKind, Kind, Message
from rewinddb.consensus.raftlog import RaftLog, Storage
from rewinddb.consensus.reads import PendingReads, ReadState
from rewinddb.consensus.tracker import Progress, Tracker
from rewinddb.model.errors import BadSetting, Corrupt

log = logging.getLogger("rewinddb.consensus")

MAX_DOUBLINGS: Final = 6  # of the election timeout


class Role(IntEnum):
    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The Raft settings of one member. Times are in ticks, sizes in bytes.

    The defaults are RewindDB's, with all Raft safety features enabled.
    """

    member_id: int
    election_ticks: int = 10
    """A follower that hears nothing for one to two times this long starts an election."""
    heartbeat_ticks: int = 1
    applied: int = 0
    """The last index that the state machine has applied, at a restart."""
    async_storage_writes: bool = True
    """Allows several `Ready`s in flight to the disk. Entries are applied only once they are synced locally."""
    group_sends: bool = True
    """Batches the proposals made between two `ready()` calls into one message per member."""
    max_message_bytes: int = 1 << 20
    max_committed_bytes: int = 64 << 20
    """Limit on entries handed out and not yet applied."""
    max_uncommitted_bytes: int = 256 << 20
    """Proposals above this are refused with `Overloaded`; 0 for no limit."""
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 0
    """Limit on the payload in flight to one member; 0 for no limit."""
    check_quorum: bool = True
    pre_vote: bool = True
    lease_reads: bool = False
    """`read_index` trusts the leader's lease instead of asking a quorum. Needs `check_quorum`."""
    forward_proposals: bool = False
    """A follower forwards proposals to its leader instead of rejecting them."""
    validate_conf_changes: bool = True
    step_down_on_removal: bool = True
    hold_votes_at_start: bool = True
    """Grants no vote for one election timeout after a restart, since a lease acknowledged earlier may still be valid.
    """
    rng: Callable[[int], int] | None = None
    """`rng(n)` returns a number in [0, n). Defaults to a fixed sequence per member."""
    clock: Callable[[], int] | None = None
    """A monotonic clock for the lease, in any unit, never negative; without one, ticks are counted."""
    lease: int = 0
    """How long the leader may serve reads locally after sending a heartbeat that a quorum answered, in `clock` units.
    Must be shorter than the election timeout by more than the clock drift. 0: the election timeout minus two ticks.
    """
    first_payload: Callable[[int], bytes] | None = None
    """Returns the payload of a new leader's first entry, given its log index. Without it, that entry is empty."""

    def check(self) -> None:
        """Raises `BadSetting` if the settings are inconsistent."""
        if not NO_MEMBER < self.member_id < STORAGE:
            raise BadSetting(f"The member id {self.member_id} is outside 1 to {STORAGE - 1}.")
        if self.heartbeat_ticks <= 0:
            raise BadSetting("A heartbeat needs at least one tick.")
        if self.election_ticks <= self.heartbeat_ticks:
            raise BadSetting("The election timeout must be longer than the heartbeat interval.")
        if self.max_inflight_messages <= 0:
            raise BadSetting("At least one append message must be allowed in flight.")
        if 0 < self.max_inflight_bytes < self.max_message_bytes:
            raise BadSetting("max_inflight_bytes must be at least max_message_bytes.")
        if self.lease_reads and not self.check_quorum:
            raise BadSetting("Reads under a lease need check_quorum.")
        if self.clock is not None and self.lease <= 0:
            raise BadSetting("A clock for the lease needs the length of the lease.")


def seeded_rng(seed: int) -> Callable[[int], int]:
    """Returns a deterministic pseudo-random generator for `seed`."""
    state = seed * 2654435761 + 1

    def draw(limit: int) -> int:
        nonlocal state
        state = (state * 6364136223846793005 + 1442695040888963407) & ((1 << 64) - 1)
        return (state >> 33) % limit

    return draw


class RaftState:
    """The state of one member: term, vote, role, log, membership, and messages to send."""

    def __init__(self, config: RaftConfig, storage: Storage) -> None:
        config.check()
        self.config = config
        self.id = config.member_id
        self.log = RaftLog(storage, config.max_committed_bytes)
        self.tracker = Tracker(config.max_inflight_messages, config.max_inflight_bytes or UNLIMITED)
        self.others: tuple[int, ...] = ()
        """Every other member, voters and learners, in ascending order."""
        self.is_learner = False
        self.raft_term = 0
        self.vote = NO_MEMBER
        self.role = Role.FOLLOWER
        self.leader_id = NO_MEMBER
        self.transferee = NO_MEMBER
        """The target of the leadership transfer in progress."""
        self.gave_up_lease = False
        """This leader has sent TIMEOUT_NOW, whose election overrides the lease."""
        self.lease_until = -1
        """No other member can be elected while the clock is below this."""
        self.pending_conf_index = 0
        """No configuration change is proposed before this index is applied."""
        self.uncommitted_bytes = 0
        self.max_uncommitted_bytes = config.max_uncommitted_bytes or UNLIMITED
        self.term_start = 0
        """The index of the no-op with which this leader opened its term."""
        self.reads = PendingReads()
        self.early_reads: list[Message] = []
        """Reads that arrived before the leader committed an entry of its term."""
        self.read_states: list[ReadState] = []
        self.messages: list[Message] = []
        self.messages_after_sync: list[Message] = []
        self.has_unsent = False
        """Entries have been appended but not yet sent to the other members."""
        self.ticks = 0
        self.clock = config.clock or self._count_ticks
        self.lease = config.lease or max(1, config.election_ticks - 2)
        self.rng = config.rng or seeded_rng(self.id)
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.election_timeout = config.election_ticks
        self.hold_votes_ticks = 0
        self.campaign_delay_ticks = 0  # added to the election timeout, so that a fitter member wins if it can
        hard_state, _ = storage.initial_state()
        if hard_state != EMPTY_HARD_STATE:
            if not self.log.committed <= hard_state.commit <= self.log.last_index:
                raise Corrupt(
                    f"The stored commit index {hard_state.commit} is outside the log"
                    f" ({self.log.committed} to {self.log.last_index}).",
                    "The log was truncated or lost: remove this member and add it again with an empty data directory.",
                )
            self.log.committed = hard_state.commit
            self.raft_term = hard_state.raft_term
            self.vote = hard_state.vote
            if config.hold_votes_at_start and config.check_quorum:
                self.hold_votes_ticks = config.election_ticks
        self.led_term = self.raft_term
        """The last term in which this member knew a leader, or else the one in which it started."""
        self.transfer_term = 0
        """The last term that a leadership transfer began."""
        if config.applied:
            self.log.applied_to(config.applied, 0)

    def _count_ticks(self) -> int:
        return self.ticks

    # -- sending

    def send(self, message: Message) -> None:
        """Queues a message, filling in the sender and, where its kind requires one, the term."""
        kind = message.kind
        if not message.sender:
            message.sender = self.id
        if not message.raft_term and kind is not Kind.PROPOSE and kind is not Kind.READ_INDEX:
            message.raft_term = self.raft_term
        if kind is Kind.APPEND_REPLY or kind is Kind.VOTE_REPLY or kind is Kind.PRE_VOTE_REPLY:
            self.messages_after_sync.append(message)
        else:
            self.messages.append(message)

    # -- roles

    def reset(self, raft_term: int) -> None:
        """Resets leader, votes and progress for a new role. A new term also clears this member's vote."""
        if self.raft_term != raft_term:
            self.raft_term = raft_term
            self.vote = NO_MEMBER
        self.leader_id = NO_MEMBER
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.draw_election_timeout()
        self.transferee = NO_MEMBER
        self.gave_up_lease = False
        self.lease_until = -1
        self.has_unsent = False
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.reads = PendingReads()
        self.early_reads = []
        tracker, last_index = self.tracker, self.log.last_index
        tracker.votes = {}
        for member, old in tracker.progress.items():
            progress = Progress(last_index + 1, tracker.new_inflights(), is_learner=old.is_learner)
            if member == self.id:
                progress.match = last_index
            tracker.progress[member] = progress

    def draw_election_timeout(self) -> None:
        """Picks a random election timeout between one and two times the configured one."""
        self.election_timeout = self.config.election_ticks + self.rng(self.config.election_ticks)

    def campaign_ticks(self) -> int:
        """How long this member waits for a leader before it campaigns, or campaigns again.

        A vote counts only once it is synced. With syncs of two seconds and a timeout of one, every candidate would give
        up too early. So the timeout doubles with each term that ends without a leader, from the second one on: a single
        split vote delays nothing. A partition cannot raise it, because a pre-vote that fails begins no term.

        Without pre-votes it never doubles. A member with a stale log would begin term after term, and each would
        restart and double the timeouts of the members that can win.
        """
        backs_off = self.config.pre_vote and self.role is not Role.PRE_CANDIDATE
        failed_terms = self.raft_term - self.led_term - 1 if backs_off else 0
        return (self.election_timeout << min(max(failed_terms, 0), MAX_DOUBLINGS)) + self.campaign_delay_ticks

    def become_follower(self, raft_term: int, leader_id: int) -> None:
        """Becomes a follower of `leader_id`, which may be NO_MEMBER."""
        self.reset(raft_term)
        self.leader_id = leader_id
        self.role = Role.FOLLOWER
        log.debug("member %x follows %x in term %d", self.id, leader_id, raft_term)

    def become_pre_candidate(self) -> None:
        """Enters the pre-vote phase without changing term or vote."""
        if self.role is Role.LEADER:
            raise Corrupt("A leader cannot become a pre-candidate.")
        self.tracker.votes = {}
        self.leader_id = NO_MEMBER
        self.role = Role.PRE_CANDIDATE
        log.debug("member %x requests pre-votes for term %d", self.id, self.raft_term + 1)

    def become_candidate(self) -> None:
        """Starts a new term and votes for this member."""
        if self.role is Role.LEADER:
            raise Corrupt("A leader cannot become a candidate.")
        self.reset(self.raft_term + 1)
        self.vote = self.id
        self.role = Role.CANDIDATE
        log.debug("member %x is a candidate in term %d", self.id, self.raft_term)

    def become_leader(self) -> None:
        """Becomes the leader and appends an entry, whose commit also commits the entries of earlier terms."""
        if self.role is Role.FOLLOWER:
            raise Corrupt("A follower cannot become the leader without an election.")
        self.reset(self.raft_term)
        self.leader_id = self.id
        self.role = Role.LEADER
        own = self.tracker.progress[self.id]
        own.become_replicate()
        own.recent_active = True
        # The log may hold an earlier leader's configuration change, so allow no new one until all is applied.
        self.pending_conf_index = self.log.last_index
        self.term_start = self.log.last_index + 1
        first_payload = self.config.first_payload
        self.append_new([(EntryKind.NORMAL, b"" if first_payload is None else first_payload(self.term_start))])
        log.info("member %x is the leader in term %d, from log index %d", self.id, self.raft_term, self.term_start)

    # -- the leader's own log

    def append_new(self, items: list[tuple[EntryKind, bytes]]) -> bool:
        """Appends entries in the current term. Returns False if the limit on uncommitted bytes would be exceeded.

        An empty payload is always accepted, and so is any payload when nothing is uncommitted.
        """
        size = sum([len(data) for _, data in items])
        if size and self.uncommitted_bytes and self.uncommitted_bytes + size > self.max_uncommitted_bytes:
            return False
        self.uncommitted_bytes += size
        raft_log, raft_term = self.log, self.raft_term
        index = raft_log.last_index + 1
        raft_log.append([Entry(index + at, raft_term, kind, data) for at, (kind, data) in enumerate(items)])
        self._reply_after_sync(raft_log.last_index)
        return True

    def append_data(self, data: bytes) -> bool:
        """`append_new` for one normal entry."""
        size = len(data)
        if size and self.uncommitted_bytes and self.uncommitted_bytes + size > self.max_uncommitted_bytes:
            return False
        self.uncommitted_bytes += size
        self._reply_after_sync(self.log.append_next(self.raft_term, data))
        return True

    def _reply_after_sync(self, index: int) -> None:
        """Queues the leader's acknowledgement of its own log up to `index`, coalesced into one per batch."""
        waiting, own = self.messages_after_sync, self.id
        if waiting and self.config.group_sends:
            last = waiting[-1]
            if last.to == own and last.kind is Kind.APPEND_REPLY and last.raft_term == self.raft_term:
                last.index = index
                return
        waiting.append(Message(Kind.APPEND_REPLY, own, own, self.raft_term, 0, index))

    def reduce_uncommitted(self, size: int) -> None:
        """Subtracts the payload size of applied entries from the uncommitted total."""
        self.uncommitted_bytes = max(0, self.uncommitted_bytes - size)

    # -- accessors

    @property
    def is_promotable(self) -> bool:
        """Whether this member may campaign: it is a voter and is not installing a snapshot."""
        own = self.tracker.progress.get(self.id)
        return own is not None and not own.is_learner and self.log.snapshot is None

    @property
    def has_committed_in_term(self) -> bool:
        """Whether this leader has committed an entry of its own term, and so knows all that is committed."""
        return self.log.committed >= self.term_start
