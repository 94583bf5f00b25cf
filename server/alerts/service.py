"""Notifies targets of alerts. The leader does it; without a leader, one of the remaining servers does.

A notification is recorded after the target has accepted it, and each target has one request in flight at a time. So an
unreachable target gets everything later, and a duplicate is sent only if the leader fails, stops or steps down
between the two steps.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol
from uuid import uuid4

import msgspec
from twisted.internet.defer import Deferred, succeed

from rewinddb.model.backoff import Backoff
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.alerts import ALERT_TEST, DESTRUCTIVE_QUERY
from rewinddb.server.alerts.delivery import DeliveryFailed, MessageRefused
from rewinddb.server.alerts.documents import (
    ALERTS,
    RESOLVED,
    Alert,
    AlertTarget,
    Notification,
    TargetStatus,
)
from rewinddb.server.alerts.messages import ALERTMANAGER, PAGERDUTY, AlertSource
from rewinddb.server.alerts.state import (
    AlertDebouncer,
    AlertDelays,
    group_issues,
    notification,
    state_for,
    undelivered,
    with_delivery,
)
from rewinddb.server.host.background_task import BackgroundTask, document_update_task
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp
from rewinddb.server.system_tables import Row

log = logging.getLogger("rewinddb.server")

MAX_TICKS_BETWEEN_CHECKS: Final = 5
INITIAL_BACKOFF_S: Final = 5.0
MAX_BACKOFF_S: Final = 300.0
REPEAT_S: Final = 60.0  # for Alertmanager, which loses its alerts on restart
TEST_ALERT_MS: Final = 120_000  # long enough for Alertmanager to notify its receivers
EVENT_ALERT_MS: Final = 3_600_000
FAILURE_ISSUE_AFTER_S: Final = 300.0  # a target that fails for this long raises an issue itself
OK: Final = "ok"
FAILING: Final = "failing"
OFF: Final = "off"

SUBJECT: Final = "alerts"  # `SharedStatus` subject under which the leader publishes delivery issues

Send = Callable[[AlertTarget, AlertSource, Sequence[Notification]], Deferred[None]]
"""Notifies a target of alerts. Fails with a RewindError that gives the reason."""
Modify = Callable[[Mapping[str, Alert]], Mapping[str, Alert | None]]
"""Given all alerts, returns those to store, with None for those to delete."""


class AlertStore(Protocol):
    """Storage for alerts and their delivery state."""

    @property
    def is_active(self) -> bool:
        """Whether this server is responsible for sending these alerts."""

    def alerts(self) -> Mapping[str, Alert]: ...

    def update(self, modify: Modify) -> Deferred[None]:
        """Calls `modify` once no other change is in flight, and stores its result."""


class ReplicatedAlertStore:
    """Stores alerts in the replicated log, for whichever member is the leader."""

    def __init__(self, documents: SystemDocuments) -> None:
        self._documents = documents

    @property
    def is_active(self) -> bool:
        return self._documents.is_leader()

    def alerts(self) -> Mapping[str, Alert]:
        return self._documents.all(ALERTS)

    def update(self, modify: Modify) -> Deferred[None]:
        return self._documents.change(
            lambda catalog: [
                ALERTS.delete(key) if alert is None else ALERTS.put(catalog, key, alert)
                for key, alert in modify(ALERTS.all(catalog)).items()
            ]
        )


class LocalAlertStore:
    """Stores the no-leader alert, which cannot be written to the log, in the data directory.

    It survives the restart that usually ends the outage. `stored` is the text last passed to `store`.
    """

    is_active = True

    def __init__(self, stored: str, store: Callable[[str], None], cluster_id: str) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._alerts: dict[str, Alert] = {}
        try:
            self._alerts = msgspec.json.decode(stored or "{}", type=dict[str, Alert])
        except msgspec.DecodeError as error:
            log.warning("this server's alert state is corrupt; resolve open alerts at the targets: %s", error)

    def alerts(self) -> Mapping[str, Alert]:
        return self._alerts

    def update(self, modify: Modify) -> Deferred[None]:
        self._alerts = {
            key: replace(alert, cluster_id=alert.cluster_id or self._cluster_id)
            for key, alert in {**self._alerts, **modify(self._alerts)}.items()
            if alert is not None
        }
        try:
            self._store(msgspec.json.encode(self._alerts).decode())
        except OSError as error:  # a full disk may be the cause of the outage, and must not suppress the alert
            log.warning("could not store this server's alert state; keeping it in memory: %s", error)
        return succeed(None)


@dataclass(slots=True)
class _Delivery:
    """The delivery state of one target since this server became responsible for it."""

    target: AlertTarget
    task: BackgroundTask
    backoff: Backoff = field(default_factory=lambda: Backoff(INITIAL_BACKOFF_S, MAX_BACKOFF_S))
    error: str = ""
    failing_since_s: float = 0.0
    repeated_s: float = float("-inf")
    delivered_ms: int | None = None
    unwritten: dict[str, str] = field(default_factory=dict)
    """States that the target has received but the store has not yet recorded, by alert ID."""
    retry: tuple[dict[str, str], Sequence[str]] | None = None
    """(states by alert ID, the email recipients who still lack that message)."""
    refused: Collection[str] = ()
    """The alerts whose content the target has refused. Their backoff does not delay a new alert."""


class AlertService:
    """Turns issues into alerts and delivers them. Call `tick` once per second on the reactor thread."""

    def __init__(
        self,
        store: AlertStore,
        *,
        issues: Callable[[], Iterable[Issue]],
        targets: Callable[[], Mapping[str, AlertTarget]],
        source: Callable[[], AlertSource],
        send: Send,
        seconds: MonotonicClock,
        now_ms: Callable[[], int],
        delays: AlertDelays,
    ) -> None:
        """`seconds` is a monotonic clock, `now_ms` the log's clock."""
        self._store = store
        self._issues = issues
        self._targets = targets
        self._source = source
        self._send = send
        self._seconds = seconds
        self._now_ms = now_ms
        self._delays = delays
        self._check_every_ticks = min(max(int(delays.begin_after_s) // 5, 1), MAX_TICKS_BETWEEN_CHECKS)
        self._debouncer = AlertDebouncer(delays)
        self._deliveries: dict[str, _Delivery] = {}
        self._ticks = 0
        self._writing = document_update_task("recording alerts")

    def tick(self) -> None:
        if not self._store.is_active:
            self._debouncer = AlertDebouncer(self._delays)
            self._deliveries.clear()  # deliveries in flight finish, and are recorded if the log accepts that
            return
        targets = self._enabled()
        self._deliveries = {name: delivery for name, delivery in self._deliveries.items() if name in targets}
        if (
            self._ticks % self._check_every_ticks == 0
            and not self._writing.is_running
            and (targets or self._store.alerts())
        ):
            self._evaluate()
        self._ticks += 1
        for name, target in targets.items():
            self._notify(name, target)

    def rows(self) -> Iterator[Row]:
        """The rows of `alert_targets`."""
        for name, target in self._targets().items():
            delivery = self._deliveries.get(name)
            error = "" if delivery is None else delivery.error
            delivered_ms = None if delivery is None else delivery.delivered_ms
            status = TargetStatus(
                state=OFF if not target.enabled else FAILING if error else OK,
                error=error or None,
                delivered=None if delivered_ms is None else Timestamp.at(delivered_ms),
            )
            yield to_datum(target) | to_datum(status)

    def issues(self) -> Iterator[Issue]:
        """Yields an issue for each target that has been failing for a while. The other targets receive it."""
        for name, delivery in self._deliveries.items():
            if delivery.error and self._seconds() - delivery.failing_since_s >= FAILURE_ISSUE_AFTER_S:
                text = f"Alerts do not reach {name}: {delivery.error}"
                yield Issue.warning("alerts_undelivered", name, text, {"target": name, "error": delivery.error})

    def test(self, name: str) -> Deferred[None]:
        """Sends a test alert to a target. Fails if it is not delivered."""
        target, now_ms = self._targets()[name], self._now_ms()
        needs_resolution = target.kind in (PAGERDUTY, ALERTMANAGER)
        alert = Notification(
            id=str(uuid4()),
            type=ALERT_TEST,
            critical=False,
            description=f"This is a test of the alert target {name}. Nothing is wrong.",
            info={"target": name},
            since_ms=now_ms,
            until_ms=now_ms + TEST_ALERT_MS if needs_resolution else None,
            times=1,
            delivered={},
            is_new=True,
        )
        return self._send(target, self._source(), [alert]).addCallback(lambda _: self._clear_error(name))

    # -- internals

    def _enabled(self) -> dict[str, AlertTarget]:
        return {name: target for name, target in self._targets().items() if target.enabled}

    def _evaluate(self) -> None:
        """Records the alerts that have fired, changed or been resolved."""
        issues, now_s, now_ms = group_issues(self._issues()), self._seconds(), self._now_ms()

        def changes(alerts: Mapping[str, Alert]) -> dict[str, Alert | None]:
            targets = {name: target.critical_only for name, target in self._enabled().items()}
            return self._debouncer.changes(issues, alerts, targets, now_s, now_ms)

        if changes(self._store.alerts()):  # usually there are none, and the catalog lock is not needed
            self._writing.start(self._store.update, changes)

    def _notify(self, name: str, target: AlertTarget) -> None:
        now_s = self._seconds()
        delivery = self._deliveries.get(name)
        if delivery is None:
            task = BackgroundTask(f"the notification of {name}", log, level=logging.DEBUG, seconds=self._seconds)
            self._deliveries[name] = delivery = _Delivery(target, task)
        elif delivery.target != target:
            delivery.target = target
            delivery.task.make_due()
            delivery.backoff.reset()
            delivery.error, delivery.retry = "", None
        if not delivery.task.is_due and (not delivery.refused or delivery.task.is_running):
            return
        alerts, critical_only = self._store.alerts(), target.critical_only
        pending = undelivered(alerts, name, critical_only)
        if not delivery.task.is_due and all(alert.id in delivery.refused for alert in pending):
            return
        delivery.refused = ()
        delivery.task.make_due()
        states = {alert.id: state_for(alert, critical_only) for alert in pending}
        unsent = {key: state for key, state in states.items() if delivery.unwritten.get(key) != state}
        repeated = []
        if target.kind == ALERTMANAGER and now_s - delivery.repeated_s >= REPEAT_S:
            delivery.repeated_s = now_s
            repeated = [
                key
                for key, alert in alerts.items()
                if key not in unsent and state_for(alert, critical_only) != RESOLVED
            ]
        if unsent or repeated:
            sent = [notification(alerts[key], name, critical_only, self._now_ms()) for key in (*unsent, *repeated)]
            sent = [self._as_event(one, target) if one.type == DESTRUCTIVE_QUERY else one for one in sent]
            if delivery.retry is not None and delivery.retry[0] == unsent:
                target = replace(target, mail_to=list(delivery.retry[1]))
            delivery.task.start(self._deliver, name, delivery, unsent, self._send(target, self._source(), sent))
        elif pending:
            delivery.task.start(self._persist_deliveries, name, delivery)

    def _as_event(self, alert: Notification, target: AlertTarget) -> Notification:
        """Formats an alert that fires once and is never resolved. For Alertmanager, it has an end time."""
        return replace(alert, until_ms=self._now_ms() + EVENT_ALERT_MS if target.kind == ALERTMANAGER else None)

    async def _deliver(
        self, name: str, delivery: _Delivery, states: dict[str, str], sending: Awaitable[object]
    ) -> None:
        try:
            await sending
        except Exception as error:
            self._on_failure(name, delivery, states, error)
        else:
            self._clear_error(name)
            self._mark_delivered(delivery, states)
        await self._persist_deliveries(name, delivery)

    def _clear_error(self, name: str) -> None:
        delivery = self._deliveries.get(name)
        if delivery is not None and delivery.error:
            log.info("alerts reach %s again", name)
            delivery.error = ""
            delivery.task.make_due()

    def _mark_delivered(self, delivery: _Delivery, states: Mapping[str, str]) -> None:
        delivery.retry = None
        delivery.backoff.reset()
        delivery.delivered_ms = self._now_ms()
        delivery.unwritten |= states

    async def _persist_deliveries(self, name: str, delivery: _Delivery) -> None:
        """Records completed deliveries. If the write fails, the next tick retries."""

        def changes(alerts: Mapping[str, Alert]) -> dict[str, Alert]:
            if name not in self._targets():
                return {}  # removed meanwhile, together with its delivery state
            states = delivery.unwritten.items()
            return {key: with_delivery(alerts[key], name, state) for key, state in states if key in alerts}

        if delivery.unwritten:
            await self._store.update(changes)
            delivery.unwritten.clear()

    def _on_failure(self, name: str, delivery: _Delivery, states: dict[str, str], error: Exception) -> None:
        if not isinstance(error, RewindError):
            log.error("unexpected error while delivering alerts to %s", name, exc_info=error)
        if isinstance(error, DeliveryFailed) and error.retry_to:
            delivery.retry = (states, error.retry_to)
        elif isinstance(error, DeliveryFailed) and error.delivered:
            self._mark_delivered(delivery, {key: state for key, state in states.items() if key in error.delivered})
        delivery.refused = states.keys() if isinstance(error, MessageRefused) else ()
        now_s, text = self._seconds(), str(error) or type(error).__name__
        if not delivery.error:
            delivery.failing_since_s = now_s
            log.warning("alerts do not reach %s: %s", name, text)
        delivery.error = text
        delivery.task.postpone(delivery.backoff.next_delay_s())
