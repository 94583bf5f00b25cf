"""Tracks the Raft membership, each member's replication progress and in-flight messages, and election votes.

Invariant of `Progress`: `match < next`, and the entries in between are in flight. A member is probed with one message
at a time until it acknowledges one, and entries are then streamed to it. A member that needs entries no longer in the
log waits for a snapshot.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import Enum

from msgspec import Struct

from rewinddb.consensus.messages import UNLIMITED, ConfState
from rewinddb.consensus.quorum import Vote, joint_vote_result, majority_of


class Flow(Enum):
    """The replication mode of a member."""

    PROBE = "StateProbe"
    REPLICATE = "StateReplicate"
    SNAPSHOT = "StateSnapshot"


class Inflights:
    """A sliding window of the append messages in flight to one member, with each one's last index and payload size."""

    __slots__ = ("_sent", "bytes", "max_bytes", "max_messages")

    def __init__(self, max_messages: int, max_bytes: int = 0) -> None:
        """`max_bytes` 0 sets no limit in bytes."""
        self.max_messages = max_messages
        self.max_bytes = max_bytes
        self.bytes = 0
        self._sent: deque[tuple[int, int]] = deque()

    def add(self, index: int, size: int) -> None:
        """Records a sent message whose last entry is `index`. The window must not be full."""
        if self.is_full:
            raise OverflowError("The window of append messages is full.")
        self._sent.append((index, size))
        self.bytes += size

    def free_to(self, index: int) -> None:
        """Removes the messages acknowledged up to `index`."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self.bytes -= sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        """Whether another message has to wait."""
        return len(self._sent) >= self.max_messages or (self.max_bytes != 0 and self.bytes >= self.max_bytes)


@dataclass(eq=False, slots=True)
class Progress:
    """The leader's view of one member's replication progress.

    Only `is_learner` is valid on every member. The other fields are valid on the leader, and start over with its term.
    """

    next: int
    """The next entry to send; always above `match`. A guess in PROBE, and the entry after the snapshot in SNAPSHOT."""
    inflights: Inflights
    """The unacknowledged append messages. Used in REPLICATE, and empty in the other flows."""
    match: int = 0
    """The last index at which the member's log is known to match."""
    is_learner: bool = False
    flow: Flow = Flow.PROBE
    flow_paused: bool = False
    """A probe is outstanding or the window is full: wait for an append or heartbeat reply."""
    pending_snapshot: int = 0
    """In SNAPSHOT, the index of the snapshot being sent. Probing resumes after it if it is delivered.
    It is 0 in the other flows.
    """
    recent_active: bool = False
    """The member has replied since the last quorum check."""
    sent_commit: int = 0
    """The highest commit index sent to the member."""
    acked_stamp: int = -1
    """The leader's clock when it sent the newest heartbeat that the member answered; -1 before the first."""

    def copy(self) -> Progress:
        """A shallow copy that shares the in-flight window."""
        return replace(self)

    def _enter(self, flow: Flow) -> None:
        self.flow_paused = False
        self.pending_snapshot = 0
        self.flow = flow
        self.inflights.clear()

    def become_probe(self) -> None:
        """Starts probing for the end of the member's log; after a snapshot, from the snapshot's index."""
        reached = max(self.match, self.pending_snapshot if self.flow is Flow.SNAPSHOT else 0)
        self._enter(Flow.PROBE)
        self.next = reached + 1
        self.sent_commit = min(self.sent_commit, reached)

    def become_replicate(self) -> None:
        """Starts streaming from the first unacknowledged entry."""
        self._enter(Flow.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Pauses replication until the member has installed the snapshot at `index`."""
        self._enter(Flow.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size: int) -> None:
        """Records a sent append message with `count` entries and `size` payload bytes."""
        if self.flow is Flow.REPLICATE:
            inflights = self.inflights
            if count:
                self.next += count
                inflights.add(self.next - 1, size)
            self.flow_paused = inflights.is_full
        elif count:
            self.flow_paused = True

    def can_bump_commit(self, index: int) -> bool:
        """Whether sending commit index `index` could advance the member's commit index."""
        return index > self.sent_commit and self.sent_commit < self.next - 1

    def try_update(self, index: int) -> bool:
        """Records an acknowledgement of `index`. Returns False if it is stale."""
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        self.flow_paused = False
        return True

    def try_decrease(self, rejected: int, hint: int) -> bool:
        """Records a rejection of the entries after `rejected`, with match hint `hint`. Returns False if stale."""
        if self.flow is Flow.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.flow_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    @property
    def is_paused(self) -> bool:
        """Whether sending entries to the member is suspended."""
        return self.flow_paused or self.flow is Flow.SNAPSHOT


class Membership(Struct, frozen=True):
    """The voters and learners. `outgoing` is non-empty in a joint configuration.

    A voter being demoted stays a voter of the outgoing half and is listed in `learners_next`, so that no member is both
    voter and learner.
    """

    voters: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False

    @property
    def is_joint(self) -> bool:
        """Whether two majorities are needed now."""
        return bool(self.outgoing)

    @property
    def all_voters(self) -> frozenset[int]:
        """Voters of either half."""
        return self.voters | self.outgoing

    def conf_state(self) -> ConfState:
        """The membership in the form stored with snapshots."""
        return ConfState(
            tuple(sorted(self.voters)),
            tuple(sorted(self.learners)),
            tuple(sorted(self.outgoing)),
            tuple(sorted(self.learners_next)),
            self.auto_leave,
        )

    def __str__(self) -> str:
        text = f"voters={_ids(self.voters)}"
        if self.outgoing:
            text += f"&&{_ids(self.outgoing)}"
        if self.learners:
            text += f" learners={_ids(self.learners)}"
        if self.learners_next:
            text += f" learners_next={_ids(self.learners_next)}"
        return f"{text} autoleave" if self.auto_leave else text


def _ids(members: Iterable[int]) -> str:
    return "(" + " ".join(f"{member:x}" for member in sorted(members)) + ")"


@dataclass(slots=True)
class Tracker:
    """The membership with the progress of each member and the votes of the running election."""

    max_inflight: int
    max_inflight_bytes: int = UNLIMITED
    membership: Membership = field(default_factory=Membership)
    progress: dict[int, Progress] = field(default_factory=dict)
    """By member id, in ascending order."""
    votes: dict[int, bool] = field(default_factory=dict)

    def new_inflights(self) -> Inflights:
        """An empty window within this group's limits."""
        return Inflights(self.max_inflight, self.max_inflight_bytes)

    def switched(self, membership: Membership, progress: dict[int, Progress]) -> Tracker:
        """The same limits and votes with another membership."""
        return replace(self, membership=membership, progress=progress)

    @property
    def is_singleton(self) -> bool:
        """Whether there is exactly one voter."""
        return len(self.membership.voters) == 1 and not self.membership.outgoing

    def committed(self) -> int:
        """The highest index that a quorum has synced."""
        membership, progress = self.membership, self.progress
        index = majority_of([progress[voter].match for voter in membership.voters])
        if membership.outgoing:
            index = min(index, majority_of([progress[voter].match for voter in membership.outgoing]))
        return index

    def quorum_stamp(self) -> int:
        """The latest send time acknowledged by a quorum. The leader's own stamp must be set first."""
        membership, progress = self.membership, self.progress
        stamp = majority_of([progress[voter].acked_stamp for voter in membership.voters])
        if membership.outgoing:
            stamp = min(stamp, majority_of([progress[voter].acked_stamp for voter in membership.outgoing]))
        return stamp

    def is_quorum_active(self) -> bool:
        """Whether a quorum has been active since the last check."""
        active = {member: progress.recent_active for member, progress in self.progress.items()}
        return joint_vote_result(self.membership.voters, self.membership.outgoing, active) is Vote.WON

    def record_vote(self, member: int, granted: bool) -> Vote:
        """Records a member's first vote and returns the state of the election."""
        self.votes.setdefault(member, granted)
        return joint_vote_result(self.membership.voters, self.membership.outgoing, self.votes)
