"""Finds successors for a leader that is healthy but slow, since every write waits for it.

It yields only to a member that is much faster. An occasional stall does not disqualify one: any busy machine has them.
"""

from __future__ import annotations

from typing import Final

from rewinddb.server.cluster.health import MIN_ADVANTAGE
from rewinddb.server.cluster.member_status import MemberStatus

MAX_SUCCESSOR_STALL_MS: Final = 1000.0  # longer stalls skip ticks, so the slow seconds understate them


def is_much_faster(other: MemberStatus, leader: MemberStatus) -> bool:
    longest_ms = max(other.stall_ms, other.sync_ms)
    return longest_ms < MAX_SUCCESSOR_STALL_MS and other.slow_seconds * MIN_ADVANTAGE <= leader.slow_seconds
