"""Raft ReadIndex: linearizable reads waiting for a quorum to confirm the leader.

Reads are numbered consecutively. A heartbeat carries the latest number, and a member's reply confirms all reads up to
it.

Invariant: a read is answered with the commit index at its arrival, and only after a quorum has replied to a heartbeat
sent later.
"""

from collections import deque

from msgspec import Struct

from rewinddb.consensus.messages import Message
from rewinddb.consensus.quorum import joint_committed_index
from rewinddb.consensus.tracker import Membership


class ReadState(Struct, frozen=True):
    """A read that may be served once `index` is applied. `context` identifies the request."""

    index: int
    context: bytes


class WaitingRead(Struct, frozen=True):
    """A pending read request and the commit index when the leader received it."""

    request: Message
    index: int


class PendingReads:
    """The reads of one leader in one term."""

    __slots__ = ("_acked", "_confirmed", "_waiting")

    def __init__(self) -> None:
        self._waiting: deque[WaitingRead] = deque()
        self._confirmed = 0
        self._acked: dict[int, int] = {}

    def add(self, request: Message, commit: int) -> None:
        """Queues a read. `commit` is the current commit index."""
        self._waiting.append(WaitingRead(request, commit))

    @property
    def newest(self) -> int:
        """The sequence number of the latest read."""
        return self._confirmed + len(self._waiting)

    def context(self) -> bytes:
        """The heartbeat context that confirms all pending reads; empty if there are none."""
        return self.newest.to_bytes(8, "little") if self._waiting else b""

    def acknowledge(self, member: int, context: bytes) -> None:
        """Records a member's heartbeat reply. A sequence number beyond the latest is capped to it."""
        if context:
            position = min(int.from_bytes(context[:8], "little"), self.newest)
            self._acked[member] = max(self._acked.get(member, 0), position)

    def confirmed(self, membership: Membership) -> list[WaitingRead]:
        """Removes and returns the reads that a quorum has confirmed, oldest first."""
        if not self._waiting:
            return []
        position = joint_committed_index(membership.voters, membership.outgoing, self._acked)
        count = min(position, self.newest) - self._confirmed
        if count <= 0:
            return []
        self._confirmed += count
        return [self._waiting.popleft() for _ in range(count)]
