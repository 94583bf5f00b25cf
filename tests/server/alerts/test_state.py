"""When alerts fire and resolve, and which notifications a target still needs."""

from copy import replace

import pytest

from rewinddb.model.documents import to_datum
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.state import (
    FLAP_WINDOW_MS,
    MAX_RESOLVE_DELAY_S,
    RETENTION_MS,
    AlertDebouncer,
    AlertDelays,
    group_issues,
    notification,
    state_for,
    undelivered,
    with_delivery,
)

BEGINS_AFTER_S, ENDS_AFTER_S = 30, 60
DELAYS = AlertDelays(BEGINS_AFTER_S, ENDS_AFTER_S)
resolve_delay_s = DELAYS.resolve_delay_s
GAP = Issue.critical("backup_gap", "main", "Vault main lacks changes.", {"vault": "main"})
OLD = Issue.warning("backup_too_old", "all", "The newest backup is old.", {})


class Simulation:
    """A debouncer with its stored alerts, and targets that accept every notification."""

    def __init__(self, *targets, critical_only=False):
        self.debouncer = AlertDebouncer(DELAYS)
        self.alerts = {}
        self.targets = dict.fromkeys(targets, critical_only)
        self.now_s = 1000.0
        self.received = []  # (target, issue type, is resolved)
        self.sent = []  # (target, critical, whether it is over, whether it replaces the other severity)

    def pass_time(self, seconds, *issues, step_s=5.0):
        until_s = self.now_s + seconds
        while self.now_s < until_s:
            self.now_s += step_s
            now_ms = int(1000 * self.now_s)
            changes = self.debouncer.changes(group_issues(issues), self.alerts, self.targets, self.now_s, now_ms)
            self.alerts = {key: row for key, row in {**self.alerts, **changes}.items() if row is not None}
            for target, critical_only in self.targets.items():
                self.deliver_to(target, critical_only)

    def deliver_to(self, target, critical_only=False):
        for alert in undelivered(self.alerts, target, critical_only):
            sent = notification(alert, target, critical_only, int(1000 * self.now_s))
            is_resolved = sent.until_ms is not None
            self.sent.append((target, sent.critical, is_resolved, sent.replaces_severity))
            self.received.append((target, alert.type, is_resolved))
            self.alerts[alert.id] = with_delivery(alert, target, state_for(alert, critical_only))


def test_alert_fires_once_and_resolves_once():
    simulation = Simulation("a", "b")
    simulation.pass_time(BEGINS_AFTER_S, GAP)
    assert simulation.received == []
    simulation.pass_time(3600, GAP)
    assert simulation.received == [("a", "backup_gap", False), ("b", "backup_gap", False)]
    [alert] = simulation.alerts.values()
    assert (alert.id, alert.since_ms, alert.info) == (GAP.id, 1_005_000, {"vault": "main"})
    simulation.pass_time(ENDS_AFTER_S)
    assert len(simulation.received) == 2
    simulation.pass_time(60)
    assert simulation.received[2:] == [("a", "backup_gap", True), ("b", "backup_gap", True)]
    [alert] = simulation.alerts.values()
    assert alert.until_ms == 1_000_000 + int(1000 * (BEGINS_AFTER_S + 3600 + 5))
    simulation.pass_time(FLAP_WINDOW_MS / 1000 + 60)
    assert simulation.alerts == {} and len(simulation.received) == 4


def test_flapping_issue_is_one_alert():
    simulation = Simulation("a")
    for _ in range(100):
        simulation.pass_time(40, GAP)
        simulation.pass_time(40)
    assert simulation.received == [("a", "backup_gap", False)]
    for _ in range(100):  # too short to be one
        simulation.pass_time(20, OLD)
        simulation.pass_time(20)
    assert "backup_too_old" not in [kind for _, kind, _ in simulation.received]


@pytest.mark.slow
def test_recurring_alert_backs_off():
    simulation = Simulation("a")
    for _ in range(24 * 12):  # a day
        simulation.pass_time(150, GAP)
        simulation.pass_time(150)
    assert len(simulation.received) == 5 and simulation.received[-1] == ("a", "backup_gap", False)
    simulation.pass_time(300)
    assert simulation.received[-1] == ("a", "backup_gap", True)
    assert [resolve_delay_s(times) for times in (1, 2, 3)] == [60, 120, 240]
    assert resolve_delay_s(7) == resolve_delay_s(10**9) == MAX_RESOLVE_DELAY_S


def test_unreachable_target_gets_missed_alerts():
    simulation = Simulation("a")
    deliver, simulation.deliver_to = simulation.deliver_to, lambda target, critical_only: None
    simulation.pass_time(300, GAP)
    simulation.pass_time(7200)
    [alert] = undelivered(simulation.alerts, "a", critical_only=False)
    assert alert.until_ms is not None
    deliver("a")
    assert simulation.received == [("a", "backup_gap", True)]
    assert undelivered(simulation.alerts, "later", critical_only=False) == [], (
        "who was added since hears of what there is, and of nothing else"
    )
    simulation.pass_time(10)
    assert simulation.alerts == {}
    simulation.pass_time(300, GAP)
    simulation.pass_time(RETENTION_MS / 1000 + 3600, step_s=600)
    assert simulation.alerts == {}


def test_critical_only_target_skips_warnings():
    simulation = Simulation("a", critical_only=True)
    simulation.pass_time(60, GAP, OLD)
    assert simulation.received == [("a", "backup_gap", False)]
    simulation.pass_time(FLAP_WINDOW_MS / 1000 + 300)
    assert simulation.received == [("a", "backup_gap", False), ("a", "backup_gap", True)] and simulation.alerts == {}


def test_new_target_gets_the_open_alerts():
    simulation = Simulation("a")
    simulation.pass_time(60, GAP)
    simulation.targets["b"] = False
    simulation.pass_time(5, GAP)
    assert simulation.received == [("a", "backup_gap", False), ("b", "backup_gap", False)]


@pytest.mark.parametrize("count", [1, 700])
def test_per_table_issues_form_one_alert(count):
    tables = [Issue("table_availability", f"id{at}", at == 1, f"Table {at}.", {"table": at}) for at in range(count)]
    found = group_issues([*tables, GAP])
    assert len(found) == 2
    merged = next(issue for issue in found.values() if issue != GAP)
    assert merged.id == next(iter(group_issues(tables[:1])))
    assert merged.is_critical == (count > 1)
    assert merged.description == ("Table 0." if count == 1 else "700 tables have this issue. The first: Table 1.")


TOO_OLD = replace(OLD, is_critical=True, description="The newest backup is far too old.")


def test_escalation_reaches_every_target():
    simulation = Simulation("team")
    simulation.targets["pager"] = True
    simulation.pass_time(60, OLD)
    simulation.pass_time(600, TOO_OLD)
    assert simulation.sent == [
        ("team", False, False, False),
        ("team", True, False, True),
        ("pager", True, False, False),
    ]
    assert simulation.alerts[OLD.id].description == TOO_OLD.description
    simulation.pass_time(600, OLD)
    assert simulation.sent[3:] == [("team", False, False, True), ("pager", True, True, False)]
    simulation.pass_time(600, TOO_OLD)
    assert simulation.sent[5:] == [("team", True, False, True), ("pager", True, False, False)]
    simulation.pass_time(600)
    assert simulation.sent[7:] == [("team", True, True, False), ("pager", True, True, False)]


def test_flapping_severity_is_not_reported():
    simulation = Simulation("a")
    simulation.pass_time(60, TOO_OLD)
    for _ in range(20):
        simulation.pass_time(40, OLD)
        simulation.pass_time(10, TOO_OLD)
    assert simulation.sent == [("a", True, False, False)]


@pytest.mark.parametrize("critical_only", [False, True])
def test_resolution_has_the_severity_that_the_target_knows(critical_only):
    simulation = Simulation("a", critical_only=critical_only)
    simulation.pass_time(60, TOO_OLD)
    deliver, simulation.deliver_to = simulation.deliver_to, lambda target, critical_only: None
    simulation.pass_time(300, OLD)
    simulation.pass_time(300)
    deliver("a", critical_only)
    assert simulation.sent == [("a", True, False, False), ("a", True, True, False)]


def test_alert_returns_as_critical_before_its_resolution_is_sent():
    simulation = Simulation("a")
    simulation.pass_time(60, OLD)
    deliver, simulation.deliver_to = simulation.deliver_to, lambda target, critical_only: None
    simulation.pass_time(300)
    simulation.pass_time(300, TOO_OLD)
    deliver("a")
    assert simulation.sent == [("a", False, False, False), ("a", True, False, True)]


def test_switch_to_critical_only_resolves_warnings():
    simulation = Simulation("a")
    simulation.pass_time(60, OLD)
    simulation.targets["a"] = True
    simulation.pass_time(600, OLD)
    assert simulation.sent == [("a", False, False, False), ("a", False, True, False)]


def test_stored_form_is_that_of_released_versions():
    simulation = Simulation("a")
    simulation.pass_time(60, GAP)
    assert to_datum(simulation.alerts[GAP.id]) == {
        "id": GAP.id,
        "type": "backup_gap",
        "critical": True,
        "description": GAP.description,
        "info": {"vault": "main"},
        "since": 1_005_000,
        "until": None,
        "times": 1,
        "told": {"a": "began"},
    }
