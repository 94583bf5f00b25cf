"""The outputs of the Raft core: `Ready` (a batch of work) and `RaftStatus` (for monitoring)."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from rewinddb.consensus.messages import Entry, HardState, Message, Snapshot
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.state import Role
from rewinddb.consensus.tracker import Membership, Progress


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


@dataclass(frozen=True, slots=True)
class RaftStatus:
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
