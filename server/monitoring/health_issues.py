"""The issues about members that hold up the cluster, and about its elections."""

from collections.abc import Iterator
from typing import Final

from rewinddb.model.issue import Issue
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.elections import MAX_ELECTIONS, WINDOW_S

MEMBER_STALLED: Final = "member_stalled"


def stall_issues(cluster: Cluster) -> Iterator[Issue]:
    """Yields an issue of this server while it is stalled or slow."""
    if (health := cluster.health).cause is not None:
        yield Issue.critical(MEMBER_STALLED, "", health.description, {"cause": health.cause.value})


def election_issues(cluster: Cluster) -> Iterator[Issue]:
    """Yields an issue while any member has seen repeated failovers."""
    view = cluster.view()
    count = max(status.recent_elections for status in view.statuses.values())
    if count < MAX_ELECTIONS:
        return
    stall_ms, member = max((status.stall_ms, member) for member, status in view.statuses.items())
    text = (
        f"The cluster has lost its leader {count} times in {WINDOW_S // 60} minutes, which interrupts writes. The "
        f"longest stall of the last minute was {stall_ms / 1000:.1f} s, on {view.name(member)}. Look for restarts, "
        "pauses and lost connections in the members' logs, or raise `cluster.election_timeout_ms`."
    )
    yield Issue.warning("frequent_elections", "", text, {"elections": count})
