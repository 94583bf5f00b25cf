"""Lists the control messages, which members send to each other besides Raft's messages and forwarded queries.

A message consists of CONTROL_PREFIX, a letter for its kind, and a payload, which is MessagePack unless noted otherwise.
It may be lost, and a member ignores the kinds that its version does not know.

Invariant: a letter keeps its meaning in all versions, because they run together during an upgrade.
"""

from enum import Enum, unique
from typing import Final

CONTROL_PREFIX: Final = b"\xc1"  # no MessagePack value starts with it, which distinguishes these messages from queries
KIND_BYTES: Final = 2  # the prefix and the letter


@unique
class Control(bytes, Enum):
    """The kinds of control message. Each value is the start of its messages: `Control.WATCHED + payload`."""

    # -- membership and monitoring

    STATUS = CONTROL_PREFIX + b"V"
    """Every member to all others, each second: a `MemberStatus`."""

    SHARED_STATUS = CONTROL_PREFIX + b"B"
    """Every member to all others, each second: the values of its `SharedStatus`, by subject."""

    REMOVAL_NOTICE = CONTROL_PREFIX + b"R"
    """The leader to a removed member, which Raft may no longer inform: no payload."""

    RPC_REQUEST = CONTROL_PREFIX + b"A"
    """Any member to those whose statistics or rows it needs: a `MemberRequest`."""

    RPC_RESPONSE = CONTROL_PREFIX + b"T"
    """The receiver of an RPC_REQUEST to its sender: a `MemberResponse`."""

    DEPARTURE_REQUEST = CONTROL_PREFIX + b"D"
    """A stopping voter to the leader: no payload."""

    DEPARTURE_PERMIT = CONTROL_PREFIX + b"E"
    """The leader to the members that may exit: a `Permit`."""

    # -- changefeeds on followers

    WATCH = CONTROL_PREFIX + b"W"
    """A member to the others: (version, IDs of the tables on which it has changefeeds)."""

    WATCHED = CONTROL_PREFIX + b"X"
    """The receiver of a WATCH to its sender: that version."""

    # -- backups

    IMAGE_REQUEST = CONTROL_PREFIX + b"I"
    """The leader to the member that takes a base backup for it: an `ImageRequest`."""

    IMAGE_PROGRESS = CONTROL_PREFIX + b"J"
    """The receiver of an IMAGE_REQUEST to the leader: an `ImageProgress`."""

    LEASE_TOKEN = CONTROL_PREFIX + b"S"
    """Every member to the others: the key of a `LastToken`, a space and its token, as text."""

    FETCH_LOG = CONTROL_PREFIX + b"F"
    """A leader that lacks entries for a vault, to a member: (request ID, first index, last index)."""

    FETCHED_LOG = CONTROL_PREFIX + b"G"
    """The receiver of a FETCH_LOG to the leader: (request ID, first index, `FetchedEntries.records`)."""

    # -- cutover

    HOLD_REPORT = CONTROL_PREFIX + b"H"
    """A member to the leader: the ID of the hold or release that it has completed, as text."""

    # -- storage integrity

    STORAGE_CHECK = CONTROL_PREFIX + b"c"
    """The leader to a member: a `member_checks.Request`. The member answers with an `Outcome`."""

    REFILL_REQUEST = CONTROL_PREFIX + b"r"
    """A damaged member to a sound one: the lowest log index of the snapshot that it needs."""
