"""Debounces issues into alerts, so that a flapping issue does not flood the targets.

    fires        once the issue has lasted `begin_after_s`
    escalates    once it has been critical for `begin_after_s`; it is a warning again after `end_after_s`
    resolves     once it has been absent for `end_after_s`; twice as long each time it returns within FLAP_WINDOW_MS

A target is notified whenever an alert's state differs from the one that it last received. This module does no I/O.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from rewinddb.model.documents import replace
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.documents import RESOLVED, Alert, Notification

MAX_RESOLVE_DELAY_S: Final = 3600.0
FLAP_WINDOW_MS: Final = 3_600_000
RETENTION_MS: Final = 7 * 86_400_000  # how long a resolved alert is kept for an unreachable target

PER_TABLE_ISSUES: Final = frozenset({"table_availability", "source_table"})
"""Issue types that are reported per table but have one cause. Each type forms a single alert."""

Targets = Mapping[str, bool]
"""Target name -> whether it receives only critical alerts."""


class AlertDelays(Struct, frozen=True):
    """The settings `alerts.begin_after_ms` and `alerts.end_after_ms`, in seconds."""

    begin_after_s: float
    end_after_s: float

    def resolve_delay_s(self, times: int) -> float:
        """Returns how long an issue must be absent to resolve an alert that has fired `times` times."""
        return min(self.end_after_s * 2.0 ** min(times - 1, 20), max(MAX_RESOLVE_DELAY_S, self.end_after_s))


def group_issues(issues: Iterable[Issue]) -> dict[str, Issue]:
    """Returns the issues by alert ID, merging those of PER_TABLE_ISSUES."""
    found: dict[str, Issue] = {}
    per_table: defaultdict[str, list[Issue]] = defaultdict(list)
    for issue in issues:
        if issue.kind in PER_TABLE_ISSUES:
            per_table[issue.kind].append(issue)
        else:
            found[issue.id] = issue
    for kind, group in per_table.items():
        first = max(group, key=lambda issue: issue.is_critical)
        merged = dataclasses.replace(first, about="")
        if len(group) > 1:
            text = f"{len(group)} tables have this issue. The first: {first.description}"
            merged = Issue(kind, "", first.is_critical, text, {"tables": len(group)})
        found[merged.id] = merged
    return found


class AlertDebouncer:
    """Tracks on this server how long each issue has been present, absent or at another severity."""

    def __init__(self, delays: AlertDelays) -> None:
        self._delays = delays
        self._changed_since_s: dict[str, float] = {}
        self._present_since_s: dict[str, float] = {}
        self._absent_since_s: dict[str, float] = {}

    def changes(
        self, issues: Mapping[str, Issue], alerts: Mapping[str, Alert], targets: Targets, now_s: float, now_ms: int
    ) -> dict[str, Alert | None]:
        """Returns the changed alerts, with None for those to delete. `now_s` is monotonic time."""
        open_alerts = {key: alert for key, alert in alerts.items() if alert.is_open}
        self._present_since_s = {key: self._present_since_s.get(key, now_s) for key in issues}
        self._absent_since_s = {key: self._absent_since_s.get(key, now_s) for key in open_alerts if key not in issues}
        self._changed_since_s = {
            key: self._changed_since_s.get(key, now_s)
            for key, alert in open_alerts.items()
            if key in issues and issues[key].is_critical != alert.critical
        }
        changes: dict[str, Alert | None] = {
            key: None for key, alert in alerts.items() if _is_expired(alert, targets, now_ms)
        }
        for key, since_s in self._changed_since_s.items():
            delay_s = self._delays.begin_after_s if issues[key].is_critical else self._delays.end_after_s
            if now_s - since_s >= delay_s:
                changes[key] = _with_issue(alerts[key], issues[key])
        for key, since_s in self._present_since_s.items():
            if key not in open_alerts and now_s - since_s >= self._delays.begin_after_s:
                changes[key] = fired(key, issues[key], alerts.get(key), targets, now_ms - int(1000 * (now_s - since_s)))
        for key, since_s in self._absent_since_s.items():
            if now_s - since_s >= self._delays.resolve_delay_s(alerts[key].times):
                changes[key] = replace(alerts[key], until_ms=now_ms - int(1000 * (now_s - since_s)))
        return changes


def _with_issue(alert: Alert, issue: Issue) -> Alert:
    """Returns the alert with the issue's current severity and description."""
    return replace(alert.with_severity(critical=issue.is_critical), description=issue.description, info=issue.info)


def fired(key: str, issue: Issue, previous: Alert | None, targets: Targets, since_ms: int) -> Alert:
    """Returns an alert that fires, or fires again.

    A target that never received the resolution is not notified of the recurrence.
    """
    delivered = dict.fromkeys(targets) | ({} if previous is None else previous.delivered)
    return Alert(
        id=key,
        type=issue.kind,
        critical=issue.is_critical,
        description=issue.description,
        info=issue.info,
        since_ms=since_ms,
        until_ms=None,
        times=1 if previous is None else previous.times + 1,
        delivered={target: None if last == RESOLVED else last for target, last in delivered.items()},
        is_changed=previous is not None and issue.is_critical != previous.began_critical,
    )


def _is_expired(alert: Alert, targets: Targets, now_ms: int) -> bool:
    if alert.until_ms is None:
        return False
    age_ms = abs(now_ms - alert.until_ms)
    is_pending = any(_is_undelivered(alert, target, critical_only) for target, critical_only in targets.items())
    return age_ms > (RETENTION_MS if is_pending else FLAP_WINDOW_MS)


def _is_undelivered(alert: Alert, target: str, critical_only: bool) -> bool:
    last = alert.delivered.get(target, RESOLVED)
    if last is None:
        return alert.critical or not critical_only
    return last != state_for(alert, critical_only)


def undelivered(alerts: Mapping[str, Alert], target: str, critical_only: bool) -> list[Alert]:
    """Returns the alerts whose current state a target has not received, oldest first."""
    pending = (alert for alert in alerts.values() if _is_undelivered(alert, target, critical_only))
    return sorted(pending, key=lambda alert: (alert.since_ms, alert.id))


def with_delivery(alert: Alert, target: str, state: str) -> Alert:
    return replace(alert, delivered={**alert.delivered, target: state})


def without_target(alerts: Mapping[str, Alert], target: str) -> dict[str, Alert]:
    """Returns the alerts to update when a target is removed, so that a new one with its name gets all open alerts."""
    return {
        key: replace(alert, delivered={name: last for name, last in alert.delivered.items() if name != target})
        for key, alert in alerts.items()
        if target in alert.delivered
    }


def state_for(alert: Alert, critical_only: bool) -> str:
    """Returns an alert's state for a target. For a critical-only target, a warning counts as resolved."""
    if not alert.is_open or (critical_only and not alert.critical):
        return RESOLVED
    return alert.open_state


def notification(alert: Alert, target: str, critical_only: bool, now_ms: int) -> Notification:
    """Returns an alert as it is sent to a target. A resolution has the severity that the target knows."""
    knows_critical = alert.is_critical_at(target)
    sent = Notification(**asdict(alert), is_new=alert.delivered.get(target) is None)
    if state_for(alert, critical_only) != RESOLVED:
        return replace(sent, replaces_severity=knows_critical != alert.critical)
    until_ms = max(now_ms, alert.since_ms) if alert.until_ms is None else alert.until_ms
    return replace(sent, until_ms=until_ms, critical=knows_critical)
