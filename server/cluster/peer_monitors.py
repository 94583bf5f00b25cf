"""Periodic checks that the servers in `cluster.peers` and the members of the cluster are the same."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from twisted.internet.defer import Deferred

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.discovery_client import REQUEST_ERRORS, DiscoveryClient
from rewinddb.server.cluster.discovery_protocol import PeerState, StateRequest
from rewinddb.server.cluster.discovery_state import read_discovery_state, update_discovery_state
from rewinddb.server.cluster.member_queries import delete_row
from rewinddb.server.cluster.members import MEMBERS, Member
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.data_directory import DataDirectory

log = logging.getLogger("rewinddb.server")

UNREACHABLE_TICKS: Final = 5  # members report their status each second
POLL_INTERVAL_S: Final = 60
FIRST_POLL_S: Final = 5


class ScaleDownMonitor:
    """Removes members that were taken out of `cluster.peers` and stopped, as when a StatefulSet is scaled down.

    Left as voters, they would count against the majority. A member is removed only if its address was in the list at an
    earlier start, it is unreachable, and every server in `names`, the current list, confirms that it does not list it.
    """

    def __init__(
        self, cluster: Cluster, directory: DataDirectory, names: tuple[str, ...], client: DiscoveryClient
    ) -> None:
        self._cluster = cluster
        self._directory = directory
        self._names = names
        self._client = client
        self._dropped = set(read_discovery_state(directory).listed) - set(names) if names else set()
        self._unreachable_ticks: dict[int, int] = {}
        self._removing = BackgroundTask("the removal of a member", log)

    def tick(self) -> None:
        """Called once per second."""
        cluster = self._cluster
        if not self._dropped or cluster.leader_id is None or cluster.member_id not in cluster.members:
            return
        members = self._members()
        if not members:  # forget these addresses: a later member at one of them must not be removed
            update_discovery_state(self._directory, listed=self._names)
            self._dropped.clear()
        ticks = self._unreachable_ticks = {
            member.member_id: self._unreachable_ticks.get(member.member_id, 0) + 1
            for member in members
            if cluster.status_of(member.member_id) is None
        }
        stopped = [member for member in members if ticks.get(member.member_id, 0) >= UNREACHABLE_TICKS]
        if stopped and cluster.leader_id == cluster.member_id:
            self._removing.start(lambda: Deferred.fromFuture(asyncio.create_task(self._remove(stopped[0]))))

    def stop(self) -> None:
        self._removing.cancel()

    def issues(self) -> Iterator[Issue]:
        """Yields an issue for each member that this server no longer lists."""
        for member in self._members():
            text = (
                f"{member.name} was taken out of cluster.peers, but is still a member. It is removed once it is "
                f"stopped and all other servers run with the new list, or by `rewinddb member remove {member.name}`."
            )
            yield Issue.warning("member_not_in_peers", member.server_id, text, {"member": member.name})

    async def is_dropped_by_all(self, address: str) -> bool:
        """Whether all listed servers answer, as members of this cluster whose lists lack the address."""
        for name in self._names:
            try:
                answer = await self._client.send(name, StateRequest())
            except REQUEST_ERRORS:
                return False
            if not isinstance(answer, PeerState) or answer.cluster_id != self._cluster.cluster_id:
                return False
            if not answer.names or address in answer.names:
                return False
        return True

    def _members(self) -> list[Member]:
        return [member for member in self._cluster.members.values() if member.address in self._dropped]

    async def _remove(self, member: Member) -> None:
        cluster = self._cluster
        if not await self.is_dropped_by_all(member.address) or cluster.status_of(member.member_id) is not None:
            return
        removal = cluster.fibers.run_task(lambda: cluster.run_query(delete_row(MEMBERS, member.member_id)))
        try:
            await removal.asFuture(asyncio.get_running_loop())
        except (ReqlError, RewindError) as error:
            log.info("member %d cannot be removed yet: %s", member.member_id, error.message)
        else:
            log.warning("member %d was removed: it is stopped, and not in cluster.peers", member.member_id)


class ForeignPeerMonitor:
    """Reports peers that belong to another cluster, as happens if they ran alone before they were given the list.

    Nothing is repaired automatically, because both clusters may hold data that is needed. A peer that does not respond
    keeps its last known cluster.
    """

    def __init__(self, names: tuple[str, ...], client: DiscoveryClient, cluster_id: str) -> None:
        self._names = names
        self._client = client
        self._cluster_id = cluster_id
        self._found: dict[str, str] = {}
        self._wait_s = FIRST_POLL_S
        self._polling = BackgroundTask("the poll of the peers", log)

    def tick(self) -> None:
        """Called once per second."""
        self._wait_s -= 1
        if any(self.issues()):
            self._wait_s = min(self._wait_s, FIRST_POLL_S)  # during a recovery the mismatch is brief
        if self._wait_s <= 0 and not self._polling.is_running:
            self._wait_s = POLL_INTERVAL_S
            self._polling.start(lambda: Deferred.fromFuture(asyncio.create_task(self.poll())))

    def stop(self) -> None:
        self._polling.cancel()

    async def poll(self) -> None:
        for name in self._names:
            try:
                answer = await self._client.send(name, StateRequest())
            except REQUEST_ERRORS:
                continue  # unreachable members have their own issue
            if isinstance(answer, PeerState):
                self._found[name] = answer.cluster_id

    def issues(self) -> Iterator[Issue]:
        for name, cluster_id in self._found.items():
            if cluster_id not in ("", self._cluster_id):
                text = (
                    f"{name} is in cluster.peers but belongs to another cluster, so its writes are not replicated "
                    "here. Restart the server whose data are not needed with an empty data directory."
                )
                yield Issue.critical("peer_in_other_cluster", name, text, {"address": name, "cluster_id": cluster_id})
