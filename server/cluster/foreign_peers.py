"""Reports servers in `cluster.peers` that belong to a different cluster.

This happens if they ran alone before they were given the list. Nothing is repaired automatically, because both clusters
may hold data that is needed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from rewinddb.model.issue import Issue
from rewinddb.server.cluster.discovery_client import REQUEST_ERRORS, DiscoveryClient
from rewinddb.server.cluster.discovery_protocol import PeerState, StateRequest

POLL_INTERVAL_S: Final = 60
FIRST_POLL_S: Final = 5


class ForeignPeerMonitor:
    """Polls all peers periodically. A peer that does not respond keeps its last known cluster."""

    def __init__(self, names: tuple[str, ...], caller: DiscoveryClient, cluster_id: str) -> None:
        self._names = names
        self._client = caller
        self._cluster_id = cluster_id
        self._found: dict[str, str] = {}
        self._wait_s = FIRST_POLL_S
        self._polling: asyncio.Task[None] | None = None

    def tick(self) -> None:
        """Called once per second."""
        self._wait_s -= 1
        if any(self.issues()):
            self._wait_s = min(self._wait_s, FIRST_POLL_S)  # during a recovery the mismatch is brief
        if self._wait_s <= 0 and (self._polling is None or self._polling.done()):
            self._wait_s = POLL_INTERVAL_S
            self._polling = asyncio.get_running_loop().create_task(self.look())

    def stop(self) -> None:
        """Cancels a poll in progress."""
        if self._polling is not None:
            self._polling.cancel()

    async def look(self) -> None:
        """Polls all peers once."""
        for name in self._names:
            try:
                answer = await self._client.ask(name, StateRequest())
            except REQUEST_ERRORS:
                continue  # unreachable members have their own issue
            if isinstance(answer, PeerState):
                self._found[name] = answer.cluster_id

    def issues(self) -> Iterator[Issue]:
        """Yields an issue for each peer in another cluster."""
        for name, cluster_id in self._found.items():
            if cluster_id not in ("", self._cluster_id):
                text = (
                    f"{name} is in cluster.peers but belongs to another cluster, so its writes are not replicated "
                    "here. Restart the server whose data are not needed with an empty data directory."
                )
                yield Issue("peer_in_other_cluster", name, True, text, {"address": name, "cluster_id": cluster_id})
