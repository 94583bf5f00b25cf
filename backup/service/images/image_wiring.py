"""Connects base backups to the cluster: which members the leader may use, and the messages between them."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final
from weakref import WeakValueDictionary

from rewinddb.backup.service.images.image_servers import RemoteImageServer
from rewinddb.backup.service.images.messages import PROGRESS_PREFIX, REQUEST_PREFIX, decode_progress, encode_request
from rewinddb.backup.service.images.remote_requests import ImageRequestHandler
from rewinddb.backup.service.images.server_choice import ImageCandidate, rank_candidates
from rewinddb.backup.service.service import BackupService
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.members import LEARNER, role_of
from rewinddb.server.jobs.sleeper import Sleeper

HEALTHY: Final = ("ok", "building indexes")  # values of server.membership.health


def wire_images(service: BackupService, cluster: Cluster, reactor: Any) -> ImageRequestHandler:
    """Lets the leader delegate base backups, and this server take them for the leader.

    Call the result's `tick` once per second, and its `stop` at shutdown.
    """
    sleeper = Sleeper(reactor)
    asked: WeakValueDictionary[str, RemoteImageServer] = (
        WeakValueDictionary()
    )  # by attempt ID, for as long as a job waits for it

    def others() -> list[RemoteImageServer]:
        servers = []
        for candidate in rank_candidates(candidates(cluster)):
            server = _remote_server(cluster, candidate, sleeper)
            asked[server.attempt] = server
            servers.append(server)
        return servers

    def heard(member: int, message: bytes) -> None:
        report = decode_progress(message)
        server = asked.get(report.attempt)
        if server is not None:
            server.on_progress(report)

    orders = ImageRequestHandler(service.taker, cluster.send, lambda: cluster.leader_id, time.monotonic)
    cluster.add_handler(REQUEST_PREFIX, orders.on_message)
    cluster.add_handler(PROGRESS_PREFIX, heard)
    service.images.set_servers(lambda: cluster.name, others)
    return orders


def candidates(cluster: Cluster) -> Iterator[ImageCandidate]:
    """Yields the other responsive members. Meaningful only on the leader."""
    for member_id, member in cluster.members.items():
        stats = cluster.status_of(member_id)
        if member_id == cluster.member_id or member.is_removed or stats is None:
            continue
        row = cluster.member_status_fields(member)
        yield ImageCandidate(
            member_id,
            member.name,
            row["health"] in HEALTHY,
            role_of(member_id, cluster.conf) == LEARNER,
            row["lag_entries"] + max(stats.commit_index - stats.applied_index, 0),
            stats.is_disk_low,
            stats.indexes_waiting,
        )


def _remote_server(cluster: Cluster, candidate: ImageCandidate, sleeper: Sleeper) -> RemoteImageServer:
    member_id = candidate.member_id
    return RemoteImageServer(
        candidate.name, lambda order: cluster.send(member_id, encode_request(order)), sleeper, time.monotonic
    )
