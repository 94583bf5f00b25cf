"""Notifies targets of alerts. The leader does it; without a leader, one of the remaining servers does.

A notification is recorded after the target has accepted it, and each target has one request in flight at a time. So an
unreachable target gets everything later, and a duplicate is sent only if the server fails between the two steps.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol
from uuid import uuid4

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from rewinddb.backup.service.untyped_rows import time_at
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.delivery import DeliveryFailed
from rewinddb.server.alerts.messages import ALERTMANAGER, PAGERDUTY, AlertSource, Row
from rewinddb.server.alerts.state import (
    RESOLVED,
    AlertDebouncer,
    AlertDelays,
    group_issues,
    notification,
    state_for,
    undelivered,
    with_delivery,
    without_target,
)
from rewinddb.server.jobs.documents import SystemDocuments, delete_effect, put_effect
from rewinddb.server.system_tables.alert_documents import ALERTS

log = logging.getLogger("rewinddb.server")

MAX_TICKS_BETWEEN_CHECKS: Final = 5
INITIAL_BACKOFF_S: Final = 5.0
MAX_BACKOFF_S: Final = 300.0
REPEAT_S: Final = 60.0  # for Alertmanager, which loses its alerts on restart
TEST_ALERT_MS: Final = 120_000  # long enough for Alertmanager to notify its receivers
FAILURE_ISSUE_AFTER_S: Final = 300.0  # a target that fails for this long raises an issue itself
OK: Final = "ok"
FAILING: Final = "failing"
OFF: Final = "off"

Send = Callable[[Row, AlertSource, Sequence[Row]], Deferred[None]]
"""Notifies a target of alerts. Fails with a RewindError that gives the reason."""


class AlertStore(Protocol):
    """Storage for alert records and their delivery state."""

    @property
    def is_open(self) -> bool:
        """Whether this server is responsible for sending these alerts."""

    def alarms(self) -> Mapping[str, Row]: ...
    def write(self, changes: Mapping[str, Row | None]) -> Deferred[None]:
        """Stores records. None deletes one."""


class ReplicatedAlertStore:
    """Stores alert records in the replicated log, for whichever member leads."""

    def __init__(self, records: SystemDocuments) -> None:
        self._records = records

    @property
    def is_open(self) -> bool:
        return self._records.is_leader()

    def alarms(self) -> Mapping[str, Row]:
        return self._records.documents(ALERTS)

    def write(self, changes: Mapping[str, Row | None]) -> Deferred[None]:
        return self._records.commit(
            [
                delete_effect(ALERTS, key) if record is None else put_effect(ALERTS, key, record)
                for key, record in changes.items()
            ]
        )


class LocalAlertStore:
    """Stores the no-leader alert, which cannot be written to the log, in the data directory.

    It survives the restart that usually ends the outage. `stored` is the text last passed to `store`.
    """

    is_open = True

    def __init__(self, stored: str, store: Callable[[str], None], cluster_id: str) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._alarms: dict[str, Row] = {}
        try:
            self._alarms = msgspec.json.decode(stored or "{}", type=dict[str, Row])
        except msgspec.DecodeError as error:
            log.warning("the record of this server's alerts is damaged; resolve open ones at the targets: %s", error)

    def alarms(self) -> Mapping[str, Row]:
        return self._alarms

    def write(self, changes: Mapping[str, Row | None]) -> Deferred[None]:
        merged = {**self._alarms, **changes}
        self._alarms = {key: {"cluster_id": self._cluster_id, **row} for key, row in merged.items() if row is not None}
        try:
            self._store(json.dumps(self._alarms))
        except OSError as error:  # a full disk may be the cause of the outage, and must not suppress the alert
            log.warning("the record of this server's alerts is kept in memory only: %s", error)
        return succeed(None)


@dataclass(slots=True)
class _Delivery:
    """The delivery state of one target since this server became responsible for it."""

    of: Row
    is_in_flight: bool = False
    retry_s: float = 0.0
    backoff: Backoff = field(default_factory=lambda: Backoff(INITIAL_BACKOFF_S, MAX_BACKOFF_S))
    error: str = ""
    failing_since_s: float = 0.0
    repeated_s: float = float("-inf")
    delivered_ms: int | None = None
    unwritten: dict[str, str] = field(default_factory=dict)
    """States that the target has received but the book has not yet recorded, by alert ID."""
    retry: tuple[dict[str, str], Sequence[str]] | None = None
    """(states by alert ID, the email recipients who still lack that message)."""


class AlertService:
    """Turns issues into alerts and delivers them. Call `tick` once per second on the reactor thread."""

    def __init__(
        self,
        book: AlertStore,
        issues: Callable[[], Iterable[Issue]],
        targets: Callable[[], Mapping[str, Row]],
        sender: Callable[[], AlertSource],
        send: Send,
        seconds: Callable[[], float],
        now_ms: Callable[[], int],
        delays: AlertDelays,
    ) -> None:
        """`seconds` is a monotonic clock, `now_ms` the log's clock."""
        self._alert_store = book
        self._issues = issues
        self._targets = targets
        self._sender = sender
        self._send = send
        self._seconds = seconds
        self._now_ms = now_ms
        self._delays = delays
        self._check_every_ticks = min(max(int(delays.begin_after_s) // 5, 1), MAX_TICKS_BETWEEN_CHECKS)
        self._debouncer = AlertDebouncer(delays)
        self._deliveries: dict[str, _Delivery] = {}
        self._ticks = 0
        self._is_writing = False

    def tick(self) -> None:
        if not self._alert_store.is_open:
            self._debouncer = AlertDebouncer(self._delays)
            self._deliveries.clear()  # deliveries in flight finish, and are recorded if the log accepts that
            return
        targets = self._enabled()
        self._deliveries = {name: delivery for name, delivery in self._deliveries.items() if name in targets}
        if (
            self._ticks % self._check_every_ticks == 0
            and not self._is_writing
            and (targets or self._alert_store.alarms())
        ):
            self._evaluate(targets)
        self._ticks += 1
        for name, target in targets.items():
            self._notify(name, target)

    def rows(self) -> Iterator[Row]:
        """The rows of `alert_targets`."""
        for name, target in self._targets().items():
            delivery = self._deliveries.get(name)
            error = "" if delivery is None else delivery.error
            delivered_ms = None if delivery is None else delivery.delivered_ms
            yield {
                **target,
                "state": OFF if not target["enabled"] else FAILING if error else OK,
                "error": error or None,
                "delivered": None if delivered_ms is None else time_at(delivered_ms),
            }

    def issues(self) -> Iterator[Issue]:
        """Yields an issue for each target that has been failing for TROUBLE_S. The other targets receive it."""
        for name, delivery in self._deliveries.items():
            if delivery.error and self._seconds() - delivery.failing_since_s >= FAILURE_ISSUE_AFTER_S:
                text = f"Alerts do not reach {name}: {delivery.error}"
                yield Issue("alerts_undelivered", name, False, text, {"target": name, "error": delivery.error})

    def without_target(self, name: str) -> dict[str, Row]:
        """The records to be written together with the removal of a target."""
        return without_target(self._alert_store.alarms(), name)

    def test(self, name: str) -> Deferred[None]:
        """Sends a test alert to a target. Fails if it is not delivered."""
        target, now_ms = self._targets()[name], self._now_ms()
        until_ms = (
            now_ms + TEST_ALERT_MS if target["kind"] in (PAGERDUTY, ALERTMANAGER) else None
        )  # or it would stay open
        record = {
            "id": str(uuid4()),
            "type": "alert_test",
            "critical": False,
            "description": f"This is a test of the alert target {name}. Nothing is wrong.",
            "info": {"target": name},
            "since": now_ms,
            "until": until_ms,
            "is_new": True,
        }
        return self._send(target, self._sender(), [record]).addCallback(lambda _: self._clear_error(name))

    # -- internals

    def _enabled(self) -> dict[str, Row]:
        return {name: target for name, target in self._targets().items() if target["enabled"]}

    def _evaluate(self, targets: Mapping[str, Row]) -> None:
        """Records the alerts that have fired, changed or been resolved."""
        wanted = {name: target["critical_only"] for name, target in targets.items()}
        changes = self._debouncer.changes(
            group_issues(self._issues()), self._alert_store.alarms(), wanted, self._seconds(), self._now_ms()
        )
        if changes:
            self._is_writing = True
            self._alert_store.write(changes).addBoth(self._written)

    def _written(self, outcome: Any) -> None:
        self._is_writing = False  # a failure was already logged; the next check retries

    def _notify(self, name: str, target: Row) -> None:
        now_s = self._seconds()
        delivery = self._deliveries.get(name)
        if delivery is None:
            self._deliveries[name] = delivery = _Delivery(target)
        elif delivery.of != target:
            delivery.of, delivery.retry_s = target, 0.0
            delivery.backoff.reset()
            delivery.error, delivery.retry = "", None
        if delivery.is_in_flight or now_s < delivery.retry_s:
            return
        alarms, only_critical = self._alert_store.alarms(), target["critical_only"]
        news = undelivered(alarms, name, only_critical)
        states = {record["id"]: state_for(record, only_critical) for record in news}
        fresh = {key: state for key, state in states.items() if delivery.unwritten.get(key) != state}
        repeated = []
        if target["kind"] == ALERTMANAGER and now_s - delivery.repeated_s >= REPEAT_S:
            delivery.repeated_s = now_s
            repeated = [
                key
                for key, record in alarms.items()
                if key not in fresh and state_for(record, only_critical) != RESOLVED
            ]
        if fresh or repeated:
            delivery.is_in_flight = True
            sent = [notification(alarms[key], name, only_critical, self._now_ms()) for key in (*fresh, *repeated)]
            if delivery.retry is not None and delivery.retry[0] == fresh:
                target = {**target, "to": list(delivery.retry[1])}
            self._send(target, self._sender(), sent).addCallbacks(
                lambda _: self._on_delivered(name, delivery, fresh),
                lambda failure: self._failed(name, delivery, fresh, failure.value),
            )
        elif news:
            self._persist_deliveries(name, delivery)

    def _clear_error(self, name: str) -> None:
        delivery = self._deliveries.get(name)
        if delivery is not None and delivery.error:
            log.info("alerts reach %s again", name)
            delivery.error, delivery.retry_s = "", 0.0

    def _on_delivered(self, name: str, delivery: _Delivery, states: Mapping[str, str]) -> None:
        self._clear_error(name)
        delivery.retry = None
        self._mark_delivered(name, delivery, states)

    def _mark_delivered(self, name: str, delivery: _Delivery, states: Mapping[str, str]) -> None:
        delivery.backoff.reset()
        delivery.delivered_ms = self._now_ms()
        delivery.unwritten |= states
        self._persist_deliveries(name, delivery)

    def _persist_deliveries(self, name: str, delivery: _Delivery) -> None:
        """Records completed deliveries. If the write fails, the next tick retries."""
        alarms, delivery.is_in_flight = self._alert_store.alarms(), True
        changes = {
            key: with_delivery(alarms[key], name, state) for key, state in delivery.unwritten.items() if key in alarms
        }

        def written(outcome: Any) -> None:
            delivery.is_in_flight = False
            if not isinstance(outcome, Failure):
                delivery.unwritten.clear()

        (self._alert_store.write(changes) if changes else succeed(None)).addBoth(written)

    def _failed(self, name: str, delivery: _Delivery, states: dict[str, str], error: Exception) -> None:
        if not isinstance(error, RewindError):
            log.error("alerts to %s failed in an unexpected way", name, exc_info=error)
        delivery.is_in_flight = False
        if isinstance(error, DeliveryFailed) and error.retry_to:
            delivery.retry = (states, error.retry_to)
        elif isinstance(error, DeliveryFailed) and error.delivered:
            delivery.retry = None
            self._mark_delivered(name, delivery, dict(list(states.items())[: error.delivered]))
        now_s, text = self._seconds(), str(error) or type(error).__name__
        if not delivery.error:
            delivery.failing_since_s = now_s
            log.warning("alerts do not reach %s: %s", name, text)
        delivery.error = text
        delivery.retry_s = now_s + delivery.backoff.next_delay_s()
