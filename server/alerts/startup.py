"""Creates the alert services, one for the leader and one for a server without a leader."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.issue import Issue
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.alerts.accidents import AccidentReporter, IsRecoverable
from rewinddb.server.alerts.delivery import send
from rewinddb.server.alerts.documents import TARGETS, Alert
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import SUBJECT, AlertService, AlertStore, LocalAlertStore, ReplicatedAlertStore
from rewinddb.server.alerts.state import (
    AlertDelays,
)
from rewinddb.server.alerts.targets_table import targets_table
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.context import ServerContext
from rewinddb.server.host.work_threads import in_daemon_thread
from rewinddb.server.monitoring.issues import LEADERLESS
from rewinddb.server.monitoring.leader_issues import share_leader_issues


def start_alerting(
    context: ServerContext, is_recoverable: IsRecoverable, seconds: MonotonicClock = monotonic_seconds
) -> Callable[[], None]:
    """Adds the table `alert_targets` and returns a function to call once per second."""
    cluster, directory, settings = context.cluster, context.directory, context.settings.alerts
    documents = context.documents

    def current_issues() -> Iterable[Issue]:
        return context.issues.current(context.machine.catalog)

    def create_service(store: AlertStore, issues: Callable[[], Iterable[Issue]]) -> AlertService:
        return AlertService(
            store,
            issues=issues,
            targets=lambda: documents.all(TARGETS),
            source=lambda: AlertSource(cluster.name, cluster.cluster_id),
            send=lambda *message: in_daemon_thread(context.reactor.callFromThread, "alert", partial(send, *message)),
            seconds=seconds,
            now_ms=documents.now_ms,
            delays=AlertDelays(settings.begin_after_ms / 1000, settings.end_after_ms / 1000),
        )

    replicated = create_service(ReplicatedAlertStore(documents), current_issues)
    local_store = LocalAlertStore(directory.alert_state, directory.store_alert_state, cluster.cluster_id)
    local = create_service(local_store, lambda: _leaderless(current_issues(), cluster, local_store.alerts()))
    context.system_tables.add(targets_table(replicated))
    context.issues.add(share_leader_issues(SUBJECT, replicated.issues, cluster, context.shared_status))
    accidents = AccidentReporter(context.replica.destructive, documents, context.propose, is_recoverable, seconds)

    def tick() -> None:
        accidents.tick()
        replicated.tick()
        local.tick()

    return tick


def _leaderless(issues: Iterable[Issue], cluster: Cluster, local_alerts: Mapping[str, Alert]) -> Iterator[Issue]:
    """Yields the no-leader issue on the one server that reports it: the lowest ID among connected members.

    A server with an open alert in `local_alerts` keeps reporting, however the links change.
    """
    if cluster.leader_id is None:
        connected = [cluster.member_id, *(cluster.linked_members(cluster.member_id) or ())]
        if any(alert.is_open for alert in local_alerts.values()) or min(connected) == cluster.member_id:
            yield from (issue for issue in issues if issue.kind == LEADERLESS)
