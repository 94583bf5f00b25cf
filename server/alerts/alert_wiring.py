"""Connects alerts to a server."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.delivery import send
from rewinddb.server.alerts.messages import AlertSource, Row
from rewinddb.server.alerts.service import AlertService, LocalAlertStore, ReplicatedAlertStore
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.targets_table import LATER_FIELDS, targets_table
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.work_threads import in_daemon_thread
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.monitoring.issues import LEADERLESS, IssueRegistry
from rewinddb.server.monitoring.leader_issues import share_leader_issues
from rewinddb.server.system_tables import SystemTables
from rewinddb.server.system_tables.alert_documents import TARGETS

SUBJECT: Final = "alerts"  # `SharedStatus` subject under which the leader publishes delivery issues


def wire_alerts(
    system: SystemTables,
    issues: IssueRegistry,
    catalog: Catalog,
    records: SystemDocuments,
    cluster: Cluster,
    shared_status: SharedStatus,
    soon: Callable[..., object],
    folder: DataDirectory,
    delays: AlertDelays,
) -> Callable[[], None]:
    """Adds the table `alert_targets` and returns a function to call once per second.

    `soon` runs a function on the reactor thread.
    """

    def current() -> Iterable[Issue]:
        return issues.current(catalog)

    def targets() -> Mapping[str, Row]:
        return {name: LATER_FIELDS | document for name, document in records.documents(TARGETS).items()}

    def sender() -> AlertSource:
        return AlertSource(cluster.name, cluster.cluster_id)

    def deliver(target: Row, sender: AlertSource, told: Sequence[Row]) -> Deferred[None]:
        return in_daemon_thread(soon, "alert", partial(send, target, sender, told))

    parts: Any = (targets, sender, deliver, time.monotonic, records.now_ms, delays)
    of_leader = AlertService(ReplicatedAlertStore(records), current, *parts)
    book = LocalAlertStore(folder.alert_state, folder.store_alert_state, cluster.cluster_id)
    leaderless = AlertService(book, lambda: _leaderless(current(), cluster, book.alarms()), *parts)
    system.add(targets_table(of_leader))
    issues.add(share_leader_issues(SUBJECT, of_leader.issues, cluster, shared_status))

    def tick() -> None:
        of_leader.tick()
        leaderless.tick()

    return tick


def _leaderless(issues: Iterable[Issue], cluster: Cluster, own_alarms: Mapping[str, Row]) -> Iterator[Issue]:
    """Yields the no-leader issue on the one server that reports it: the lowest ID among connected members.

    A server with an open alert in `own_alarms` keeps reporting, however the links change.
    """
    if cluster.leader_id is None:
        reached = [cluster.member_id, *(cluster.linked_members(cluster.member_id) or ())]
        if any(record["until"] is None for record in own_alarms.values()) or min(reached) == cluster.member_id:
            yield from (issue for issue in issues if issue.kind == LEADERLESS)
