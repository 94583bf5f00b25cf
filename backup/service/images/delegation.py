"""Chooses the members to which the leader delegates a base backup, and routes their progress reports.

Followers are preferred, since all writes need the leader. If a member fails, the next is tried, and the leader last.
"""

from collections.abc import Iterable, Iterator
from typing import Final
from weakref import WeakValueDictionary

from msgspec import Struct

from rewinddb.backup.service.images.image_servers import RemoteImageServer
from rewinddb.backup.service.images.messages import ImageRequest, decode_progress, encode_request
from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import Control
from rewinddb.server.cluster.members import LEARNER, role_of
from rewinddb.server.jobs.sleeper import Sleeper

HEALTHY: Final = ("ok", "building indexes")  # values of a member's `health`
MAX_LAG_ENTRIES: Final = 10_000  # a member that is further behind is busy catching up


class Delegation:
    """The leader's connections to the other members. `seconds` is a monotonic clock."""

    def __init__(self, cluster: Cluster, sleeper: Sleeper, seconds: MonotonicClock) -> None:
        self._cluster = cluster
        self._sleeper = sleeper
        self._seconds = seconds
        # By attempt ID, for as long as a job waits for the attempt.
        self._attempts: WeakValueDictionary[str, RemoteImageServer] = WeakValueDictionary()
        cluster.add_handler(Control.IMAGE_PROGRESS, self._on_progress)

    def servers(self) -> list[RemoteImageServer]:
        """Returns the members to try, best first."""
        return [self._connect(candidate) for candidate in rank_candidates(candidates(self._cluster))]

    def _connect(self, candidate: ImageCandidate) -> RemoteImageServer:
        def send(request: ImageRequest) -> object:
            return self._cluster.send(candidate.member_id, encode_request(request))

        server = RemoteImageServer(candidate.name, send, self._sleeper, self._seconds)
        self._attempts[server.attempt] = server
        return server

    def _on_progress(self, member: int, message: bytes) -> None:
        report = decode_progress(message)
        if (server := self._attempts.get(report.attempt)) is not None:
            server.on_progress(report)


class ImageCandidate(Struct, frozen=True):
    """Another member, as the leader sees it.

    Attributes:
        is_healthy: it is up and holds the data.
        lag_entries: log entries that it has not applied yet.
    """

    member_id: int
    name: str
    is_healthy: bool
    is_learner: bool
    lag_entries: int
    is_disk_nearly_full: bool
    indexes_waiting: int


def rank_candidates(candidates: Iterable[ImageCandidate]) -> list[ImageCandidate]:
    """Returns the eligible members, best first: not building indexes, least lag, learners before voters.

    A member whose disk is nearly full is excluded, because a checkpoint pins files that would otherwise be deleted.
    """
    eligible = [
        member
        for member in candidates
        if member.is_healthy and not member.is_disk_nearly_full and member.lag_entries <= MAX_LAG_ENTRIES
    ]
    return sorted(
        eligible,
        key=lambda member: (member.indexes_waiting > 0, member.lag_entries, not member.is_learner, member.member_id),
    )


def candidates(cluster: Cluster) -> Iterator[ImageCandidate]:
    """Yields the other responsive members. Meaningful only on the leader."""
    for member_id, member in cluster.members.items():
        stats = cluster.status_of(member_id)
        if member_id == cluster.member_id or stats is None:
            continue
        row = cluster.member_status_fields(member)
        yield ImageCandidate(
            member_id,
            member.name,
            row["health"] in HEALTHY,
            role_of(member_id, cluster.conf) == LEARNER,
            row["lag_entries"] + max(stats.commit_index - stats.applied_index, 0),
            stats.is_disk_nearly_full,
            stats.indexes_waiting,
        )
