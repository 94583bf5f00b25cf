"""Notifies targets of alerts. The leader does it; without a leader, one of the remaining servers does.

Every member tracks how long each issue has lasted, so a change of leader delays no alert. Each target has one request
in flight at a time, and an unreachable target gets everything later. A duplicate is sent only if a server is lost or
deposed before it has recorded a delivery.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, NamedTuple
from uuid import uuid4

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.model.backoff import Backoff
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.alerts import ALERT_TEST, DESTRUCTIVE_QUERY
from rewinddb.server.alerts.delivery import DeliveryFailed, MessageRefused
from rewinddb.server.alerts.documents import (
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
from rewinddb.server.alerts.store import AlertStore
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.system_tables import Row

log = logging.getLogger("rewinddb.server")

MAX_TICKS_BETWEEN_CHECKS: Final = 5
INITIAL_BACKOFF_S: Final = 5.0
MAX_BACKOFF_S: Final = 300.0
REPEAT_S: Final = 60.0  # for Alertmanager, which loses its alerts on restart
TEST_ALERT_MS: Final = 120_000  # long enough for Alertmanager to notify its receivers
EVENT_ALERT_MS: Final = 3_600_000
FAILURE_ISSUE_AFTER_S: Final = 300.0  # a target that fails for this long raises an issue itself
UNDELIVERED: Final = "alerts_undelivered"
OK: Final = "ok"
FAILING: Final = "failing"
OFF: Final = "off"

SUBJECT: Final = "alerts"  # `SharedStatus` subject under which the leader publishes delivery issues

Send = Callable[[AlertTarget, AlertSource, Sequence[Notification]], Deferred[None]]
"""Notifies a target of alerts. Fails with a RewindError that gives the reason."""


class Duty(NamedTuple):
    """Which alerts a server sends. Any server follows up on those that it has sent and could not record.

    Attributes:
        is_leader: It is responsible for all alerts.
        fires: Otherwise, the types of the new alerts that it sends.
        knows: The only types of issue whose absence it can tell, or None for all.
    """

    is_leader: bool = False
    fires: Collection[str] = ()
    knows: Collection[str] | None = None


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
    retry: tuple[dict[str, str], Sequence[str]] | None = None
    """(states by alert ID, the email recipients who still lack that message)."""
    refused: Collection[str] = ()
    """The alerts whose content the target has refused. Their backoff does not delay a new alert."""


@dataclass(eq=False, repr=False)
class AlertService:
    """Turns issues into alerts and delivers them. Call `tick` once per second on the reactor thread."""

    store: AlertStore
    _: KW_ONLY
    duty: Callable[[], Duty]
    current_issues: Callable[[], Iterable[Issue]]
    targets: Callable[[], Mapping[str, AlertTarget]]
    source: Callable[[], AlertSource]
    send: Send
    seconds: MonotonicClock
    now_ms: Callable[[], int]  # the log's clock
    delays: AlertDelays

    def __post_init__(self) -> None:
        self._check_every_ticks = min(max(int(self.delays.begin_after_s) // 5, 1), MAX_TICKS_BETWEEN_CHECKS)
        self._debouncer = AlertDebouncer(self.delays)
        self._deliveries: dict[str, _Delivery] = {}
        self._ticks = 0

    def tick(self) -> None:
        targets, duty = self.enabled_targets(), self.duty()
        if self._ticks % self._check_every_ticks == 0 and (targets or self.store.alerts()):
            self._evaluate(duty)
        self._ticks += 1
        if not duty.is_leader and not self.store.unrecorded():
            targets = {}
        self._deliveries = {name: delivery for name, delivery in self._deliveries.items() if name in targets}
        for name, target in targets.items():
            self._notify(name, target, self._own_alerts(duty))

    def enabled_targets(self) -> dict[str, AlertTarget]:
        return {name: target for name, target in self.targets().items() if target.enabled}

    def rows(self) -> Iterator[Row]:
        """The rows of `alert_targets`."""
        for name, target in self.targets().items():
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
            if delivery.error and self.seconds() - delivery.failing_since_s >= FAILURE_ISSUE_AFTER_S:
                text = f"Alerts do not reach {name}: {delivery.error}"
                yield Issue.warning(UNDELIVERED, name, text, {"target": name, "error": delivery.error})

    def test(self, name: str) -> Deferred[None]:
        """Sends a test alert to a target. If it is not delivered, it fails, and the target counts as failing."""
        target, now_ms = self.targets()[name], self.now_ms()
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

        def note_failure(failure: Failure) -> Failure:
            if self.targets().get(name) == target:
                self._set_error(name, self._delivery(name, target, {}), failure.getErrorMessage())
            return failure

        return self.send(target, self.source(), [alert]).addCallbacks(lambda _: self._clear_error(name), note_failure)

    # -- internals

    def _own_alerts(self, duty: Duty) -> Mapping[str, Alert]:
        return self.store.alerts() if duty.is_leader else self.store.unrecorded()

    def _evaluate(self, duty: Duty) -> None:
        """Updates the alerts that have fired, changed or been resolved."""
        issues, own, recorded = group_issues(self.current_issues()), self._own_alerts(duty), self.store.recorded()
        known = {key: alert for key, alert in own.items() if duty.knows is None or alert.type in duty.knows}
        targets = {name: target.critical_only for name, target in self.enabled_targets().items()}
        changes = self._debouncer.changes(issues, known, targets, self.seconds(), self.now_ms())

        def is_own(key: str) -> bool:
            if duty.is_leader or (key in known and (known[key].is_open or key not in issues)):
                return True
            return issues[key].kind in duty.fires and not (key in recorded and recorded[key].is_open)

        self.store.update({key: alert for key, alert in changes.items() if is_own(key)})

    def _delivery(self, name: str, target: AlertTarget, alerts: Mapping[str, Alert]) -> _Delivery:
        """Returns a target's delivery state, which starts over if its settings have changed."""
        delivery = self._deliveries.get(name)
        if delivery is None:
            task = BackgroundTask(f"the notification of {name}", log, level=logging.DEBUG, seconds=self.seconds)
            self._deliveries[name] = delivery = _Delivery(target, task)
            # A former leader's finding holds until a message gets through. Otherwise it would be reported as resolved.
            for alert in alerts.values() if undelivered(alerts, name, target.critical_only) else ():
                if alert.type == UNDELIVERED and alert.is_open and alert.info.get("target") == name:
                    delivery.error, delivery.failing_since_s = str(alert.info["error"]), float("-inf")
        elif delivery.target != target:
            delivery.target = target
            delivery.task.make_due()
            delivery.backoff.reset()
            delivery.error, delivery.retry = "", None
        return delivery

    def _notify(self, name: str, target: AlertTarget, alerts: Mapping[str, Alert]) -> None:
        now_s, delivery = self.seconds(), self._delivery(name, target, alerts)
        if not delivery.task.is_due and (not delivery.refused or delivery.task.is_running):
            return
        critical_only = target.critical_only
        pending = undelivered(alerts, name, critical_only)
        if not delivery.task.is_due and all(alert.id in delivery.refused for alert in pending):
            return
        delivery.refused = ()
        delivery.task.make_due()
        unsent = {alert.id: state_for(alert, critical_only) for alert in pending}
        repeated = []
        if target.kind == ALERTMANAGER and now_s - delivery.repeated_s >= REPEAT_S:
            delivery.repeated_s = now_s
            repeated = [
                key
                for key, alert in alerts.items()
                if key not in unsent and state_for(alert, critical_only) != RESOLVED
            ]
        if unsent or repeated:
            sent = [notification(alerts[key], name, critical_only, self.now_ms()) for key in (*unsent, *repeated)]
            sent = [self._as_event(one, target) if one.type == DESTRUCTIVE_QUERY else one for one in sent]
            if delivery.retry is not None and delivery.retry[0] == unsent:
                target = replace(target, mail_to=list(delivery.retry[1]))
            delivery.task.start(self._deliver, name, delivery, unsent, self.send(target, self.source(), sent))

    def _as_event(self, alert: Notification, target: AlertTarget) -> Notification:
        """Formats an alert that fires once and is never resolved. For Alertmanager, it has an end time."""
        return replace(alert, until_ms=self.now_ms() + EVENT_ALERT_MS if target.kind == ALERTMANAGER else None)

    async def _deliver(
        self, name: str, delivery: _Delivery, states: dict[str, str], sending: Awaitable[object]
    ) -> None:
        try:
            await sending
        except Exception as error:
            self._on_failure(name, delivery, states, error)
        else:
            self._clear_error(name)
            self._mark_delivered(name, delivery, states)

    def _set_error(self, name: str, delivery: _Delivery, text: str) -> None:
        if not delivery.error:
            delivery.failing_since_s = self.seconds()
            log.warning("alerts do not reach %s: %s", name, text)
        delivery.error = text

    def _clear_error(self, name: str) -> None:
        delivery = self._deliveries.get(name)
        if delivery is not None and delivery.error:
            log.info("alerts reach %s again", name)
            delivery.error = ""
            delivery.task.make_due()

    def _mark_delivered(self, name: str, delivery: _Delivery, states: Mapping[str, str]) -> None:
        delivery.retry = None
        delivery.backoff.reset()
        delivery.delivered_ms = self.now_ms()
        if name in self.targets():  # otherwise it was removed meanwhile, together with its delivery state
            alerts = self._own_alerts(self.duty())
            self.store.update({key: with_delivery(alerts[key], name, states[key]) for key in states if key in alerts})

    def _on_failure(self, name: str, delivery: _Delivery, states: dict[str, str], error: Exception) -> None:
        if not isinstance(error, RewindError):
            log.error("unexpected error while delivering alerts to %s", name, exc_info=error)
        if isinstance(error, DeliveryFailed) and error.retry_to:
            delivery.retry = (states, error.retry_to)
        elif isinstance(error, DeliveryFailed) and error.delivered:
            self._mark_delivered(name, delivery, {key: states[key] for key in states if key in error.delivered})
        delivery.refused = states.keys() if isinstance(error, MessageRefused) else ()
        self._set_error(name, delivery, str(error) or type(error).__name__)
        delivery.task.postpone(delivery.backoff.next_delay_s())
