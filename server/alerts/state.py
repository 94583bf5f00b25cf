"""Debounces issues into alerts, so that a flapping issue does not flood the targets.

    fires        once the issue has lasted `begin_after_s`
    escalates    once it has been critical for `begin_after_s`; it is a warning again after `end_after_s`
    resolves     once it has been absent for `end_after_s`; twice as long each time it returns within CALM_MS

This module does no I/O. An alert's record is plain JSON:

    {"id", "type", "critical", "description", "info", "since", "until", "times", "told": {target: None | state}}

`told` holds the state that each target last received. An open record is in state BEGAN at its first severity, and in
state CHANGED (`"is_changed": true`) at the other one. `"cluster_id"` is present if the alert may have to be resolved
after the cluster got a new ID.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from rewinddb.model.issue import Issue

MAX_RESOLVE_DELAY_S: Final = 3600.0
FLAP_WINDOW_MS: Final = 3_600_000
RETENTION_MS: Final = 7 * 86_400_000  # how long a resolved alert is kept for an unreachable target
FIRING: Final = "began"
SEVERITY_CHANGED: Final = "changed"
RESOLVED: Final = "ended"

PER_TABLE_ISSUES: Final = frozenset({"table_availability", "source_table"})
"""Issue types that are reported per table but have one cause. Each type forms a single alert."""

Row = dict[str, Any]
Targets = Mapping[str, bool]
"""Target name -> whether it receives only critical alerts."""


@dataclass(frozen=True, slots=True)
class AlertDelays:
    """The settings `alerts.begin_after_ms` and `alerts.end_after_ms`, in seconds."""

    begin_after_s: float
    end_after_s: float

    def resolve_delay_s(self, times: int) -> float:
        """Returns how long an issue must be absent to resolve an alert that has fired `times` times."""
        return min(self.end_after_s * 2.0 ** min(times - 1, 20), max(MAX_RESOLVE_DELAY_S, self.end_after_s))


def group_issues(issues: Iterable[Issue]) -> dict[str, Issue]:
    """Returns the issues by alert ID, merging those of OF_TABLES."""
    found: dict[str, Issue] = {}
    of_tables: defaultdict[str, list[Issue]] = defaultdict(list)
    for issue in issues:
        if issue.kind in PER_TABLE_ISSUES:
            of_tables[issue.kind].append(issue)
        else:
            found[issue.id] = issue
    for kind, alike in of_tables.items():
        first = max(alike, key=lambda issue: issue.is_critical)
        whole = replace(first, about="")
        if len(alike) > 1:
            text = f"{len(alike)} tables have this alarm. The first: {first.description}"
            whole = Issue(kind, "", first.is_critical, text, {"tables": len(alike)})
        found[whole.id] = whole
    return found


class AlertDebouncer:
    """Tracks on this server how long each issue has been present, absent or at another severity."""

    def __init__(self, delays: AlertDelays) -> None:
        self._delays = delays
        self._changed_since_s: dict[str, float] = {}
        self._present_since_s: dict[str, float] = {}
        self._absent_since_s: dict[str, float] = {}

    def changes(
        self, issues: Mapping[str, Issue], known: Mapping[str, Row], targets: Targets, now_s: float, now_ms: int
    ) -> dict[str, Row | None]:
        """Returns the changed records, with None for those to delete. `now_s` is monotonic time."""
        self._present_since_s = {key: self._present_since_s.get(key, now_s) for key in issues}
        gone = [key for key, record in known.items() if record["until"] is None and key not in issues]
        self._absent_since_s = {key: self._absent_since_s.get(key, now_s) for key in gone}
        changed = [
            key
            for key, record in known.items()
            if record["until"] is None and key in issues and issues[key].is_critical != record["critical"]
        ]
        self._changed_since_s = {key: self._changed_since_s.get(key, now_s) for key in changed}
        changes: dict[str, Row | None] = {}
        for key in changed:
            issue = issues[key]
            delay_s = self._delays.begin_after_s if issue.is_critical else self._delays.end_after_s
            if now_s - self._changed_since_s[key] >= delay_s:
                changes[key] = known[key] | _described(issue, known[key])
        for key, issue in issues.items():
            record, lasts_s = known.get(key), now_s - self._present_since_s[key]
            if (record is None or record["until"] is not None) and lasts_s >= self._delays.begin_after_s:
                changes[key] = _fired(key, issue, record, targets, now_ms - int(1000 * lasts_s))
        for key in gone:
            away_s = now_s - self._absent_since_s[key]
            if away_s >= self._delays.resolve_delay_s(known[key]["times"]):
                changes[key] = {**known[key], "until": now_ms - int(1000 * away_s)}
        return {key: None for key, record in known.items() if _is_expired(record, targets, now_ms)} | changes


def _described(issue: Issue, before: Row | None) -> Row:
    """Returns the fields of a record that mirror the issue."""
    fields: Row = {"critical": issue.is_critical, "description": issue.description, "info": issue.info}
    if before is not None:
        fields["is_changed"] = before.get("is_changed", False) != (before["critical"] != issue.is_critical)
    return fields


def _fired(key: str, issue: Issue, before: Row | None, targets: Targets, since_ms: int) -> Row:
    """Returns the record of an alert that fires, or fires again.

    A target that never received the resolution is not notified of the recurrence.
    """
    told = dict.fromkeys(targets) | ({} if before is None else before["told"])
    return {
        "id": key,
        "type": issue.kind,
        **_described(issue, before),
        "since": since_ms,
        "until": None,
        "times": 1 if before is None else before["times"] + 1,
        "told": {target: None if last == RESOLVED else last for target, last in told.items()},
    }


def _is_expired(record: Row, targets: Targets, now_ms: int) -> bool:
    if record["until"] is None:
        return False
    over_ms = abs(now_ms - record["until"])
    is_told = not any(undelivered({"": record}, target, only_critical) for target, only_critical in targets.items())
    return over_ms > RETENTION_MS or (is_told and over_ms > FLAP_WINDOW_MS)


def undelivered(known: Mapping[str, Row], target: str, only_critical: bool) -> list[Row]:
    """Returns the records whose current state a target has not received, oldest first."""
    news = []
    for record in known.values():
        state, last = state_for(record, only_critical), record["told"].get(target, RESOLVED)
        missed_all_of_it = last is None and (record["critical"] or not only_critical)
        if last != state and (last is not None or missed_all_of_it):
            news.append(record)
    return sorted(news, key=lambda record: (record["since"], record["id"]))


def with_delivery(record: Row, target: str, state: str) -> Row:
    """The record after a target has received that state."""
    return {**record, "told": {**record["told"], target: state}}


def without_target(known: Mapping[str, Row], target: str) -> dict[str, Row]:
    """Returns the records to update when a target is removed, so that a new one with its name gets all open alerts."""
    return {
        key: {**record, "told": {name: last for name, last in record["told"].items() if name != target}}
        for key, record in known.items()
        if target in record["told"]
    }


def state_for(record: Row, only_critical: bool) -> str:
    """Returns an alert's state for a target. For a critical-only target, a warning counts as resolved."""
    if record["until"] is not None or (only_critical and not record["critical"]):
        return RESOLVED
    return _open_state(record)


def _open_state(record: Row) -> str:
    return SEVERITY_CHANGED if record.get("is_changed") else FIRING


def notification(record: Row, target: str, only_critical: bool, now_ms: int) -> Row:
    """Returns a record as it is sent to a target.

    `is_new` means that the target has not received this alert, `replaces_severity` that it has it at the other
    severity.
    """
    last = record["told"].get(target)
    knows_other = last in (FIRING, SEVERITY_CHANGED) and last != _open_state(record)
    if state_for(record, only_critical) != RESOLVED:
        return {**record, "is_new": last is None, "replaces_severity": knows_other}
    until_ms = max(now_ms, record["since"]) if record["until"] is None else record["until"]
    return {**record, "is_new": last is None, "until": until_ms, "critical": record["critical"] != knows_other}
