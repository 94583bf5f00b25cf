"""The alert about a blocked event loop."""

from rewinddb.server.alerts.delivery import DeliveryFailed
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.targets_table import parse_target
from rewinddb.server.alerts.watchdog import LoopWatchdog


def test_each_target_gets_the_alert_once():
    sent, refusals = [], [DeliveryFailed("down")]

    def send(target, source, alerts):
        if target.name == "b" and refusals:
            raise refusals.pop()
        sent.extend((target.name, one.type, one.critical) for one in alerts)

    watchdog = LoopWatchdog("id", 60, print, send, print)
    targets = {name: parse_target(name, {"url": "http://127.0.0.1/"}) for name in "ab"}
    watchdog._receivers, alert = (targets, AlertSource("alpha", "c1")), None
    for blocked_s in (60, 65, 70):
        alert = watchdog._notify(alert, blocked_s)
    assert sent == [("a", "member_stalled", True), ("b", "member_stalled", True)]
    assert alert.description.startswith("Server alpha: It has served nobody for 60 seconds")
