"""When alarms begin and end, and what a target is still to be told."""

from dataclasses import replace

import pytest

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
ends_after_s = DELAYS.resolve_delay_s
GAP = Issue("backup_gap", "main", True, "Vault main lacks changes.", {"vault": "main"})
OLD = Issue("backup_too_old", "all", False, "The newest backup is old.", {})


class World:
    """A watch whose changes are written down at once, and targets that take what they are told."""

    def __init__(self, *targets, critical_only=False):
        self.watch = AlertDebouncer(DELAYS)
        self.known = {}
        self.targets = dict.fromkeys(targets, critical_only)
        self.now_s = 1000.0
        self.heard = []  # (target, kind of alarm, whether it is over)
        self.sent = []  # (target, critical, whether it is over, whether it replaces the other severity)

    def pass_time(self, seconds, *issues, step_s=5.0):
        until_s = self.now_s + seconds
        while self.now_s < until_s:
            self.now_s += step_s
            now_ms = int(1000 * self.now_s)
            changes = self.watch.changes(group_issues(issues), self.known, self.targets, self.now_s, now_ms)
            self.known = {key: row for key, row in {**self.known, **changes}.items() if row is not None}
            for target, critical_only in self.targets.items():
                self.tell(target, critical_only)

    def tell(self, target, critical_only=False):
        for record in undelivered(self.known, target, critical_only):
            sent = notification(record, target, critical_only, int(1000 * self.now_s))
            is_over = sent["until"] is not None
            self.sent.append((target, sent["critical"], is_over, sent.get("replaces_severity", False)))
            self.heard.append((target, record["type"], is_over))
            self.known[record["id"]] = with_delivery(record, target, state_for(record, critical_only))


def test_an_alarm_is_told_once_when_it_begins_and_once_when_it_ends():
    world = World("a", "b")
    world.pass_time(BEGINS_AFTER_S, GAP)
    assert world.heard == []
    world.pass_time(3600, GAP)
    assert world.heard == [("a", "backup_gap", False), ("b", "backup_gap", False)]
    [record] = world.known.values()
    assert (record["id"], record["since"], record["info"]) == (GAP.id, 1_005_000, {"vault": "main"})
    world.pass_time(ENDS_AFTER_S)
    assert len(world.heard) == 2
    world.pass_time(60)
    assert world.heard[2:] == [("a", "backup_gap", True), ("b", "backup_gap", True)]
    [record] = world.known.values()
    assert record["until"] == 1_000_000 + int(1000 * (BEGINS_AFTER_S + 3600 + 5))
    world.pass_time(FLAP_WINDOW_MS / 1000 + 60)
    assert world.known == {} and len(world.heard) == 4


def test_an_alarm_that_comes_and_goes_is_one():
    world = World("a")
    for _ in range(100):
        world.pass_time(40, GAP)
        world.pass_time(40)
    assert world.heard == [("a", "backup_gap", False)]
    for _ in range(100):  # too short to be one
        world.pass_time(20, OLD)
        world.pass_time(20)
    assert "backup_too_old" not in [kind for _, kind, _ in world.heard]


def test_an_alarm_that_comes_back_again_and_again_is_told_of_ever_less():
    world = World("a")
    for _ in range(24 * 12):  # a day
        world.pass_time(150, GAP)
        world.pass_time(150)
    assert len(world.heard) == 5 and world.heard[-1] == ("a", "backup_gap", False)
    world.pass_time(300)
    assert world.heard[-1] == ("a", "backup_gap", True)
    assert [ends_after_s(times) for times in (1, 2, 3)] == [60, 120, 240]
    assert ends_after_s(7) == ends_after_s(10**9) == MAX_RESOLVE_DELAY_S


def test_who_was_away_hears_of_what_began_and_ended_meanwhile():
    world = World("a")
    away, world.tell = world.tell, lambda target, critical_only: None
    world.pass_time(300, GAP)
    world.pass_time(7200)
    [record] = undelivered(world.known, "a", False)
    assert record["until"] is not None
    away("a")
    assert world.heard == [("a", "backup_gap", True)]
    assert undelivered(world.known, "later", False) == [], (
        "who was added since hears of what there is, and of nothing else"
    )
    world.pass_time(10)
    assert world.known == {}
    world.pass_time(300, GAP)
    world.pass_time(RETENTION_MS / 1000 + 3600, step_s=600)
    assert world.known == {}


def test_a_target_that_wants_critical_alarms_only():
    world = World("a", critical_only=True)
    world.pass_time(60, GAP, OLD)
    assert world.heard == [("a", "backup_gap", False)]
    world.pass_time(FLAP_WINDOW_MS / 1000 + 300)
    assert world.heard == [("a", "backup_gap", False), ("a", "backup_gap", True)] and world.known == {}


def test_a_target_that_is_added_hears_of_the_alarms_that_there_are():
    world = World("a")
    world.pass_time(60, GAP)
    world.targets["b"] = False
    world.pass_time(5, GAP)
    assert world.heard == [("a", "backup_gap", False), ("b", "backup_gap", False)]


@pytest.mark.parametrize("count", [1, 700])
def test_one_cause_for_many_tables_is_one_alarm(count):
    tables = [Issue("table_availability", f"id{at}", at == 1, f"Table {at}.", {"table": at}) for at in range(count)]
    found = group_issues([*tables, GAP])
    assert len(found) == 2
    whole = next(issue for issue in found.values() if issue != GAP)
    assert whole.id == next(iter(group_issues(tables[:1])))
    assert whole.is_critical == (count > 1)
    assert whole.description == ("Table 0." if count == 1 else "700 tables have this alarm. The first: Table 1.")


TOO_OLD = replace(OLD, is_critical=True, description="The newest backup is far too old.")


def test_a_warning_that_turns_critical_reaches_every_target():
    world = World("team")
    world.targets["pager"] = True
    world.pass_time(60, OLD)
    world.pass_time(600, TOO_OLD)
    assert world.sent == [("team", False, False, False), ("team", True, False, True), ("pager", True, False, False)]
    assert world.known[OLD.id]["description"] == TOO_OLD.description
    world.pass_time(600, OLD)
    assert world.sent[3:] == [("team", False, False, True), ("pager", True, True, False)]
    world.pass_time(600, TOO_OLD)
    assert world.sent[5:] == [("team", True, False, True), ("pager", True, False, False)]
    world.pass_time(600)
    assert world.sent[7:] == [("team", True, True, False), ("pager", True, True, False)]


def test_a_severity_that_flaps_is_not_reported():
    world = World("a")
    world.pass_time(60, TOO_OLD)
    for _ in range(20):
        world.pass_time(40, OLD)
        world.pass_time(10, TOO_OLD)
    assert world.sent == [("a", True, False, False)]


@pytest.mark.parametrize("critical_only", [False, True])
def test_a_target_that_missed_a_change_gets_the_end_of_the_severity_that_it_knows(critical_only):
    world = World("a", critical_only=critical_only)
    world.pass_time(60, TOO_OLD)
    deliver, world.tell = world.tell, lambda target, critical_only: None
    world.pass_time(300, OLD)
    world.pass_time(300)
    deliver("a", critical_only)
    assert world.sent == [("a", True, False, False), ("a", True, True, False)]


def test_an_alarm_that_returns_as_critical_before_its_end_was_delivered():
    world = World("a")
    world.pass_time(60, OLD)
    deliver, world.tell = world.tell, lambda target, critical_only: None
    world.pass_time(300)
    world.pass_time(300, TOO_OLD)
    deliver("a")
    assert world.sent == [("a", False, False, False), ("a", True, False, True)]


def test_a_target_that_becomes_critical_only_gets_the_end_of_its_warnings():
    world = World("a")
    world.pass_time(60, OLD)
    world.targets["a"] = True
    world.pass_time(600, OLD)
    assert world.sent == [("a", False, False, False), ("a", False, True, False)]
