"""The system documents of alerting: targets, and alerts with their delivery state."""

from typing import Any, Final

from msgspec import field

from rewinddb.model.documents import Collection, Document, replace
from rewinddb.server.alerts import TARGETS_TABLE
from rewinddb.server.jobs.documents import Timestamp


class AlertTarget(Document, frozen=True, kw_only=True):
    """A receiver of notifications. The fields are those of `rethinkdb.alert_targets`."""

    name: str
    kind: str
    url: str
    routing_key: str
    mail_from: str = field(name="from")
    mail_to: list[str] = field(name="to")
    password_file: str
    tls_ca_file: str
    starttls: bool = True
    proxy: str = ""
    critical_only: bool
    destructive_queries: bool = False
    enabled: bool


class TargetStatus(Document, frozen=True, kw_only=True):
    """The read-only fields of a row of `rethinkdb.alert_targets`."""

    state: str
    error: str | None
    delivered: Timestamp | None


# The states of an alert that a target can receive. The stored format gives a severity relative to the first one.
FIRING: Final = "began"  # open, at the severity at which it first fired
SEVERITY_CHANGED: Final = "changed"  # open, at the other severity
RESOLVED: Final = "ended"


class Alert(Document, frozen=True, kw_only=True, omit_defaults=True):
    """An issue that has lasted long enough to be reported.

    Attributes:
        until_ms: When the issue ended; None while the alert is open.
        times: How often the alert has fired in close succession.
        delivered: The state that each target last received; None if it has received nothing yet.
        is_changed: The alert is at the other severity than the one at which it first fired.
        cluster_id: Set if the alert may have to be resolved after the cluster got a new ID.
    """

    id: str
    type: str
    critical: bool
    description: str
    info: dict[str, Any]
    since_ms: int = field(name="since")
    until_ms: int | None = field(name="until")
    times: int
    delivered: dict[str, str | None] = field(name="told")
    is_changed: bool = False
    cluster_id: str = ""

    @property
    def is_open(self) -> bool:
        return self.until_ms is None

    @property
    def open_state(self) -> str:
        return SEVERITY_CHANGED if self.is_changed else FIRING

    @property
    def began_critical(self) -> bool:
        return not self.critical if self.is_changed else self.critical

    def with_severity(self, *, critical: bool) -> Alert:
        return replace(self, critical=critical, is_changed=critical != self.began_critical)

    def is_critical_at(self, target: str) -> bool:
        """The severity at which a target has this alert open, or else the current one."""
        received = self.delivered.get(target)
        if received == FIRING:
            return self.began_critical
        return not self.began_critical if received == SEVERITY_CHANGED else self.critical


class Notification(Alert, frozen=True, kw_only=True):
    """An alert as it is sent to one target. It is never stored.

    Attributes:
        is_new: The target has not received this alert before.
        replaces_severity: The target has it at the other severity.
    """

    is_new: bool
    replaces_severity: bool = False


TARGETS: Final = Collection(TARGETS_TABLE, AlertTarget)
ALERTS: Final = Collection("alerts", Alert)
