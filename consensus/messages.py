"""Raft message, entry, state and configuration types, and their encoding.

They are plain values shared by the whole package. Input from a peer is decoded into these types, with types and ranges
checked, before any other code sees it. On the wire a value is a MessagePack array of its fields in declaration order.
New fields may be added only at the end, with a default.
"""

from enum import IntEnum
from typing import Annotated, Final

import msgspec

from rewinddb.model.errors import RewindError
from rewinddb.model.undecodable import UNDECODABLE

NO_MEMBER: Final = 0
"""The member ID meaning "none": no leader, no vote."""

STORAGE: Final = (1 << 63) - 1
"""The sender ID of acknowledgements from local storage and the local state machine."""

UNLIMITED: Final = 1 << 62
"""A size or count that no log can reach."""

REFILL_CONTEXT: Final = b"refill"
"""Marks a SNAPSHOT message that replaces only the receiver's rows. It bypasses the core on both sides."""

Natural = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class BadMessage(RewindError):
    """Bytes from a peer or from the log are not a valid message, entry or configuration change."""


class Kind(IntEnum):
    """The kinds of messages; the numbers are on the wire and never change."""

    HUP = 0
    BEAT = 1
    PROPOSE = 2
    APPEND = 3
    APPEND_REPLY = 4
    VOTE = 5
    VOTE_REPLY = 6
    SNAPSHOT = 7
    HEARTBEAT = 8
    HEARTBEAT_REPLY = 9
    UNREACHABLE = 10
    SNAPSHOT_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_REPLY = 16
    PRE_VOTE = 17
    PRE_VOTE_REPLY = 18
    STORAGE_APPENDED = 20
    STORAGE_APPLIED = 22


LOCAL_KINDS: Final = frozenset(
    {
        Kind.HUP,
        Kind.BEAT,
        Kind.UNREACHABLE,
        Kind.SNAPSHOT_STATUS,
        Kind.CHECK_QUORUM,
        Kind.STORAGE_APPENDED,
        Kind.STORAGE_APPLIED,
    }
)
"""Message kinds internal to a server. They are rejected if a peer sends them."""

REPLY_KINDS: Final = frozenset(
    {
        Kind.APPEND_REPLY,
        Kind.VOTE_REPLY,
        Kind.HEARTBEAT_REPLY,
        Kind.READ_INDEX_REPLY,
        Kind.PRE_VOTE_REPLY,
    }
)
"""Message kinds accepted only from known members."""


class EntryKind(IntEnum):
    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log entry. `data` is opaque to Raft; a normal entry with empty data is a leader's no-op."""

    index: Natural
    raft_term: Natural
    kind: EntryKind = EntryKind.NORMAL
    data: bytes = b""


ENTRY_OVERHEAD_BYTES: Final = 12
"""The size counted for an entry's index, term and kind in size limits."""


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that a member persists in addition to its log."""

    raft_term: Natural = 0
    vote: Natural = NO_MEMBER
    commit: Natural = 0


EMPTY_HARD_STATE: Final = HardState()


class ConfState(msgspec.Struct, frozen=True, array_like=True):
    """A configuration as stored with snapshots, with member IDs in ascending order.

    `voters_outgoing` is not empty only between the two halves of a joint change.
    """

    voters: tuple[Natural, ...] = ()
    learners: tuple[Natural, ...] = ()
    voters_outgoing: tuple[Natural, ...] = ()
    learners_next: tuple[Natural, ...] = ()
    auto_leave: bool = False


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """Metadata of a state that replaces the log up to `index`. `data` locates the rows and does not contain them."""

    index: Natural = 0
    raft_term: Natural = 0
    conf: ConfState = ConfState()
    data: bytes = b""


class Message(msgspec.Struct, array_like=True):
    """A Raft message. `kind` determines which fields are used; the others keep their defaults.

    Attributes:
        to, sender: Member IDs.
        raft_term: 0 for messages that belong to no term (proposals, reads, local messages).
        log_term, index: The entry before `entries`, a candidate's last entry, or the acknowledged or rejected index.
        hint: In a rejection, the index at which the follower's log may match.
        context: The sequence number of pending reads, or the marker of a leadership transfer vote.
        stamp: The leader's clock at send time, echoed in the reply.
    """

    kind: Kind
    to: Natural = NO_MEMBER
    sender: Natural = NO_MEMBER
    raft_term: Natural = 0
    log_term: Natural = 0
    index: Natural = 0
    commit: Natural = 0
    entries: list[Entry] = []
    reject: bool = False
    hint: Natural = 0
    context: bytes = b""
    snapshot: Snapshot | None = None
    stamp: Natural = 0


class ChangeKind(IntEnum):
    """What one change does to one member."""

    ADD_VOTER = 0
    REMOVE = 1
    UPDATE = 2
    ADD_LEARNER = 3


class Transition(IntEnum):
    """How a change of several members passes through a joint configuration."""

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


class MemberChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change to one member. Member ID 0 marks a cancelled change."""

    kind: ChangeKind
    member_id: Natural


class ConfChange(msgspec.Struct, frozen=True, array_like=True):
    """A configuration change. With no changes and `AUTO`, it leaves a joint configuration.

    `context` is application data that Raft ignores, such as the address of a new server.
    """

    changes: tuple[MemberChange, ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""

    @property
    def leaves_joint(self) -> bool:
        return self.transition is Transition.AUTO and not self.changes

    @property
    def enters_joint(self) -> bool:
        return self.transition is not Transition.AUTO or len(self.changes) > 1

    @property
    def auto_leave(self) -> bool:
        """Whether the joint configuration that this change enters is left automatically."""
        return self.transition is not Transition.JOINT_EXPLICIT


_encoder = msgspec.msgpack.Encoder()
_message_decoder = msgspec.msgpack.Decoder(Message)
_conf_change_decoder = msgspec.msgpack.Decoder(ConfChange)
_conf_state_decoder = msgspec.msgpack.Decoder(ConfState)


def encode_message(message: Message) -> bytes:
    return _encoder.encode(message)


def decode_message(data: bytes | memoryview) -> Message:
    """Decodes a message and checks its types and ranges. Raises `BadMessage`.

    The caller limits the length; the types limit the nesting depth.
    """
    try:
        return _message_decoder.decode(data)
    except UNDECODABLE as error:
        raise BadMessage(f"A peer sent a malformed Raft message: {error}.") from error


def encode_conf_change(change: ConfChange) -> bytes:
    """Encodes the data of a configuration change entry: empty for leaving a joint configuration."""
    if change == ConfChange():
        return b""
    return _encoder.encode(change)


def decode_conf_change(data: bytes) -> ConfChange:
    """Inverse of `encode_conf_change`. Raises `BadMessage`."""
    if not data:
        return ConfChange()
    try:
        return _conf_change_decoder.decode(data)
    except UNDECODABLE as error:
        raise BadMessage(f"A configuration change entry is malformed: {error}.") from error


def encode_conf_state(state: ConfState) -> bytes:
    return _encoder.encode(state)


def decode_conf_state(data: bytes) -> ConfState:
    """Inverse of `encode_conf_state`. Raises `BadMessage`."""
    try:
        return _conf_state_decoder.decode(data)
    except UNDECODABLE as error:
        raise BadMessage(f"A stored configuration is malformed: {error}.") from error


def entries_bytes(entries: list[Entry]) -> int:
    """The size of `entries` as counted in limits, including overhead."""
    total = ENTRY_OVERHEAD_BYTES * len(entries)
    for entry in entries:
        total += len(entry.data)
    return total


def payload_bytes(entries: list[Entry]) -> int:
    """The size of the entries' data, without overhead."""
    return sum([len(entry.data) for entry in entries])


def limit_entries(entries: list[Entry], max_bytes: int) -> list[Entry]:
    """The longest prefix of `entries` within `max_bytes`, but at least one entry if there is any."""
    size = 0
    for count, entry in enumerate(entries):
        size += ENTRY_OVERHEAD_BYTES + len(entry.data)
        if size > max_bytes and count:
            return entries[:count]
    return entries
