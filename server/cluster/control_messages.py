"""Lists the control messages, which members send to each other besides Raft's messages and forwarded queries.

A message consists of CONTROL_PREFIX, a letter for its kind, and a payload, which is MessagePack unless noted otherwise.
It may be lost, and a member ignores the kinds that its version does not know.

Invariant: a letter keeps its meaning in all versions, because they run together during an upgrade.
"""

from __future__ import annotations

from enum import Enum, unique
from typing import Final

CONTROL_PREFIX: Final = b"\xc1"  # no MessagePack value starts with it, which distinguishes these messages from queries
KIND_BYTES: Final = 2  # the prefix and the letter


@unique
class Control(bytes, Enum):
    """The kinds of control message. Each value is the start of its messages: `Control.WATCHED + payload`."""

    # -- membership and monitoring

    STATUS = CONTROL_PREFIX + b"V"
    """Every member to all others, each second: a `MemberStatus`. Since 0.1.0."""

    SHARED_STATUS = CONTROL_PREFIX + b"B"
    """Every member to all others, each second: the values of its `SharedStatus`, by subject. Since 0.1.0 (9f16153)."""

    REMOVAL_NOTICE = CONTROL_PREFIX + b"R"
    """The leader to a removed member, which Raft may no longer inform: no payload. Since 0.1.0."""

    RPC_REQUEST = CONTROL_PREFIX + b"A"
    """Any member to those whose statistics or rows it needs: a `MemberRequest`. Since 0.1.0."""

    RPC_RESPONSE = CONTROL_PREFIX + b"T"
    """The receiver of an RPC_REQUEST to its sender: a `MemberResponse`. Since 0.1.0."""

    DEPARTURE_REQUEST = CONTROL_PREFIX + b"D"
    """A stopping voter to the leader: no payload. Since 0.5.0."""

    DEPARTURE_PERMIT = CONTROL_PREFIX + b"E"
    """The leader to the members that may exit: a `Permit`. Since 0.5.0."""

    # -- changefeeds on followers

    WATCH = CONTROL_PREFIX + b"W"
    """A member to the others: (version, IDs of the tables on which it has changefeeds). Since 0.6.0."""

    WATCHED = CONTROL_PREFIX + b"X"
    """The receiver of a WATCH to its sender: that version. Since 0.6.0."""

    # -- backups

    IMAGE_REQUEST = CONTROL_PREFIX + b"I"
    """The leader to the member that takes a base backup for it: an `ImageRequest`. Since 0.1.0."""

    IMAGE_PROGRESS = CONTROL_PREFIX + b"J"
    """The receiver of an IMAGE_REQUEST to the leader: an `ImageProgress`. Since 0.1.0."""

    LEASE_TOKEN = CONTROL_PREFIX + b"S"
    """Every member to the others: the key of a `LastToken`, a space and its token, as text. Since 0.1.0 (9f16153)."""

    FETCH_LOG = CONTROL_PREFIX + b"F"
    """A leader that lacks entries for a vault, to a member: (request ID, first index, last index). Since 0.4.0."""

    FETCHED_LOG = CONTROL_PREFIX + b"G"
    """The receiver of a FETCH_LOG to the leader: (request ID, first index, `FetchedEntries.records`). Since 0.4.0."""

    # -- cutover

    HOLD_REPORT = CONTROL_PREFIX + b"H"
    """A member to the leader: the ID of the hold or release that it has completed, as text. Since 0.1.0 (827bca5c)."""

    # -- storage integrity

    STORAGE_CHECK = CONTROL_PREFIX + b"c"
    """The leader to a member: a `member_checks.Request`. The member answers with an `Outcome`. Since 0.6.0."""

    REFILL_REQUEST = CONTROL_PREFIX + b"r"
    """A damaged member to a sound one: the lowest log index of the snapshot that it needs. Since 0.6.0."""
