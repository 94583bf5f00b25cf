"""Makes issues that only the leader can detect visible on every member.

The leader sends them to all members every second, so their number must stay small.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import astuple

from rewinddb.model.catalog import Catalog
from rewinddb.model.issue import Issue
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.monitoring.issues import FindIssues


def share_leader_issues(
    subject: str, found: Callable[[], Iterable[Issue]], cluster: Cluster, shared_status: SharedStatus
) -> FindIssues:
    """Finds the leader's issues. `found` returns this member's own, used on the leader or if none were received."""

    def find(catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        leader = cluster.leader_id
        received = None if leader is None or leader == cluster.member_id else shared_status.of(leader, subject)
        yield from found() if received is None else (Issue(*fields) for fields in received)

    shared_status.publish(subject, lambda: [list(astuple(issue)) for issue in found()])
    return find
