"""Creates a server's alert service, and decides which alerts this server sends."""

from collections.abc import Callable
from functools import partial
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.alerts.delivery import send
from rewinddb.server.alerts.documents import TARGETS
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import SUBJECT, AlertService, Duty
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.store import AlertStore
from rewinddb.server.alerts.targets_table import targets_table
from rewinddb.server.alerts.watchdog import LoopWatchdog
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.context import ServerContext
from rewinddb.server.host.work_threads import in_daemon_thread
from rewinddb.server.monitoring.health_issues import MEMBER_STALLED
from rewinddb.server.monitoring.issues import LEADERLESS
from rewinddb.server.monitoring.leader_issues import share_leader_issues

KNOWN_WITHOUT_LEADER: Final = frozenset({LEADERLESS, MEMBER_STALLED, "disk_full"})
"""The issues that are sent without a leader: its absence, and the likely causes."""


def start_sending(
    context: ServerContext,
    seconds: MonotonicClock = monotonic_seconds,
    has_watchdog: bool = True,
) -> Callable[[], None]:
    """Adds the table `alert_targets` and returns a function to call once per second."""
    cluster, directory, settings = context.cluster, context.directory, context.settings.alerts
    documents, soon = context.documents, context.reactor.callFromThread
    delays = AlertDelays(settings.begin_after_ms / 1000, settings.end_after_ms / 1000)

    def source() -> AlertSource:
        return AlertSource(cluster.name, cluster.cluster_id)

    store = AlertStore(
        documents,
        directory.alert_state,
        lambda text: in_daemon_thread(soon, "alert state", partial(directory.store_alert_state, text)),
        cluster.cluster_id,
        seconds,
    )
    service = AlertService(
        store,
        duty=partial(_duty, cluster),
        current_issues=lambda: context.issues.current(context.machine.catalog),
        targets=lambda: documents.all(TARGETS),
        source=source,
        send=lambda *message: in_daemon_thread(soon, "alert", partial(send, *message)),
        seconds=seconds,
        now_ms=documents.now_ms,
        delays=delays,
    )
    watchdog = LoopWatchdog(
        cluster.me.server_id, delays.begin_after_s, soon, send, lambda one: store.update({one.id: one})
    )
    context.system_tables.add(targets_table(service))
    context.issues.add(share_leader_issues(SUBJECT, service.issues, cluster, context.shared_status))

    def watch() -> None:
        if has_watchdog:
            watchdog.watch(service.enabled_targets(), source())

    def tick() -> None:
        store.tick()
        service.tick()
        watch()

    watch()  # an earlier task of the first tick may already block
    return tick


def _duty(cluster: Cluster) -> Duty:
    """The leader sends the alerts, even if it cannot commit. Without one, the connected member with the lowest ID."""
    if cluster.leader_id is not None:
        return Duty(is_leader=cluster.leader_id == cluster.member_id)
    is_lowest = all(cluster.member_id < other for other in cluster.linked_members(cluster.member_id) or ())
    return Duty(fires=KNOWN_WITHOUT_LEADER if is_lowest else (), knows=KNOWN_WITHOUT_LEADER)
