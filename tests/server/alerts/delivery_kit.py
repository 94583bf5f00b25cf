"""Notifications, and their delivery to a target."""

from msgspec.structs import replace

from rewinddb.server.alerts.delivery import send
from rewinddb.server.alerts.documents import Notification
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.targets_table import parse_target

SOURCE = AlertSource("alpha", "c1")
FIRING = Notification(
    id="a1",
    type="backup_gap",
    critical=True,
    description="Vault main lacks <many> changes.\nFor long.",
    info={"vault": "main"},
    since_ms=1_700_000_000_000,
    until_ms=None,
    times=1,
    delivered={},
    is_new=True,
)
RESOLVED = replace(FIRING, id="a2", critical=False, until_ms=1_700_000_060_000, is_new=False)


def notify(kind, url, *alerts, **fields):
    send(parse_target("oncall", {"kind": kind, "url": url, **fields}), SOURCE, alerts or [FIRING, RESOLVED])
