"""Decides what `--as-new-cluster` does on a member with `cluster.peers`, where every server may have the flag.

A new cluster is founded only if the old one has lost its quorum, and only by the survivor with the newest log.
DESIGN.md has the rules. This module does no I/O.
"""

from collections.abc import Mapping

from msgspec import Struct

from rewinddb.consensus.messages import ConfState
from rewinddb.server.cluster.discovery_protocol import PeerState, Wait
from rewinddb.server.cluster.members import is_quorum


class ResumeMembership(Struct, frozen=True):
    """Start normally, as a member of the existing cluster."""

    reason: str


class FoundNewCluster(Struct, frozen=True):
    """Found the new cluster with this server's data."""


class JoinNewCluster(Struct, frozen=True):
    """Another survivor has founded the new cluster: join it as an empty server."""

    founder: str


def recovery_step(
    own: PeerState, conf: ConfState, seen: Mapping[str, PeerState], has_waited: bool, is_flag_new: bool
) -> Wait | ResumeMembership | FoundNewCluster | JoinNewCluster:
    """Returns the next step of a member that was started with the flag.

    Args:
        seen: the latest response of each peer that has responded since startup.
        has_waited: the wait for unresponsive peers has expired.
        is_flag_new: the previous startup had no flag, so an operator has just declared those peers lost.
    """
    others = {name: one for name, one in seen.items() if one.server_id != own.server_id}
    survivors = {name: one.replica for name, one in others.items() if one.cluster_id == own.cluster_id}
    replicas = {name: replica for name, replica in survivors.items() if replica is not None}
    if len(replicas) < len(survivors) or any(replica.has_leader for replica in replicas.values()):
        return ResumeMembership("its cluster is running")  # or has members of a version that does not report it
    assert own.replica is not None
    silent = [name for name in own.names if name not in seen]
    foreign = {name: one for name, one in others.items() if one.cluster_id not in ("", own.cluster_id)}
    founder = next((name for name, one in foreign.items() if one.predecessor == own.cluster_id), None)
    present = {own.replica.member_id, *(replica.member_id for replica in replicas.values())}
    if founder is None and is_quorum(conf, present):
        return ResumeMembership("a majority of its cluster still has the data")
    if silent and not has_waited:
        return Wait(f"Waiting for {', '.join(silent)} to report whether they have data")
    if founder is not None:
        return JoinNewCluster(founder)
    if foreign:
        return ResumeMembership(f"{', '.join(foreign)} of cluster.peers belong to another cluster")
    if silent and not is_flag_new:
        return ResumeMembership(f"the previous start had the flag too, and {', '.join(silent)} may still have data")
    mine = (own.replica.rank, own.server_id)
    ahead = [name for name, replica in replicas.items() if (replica.rank, others[name].server_id) > mine]
    if not ahead:
        return FoundNewCluster()
    best = max(ahead, key=lambda name: (replicas[name].rank, others[name].server_id))
    if replicas[best].is_recovering:
        return Wait(f"Waiting for {best}, which founds the new cluster: its log is the newest")
    return Wait(f"{best} has a newer log than this server. Restart it with --as-new-cluster too")
