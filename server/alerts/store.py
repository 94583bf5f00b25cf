"""Holds the alerts in memory, and records them afterwards: in the log if possible, and else in the data directory.

An alert is often about the log or the disk, so a change takes effect at once, and nothing waits for either. If the
record is lost with its server, the next leader sends the alert again.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.server.alerts.documents import ALERTS, Alert
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.documents import SystemDocuments

log = logging.getLogger("rewinddb.server")

RETRY_S: Final = 10.0


@dataclass(slots=True)
class _Change:
    """An unrecorded change, with None for a deleted alert. `bases` are the records that it knows to replace."""

    alert: Alert | None
    bases: list[Alert | None]

    def is_outdated_by(self, recorded: Alert | None) -> bool:
        """Whether the log has this change, or a later one by another leader or a query.

        A record that this server has not seen is not always later. After a restart, a server reports a missing leader
        first, and applies the log afterwards. If it finds the previous outage there, it must still resolve its own.
        """
        if recorded in self.bases:
            return recorded == self.alert == self.bases[-1]
        if self.alert is None:
            return True
        return recorded is not None and (recorded.until_ms or recorded.since_ms) >= self.alert.since_ms


class AlertStore:
    """The alerts of the log, with this server's unrecorded changes. Call `tick` once per second.

    Args:
        stored: The text that was last passed to `store`.
        store: Writes the unrecorded alerts to the data directory, without blocking.
    """

    def __init__(
        self,
        documents: SystemDocuments,
        stored: str,
        store: Callable[[str], Deferred[None]],
        cluster_id: str,
        seconds: MonotonicClock,
    ) -> None:
        self._documents = documents
        self._store = store
        self._cluster_id = cluster_id
        self._changes: dict[str, _Change] = {}
        self._stored: dict[str, Alert] = {}
        # `SystemDocuments.change` warns of its own failures.
        self._recording = BackgroundTask("recording alerts", level=logging.DEBUG, retry_s=RETRY_S, seconds=seconds)
        self._storing = BackgroundTask("storing this server's alerts", retry_s=6 * RETRY_S, seconds=seconds)
        try:
            self._stored = msgspec.json.decode(stored or "{}", type=dict[str, Alert])
        except msgspec.DecodeError as error:
            log.warning("this server's alert state is corrupt; resolve open alerts at the targets: %s", error)
        self.update(self._stored)

    def recorded(self) -> Mapping[str, Alert]:
        return ALERTS.all(self._documents.catalog())

    def unrecorded(self) -> dict[str, Alert]:
        self._drop_outdated()
        return {key: change.alert for key, change in self._changes.items() if change.alert is not None}

    def alerts(self) -> Mapping[str, Alert]:
        recorded = self.recorded()
        if not self._changes:
            return recorded
        return self.unrecorded() | {key: alert for key, alert in recorded.items() if key not in self._changes}

    def update(self, alerts: Mapping[str, Alert | None]) -> None:
        """Replaces alerts, or deletes those that are None."""
        self._drop_outdated()
        for key, alert in alerts.items():
            self._changes.setdefault(key, _Change(alert, [self.recorded().get(key)])).alert = alert
        self.tick()

    def tick(self) -> None:
        """Starts to write the changes that the data directory or the log lacks."""
        if self._changes or self._stored:
            unrecorded = self.unrecorded()
            if unrecorded != self._stored and self._storing.is_due:
                self._storing.start(self._store_locally, unrecorded)
            if self._changes and self._recording.is_due and self._documents.is_leader():
                self._recording.start(self._record_all)

    def _drop_outdated(self) -> None:
        for key, change in list(self._changes.items()):
            if change.is_outdated_by(self.recorded().get(key)):
                del self._changes[key]

    async def _record_all(self) -> None:
        """A delivery often ends while its alert is being recorded. A failover repeats it until it is recorded."""
        while self._changes and self._documents.is_leader():
            await self._documents.change(self._effects)
            self._drop_outdated()

    def _effects(self, catalog: Catalog) -> list[Effect]:
        self._drop_outdated()
        effects = []
        for key, change in self._changes.items():
            change.bases = [self.recorded().get(key), change.alert]  # it may change again before this is applied
            effects.append(ALERTS.delete(key) if change.alert is None else ALERTS.put(catalog, key, change.alert))
        return effects

    async def _store_locally(self, alerts: dict[str, Alert]) -> None:
        """The restart that ends an outage may give the cluster a new ID, under which the targets know no alert."""
        labelled = {key: replace(one, cluster_id=one.cluster_id or self._cluster_id) for key, one in alerts.items()}
        await self._store(msgspec.json.encode(labelled).decode())
        self._stored = alerts
