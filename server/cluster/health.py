"""Computes each member's health and lag for `rewinddb status` and `rethinkdb.members`.

Only current reports are shown, so an unreachable member has no metrics.
"""

from __future__ import annotations

from typing import Any

from rewinddb.consensus.messages import ConfState
from rewinddb.consensus.tracker import Flow, Progress
from rewinddb.server.cluster.health_labels import DAMAGED, DISK_LOW, UNREACHABLE
from rewinddb.server.cluster.member_status import MemberStatus
from rewinddb.server.cluster.members import Member, role_of


def member_health(
    member: Member, conf: ConfState, status: MemberStatus | None, progress: Progress | None, is_linked: bool
) -> str:
    """Returns a short health label. `progress` is the leader's replication state for the member."""
    if status is None:
        return "starting" if is_linked else UNREACHABLE
    if status.is_damaged:
        return DAMAGED
    if not role_of(member.member_id, conf):
        return "joining"
    if progress is not None and progress.flow is Flow.SNAPSHOT:
        return "taking a snapshot"
    if status.is_disk_low:
        return DISK_LOW
    return "building indexes" if status.indexes_waiting else "ok"


def member_metrics(
    status: MemberStatus | None, progress: Progress | None, committed: int, shipped: tuple[int, int] | None
) -> dict[str, Any]:
    """Returns a member's log positions, lag, stalls and free disk space.

    Args:
        committed: this server's commit index.
        shipped: (bytes received, total bytes) of a snapshot that is being sent to the member.
    """
    row: dict[str, Any] = {"log": None, "lag_entries": None}
    if status is not None:
        row["log"] = {
            "last": status.last_index,
            "committed": status.commit_index,
            "applied": status.applied_index,
        }
        row["lag_entries"] = max(0, committed - status.applied_index)
        row["longest_stall_ms"] = status.stall_ms
        row["free_disk_bytes"] = status.free_bytes
        row["leader_heard_ms_ago"] = status.silent_ms
        row["indexes_in_construction"] = status.indexes_waiting
        row["connected_to"] = status.connected
    if progress is not None:
        row["acknowledged"] = progress.match
        if progress.match:  # otherwise this leader does not know its log yet
            row["lag_entries"] = max(0, committed - progress.match)
    if shipped is not None:
        row["snapshot"] = {"sent_bytes": shipped[0], "bytes": shipped[1]}
    return row
