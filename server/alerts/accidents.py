"""Reports destructive queries that are not routine, with the commands that repair them.

One log entry deletes the findings of a burst, adds them to the history of their shapes and creates their alert. So
each is reported once, whichever member leads. A run that goes on keeps its finding, and gets a last report when it has
ended. The alert is no issue: it has ended when it is created.

A run that repeats a reported one, or that looks like steady traffic, is only logged, and a quiet finding not even
that. Their history is still protected.
"""

import logging
import re
import shlex
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple
from uuid import uuid4

from twisted.internet.defer import Deferred, maybeDeferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import QueryId
from rewinddb.model.text.escaping import escape_line
from rewinddb.model.text.formatting import format_time, plural
from rewinddb.server.alerts import DESTRUCTIVE_QUERY
from rewinddb.server.alerts.documents import ALERTS, TARGETS, Alert
from rewinddb.server.alerts.routine import MAX_SHAPES, SHAPES, ShapeHistory
from rewinddb.server.data.destructive_queries import (
    DROPPED,
    FINDINGS,
    OPEN_RUNS,
    QUIET,
    DestructiveQueries,
    DestructiveQuery,
)
from rewinddb.server.data.protected_history import accident_effects
from rewinddb.server.data.write_runs import MAX_PAUSE_MS
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.jobs.documents import SystemDocuments

log = logging.getLogger("rewinddb.server")

QUIET_S: Final = 5.0  # a burst ends after this long without a finding
MAX_BURST_S: Final = 30.0
MIN_ONGOING_MS: Final = 20_000
MAX_REMEMBERED: Final = 1000  # runs that may still go on
MAX_LISTED: Final = 10
GOES_ON: Final = "The queries are still going on. Stop them, and use the command in the last report, which follows."
HAS_ENDED: Final = "The queries have ended, and this report replaces the earlier one."
LEADER_CHANGED: Final = "The leader has changed, so the repair covers all queries of that text until this report."
MAY_INCLUDE: Final = "The repair may also revert correct writes that have the same query text."
MAY_MISS: Final = "The repair may miss wrong writes, because it leaves out similar ones of about the same time."
EVENT: Final = "destructive query"  # in the event log
STEADY_EVENT: Final = "steady writes"
NO_REPAIR: Final = "No checkpoint or backup reaches back that far, so it cannot be repaired from the history."

_QUERY_TEXT: Final = re.compile(r" Query text: .*?(?= Destructive query: | The server's log has |$)")

IsRecoverable = Callable[[str, int], bool]
"""Whether the history has a table or database as it was at a time, in milliseconds."""


class _Report(NamedTuple):
    """`text` lacks the query's own, so that it may be logged."""

    found: DestructiveQuery
    text: str
    is_sent: bool


@dataclass(eq=False, repr=False)
class AccidentReporter:
    """Stores findings, and turns them into alerts on the leader. Call `tick` once per second.

    `propose` must not wait for the catalog lock, which a drop holds until it is acknowledged.
    """

    queries: DestructiveQueries
    documents: SystemDocuments
    propose: Callable[[list[Effect]], Deferred[None]]
    is_recoverable: IsRecoverable
    seconds: MonotonicClock

    def __post_init__(self) -> None:
        self.queries.on_found, self.queries.on_protected = self._record, self._protect
        self._burst: Mapping[str, DestructiveQuery | None] = {}
        self._began_s = self._grew_s = 0.0
        self._own: deque[str] = deque(maxlen=MAX_REMEMBERED)  # the findings that this leader has made
        self._reported: dict[str, str] = {}  # by finding: the ID in its last report, or "" if that said that it goes on
        self._reporting = document_update_task("the report of destructive queries")

    def tick(self) -> None:
        grown, now_s = self.queries.take_unrecorded(), self.seconds()
        if not self.documents.is_leader():
            self._burst = {}
            self.queries.forget()
            self._own.clear()
            return
        effects = self.queries.expiry_effects()
        effects += self.queries.running.update_effects(self.documents.catalog(), self.documents.now_ms())
        if effects:
            self._protect(effects)
        if grown:
            self._record(grown)
        if not self._burst:
            self._began_s = now_s
        # Steady traffic never stops growing, and must not delay the reports of others.
        stored = self.documents.all(FINDINGS)
        findings = {key: None if found.is_steady else found for key, found in stored.items() if not found.is_quiet}
        if findings != self._burst or not stored:
            self._burst, self._grew_s = findings, now_s
        if stored and now_s >= min(self._grew_s + QUIET_S, self._began_s + MAX_BURST_S):
            self._burst, self._grew_s = {}, now_s
            self._reporting.start(self.documents.change, self._report)

    def _record(self, findings: Sequence[DestructiveQuery]) -> None:
        catalog = self.documents.catalog()
        effects = []
        for found in findings:
            stored = FINDINGS.get(catalog, found.key)
            if found.is_quiet:  # it must not replace a former leader's finding that awaits its report
                effects.append(FINDINGS.put(catalog, found.key, stored if stored and not stored.is_quiet else found))
                continue
            is_reported = found.key in self._reported or (stored is not None and stored.is_reported)
            effects.append(FINDINGS.put(catalog, found.key, replace(found, is_reported=is_reported)))
            if found.key not in self._own:
                self._own.append(found.key)
        maybeDeferred(self.propose, effects).addErrback(
            lambda failure: log.warning("could not record that %s (%s)", _summary(findings[0]), failure.value)
        )

    def _protect(self, effects: list[Effect]) -> None:
        maybeDeferred(self.propose, effects).addErrback(
            lambda failure: log.warning("could not record which history running queries need (%s)", failure.value)
        )

    def _report(self, catalog: Catalog) -> Iterator[Effect]:
        now_ms, active, shapes = self.documents.now_ms(), self.queries.active_keys(), dict(SHAPES.all(catalog))
        by_shape: dict[str, list[DestructiveQuery]] = {}
        for found in FINDINGS.all(catalog).values():
            if found.key not in active or now_ms - found.time_ms >= MIN_ONGOING_MS:  # a short run gets one report
                by_shape.setdefault(found.shape, []).append(found)
        reports, protected = [], []
        for shape, findings in by_shape.items():
            history = shapes.get(shape, ShapeHistory()).including(findings)
            is_new = not history.is_repetition()
            for found in findings:
                goes_on = found.key in active and not found.is_quiet  # a quiet one is recorded again as it grows
                is_unusual = found.is_reported or not history.is_routine(found)
                is_sent = found.is_reported or (is_unusual and is_new and not (found.is_steady or found.is_quiet))
                if is_sent:
                    history = history.reported()
                    reports += self._new_reports(found, goes_on=goes_on)
                elif is_unusual and not (goes_on or found.is_quiet):
                    reports.append(_Report(found, self._describe(self._widened(found), []), is_sent=False))
                if not goes_on:
                    shapes[shape] = history
                    if is_unusual:
                        protected.append(found.first_index)
                    yield FINDINGS.delete(found.key)
                elif is_sent and not found.is_reported:
                    yield FINDINGS.put(catalog, found.key, replace(found, is_reported=True))
        yield from accident_effects(catalog, protected, now_ms)
        # A test suite drops thousands of small tables, which must not displace the record of the nightly jobs.
        ranked = sorted(shapes.items(), key=lambda item: (not item[0].startswith(QUIET), item[1].newest_ms))
        yield from SHAPES.changes(catalog, dict(ranked[-MAX_SHAPES:]))
        reports.sort(key=lambda report: (report.found.time_ms, report.found.first_index))
        for found, text, _ in reports:
            log.log(logging.INFO if found.is_steady else logging.WARNING, "%s: %s", _event(found), text)
        for found, text, _ in _largest(reports):
            fields = {"tables": [found.name], "rows": found.rows}
            yield from self.documents.log_event(_event(found), f"{_event(found)}: {text}", fields)
        targets = [name for name, one in TARGETS.all(catalog).items() if one.enabled and one.destructive_queries]
        if targets and (sent := [report for report in reports if report.is_sent]):
            alert = _alert(sent, targets, now_ms)
            yield ALERTS.put(catalog, alert.id, alert)

    def _widened(self, found: DestructiveQuery) -> DestructiveQuery:
        """Extends a range to the present if it is from a former leader, which may have recorded only some queries."""
        selection = QueryId.parse(found.selection)
        if not selection.last or found.key in self._own:
            return found
        selection = selection._replace(last=max(selection.last, self.queries.newest_index()))
        return replace(found, selection=str(selection), is_final=False, may_include_correct=True)

    def _new_reports(self, stored: DestructiveQuery, *, goes_on: bool) -> list[_Report]:
        """Returns none if an earlier report has said the same."""
        found = self._widened(stored)
        ids, earlier = _ids(found), self._reported.pop(found.key, "" if found.is_reported else None)
        is_repeated = earlier == ids or (goes_on and earlier == "")
        self._reported[found.key] = earlier or "" if is_repeated else "" if goes_on else ids
        if len(self._reported) > MAX_REMEMBERED:
            del self._reported[next(iter(self._reported))]
        if is_repeated:
            return []
        state = [GOES_ON] if goes_on else [HAS_ENDED] if earlier is not None else []
        if found is not stored:
            state.append(LEADER_CHANGED)
        return [
            _Report(found, self._describe(replace(found, is_final=found.is_final and not goes_on), state), is_sent=True)
        ]

    def _describe(self, found: DestructiveQuery, state: Sequence[str]) -> str:
        if not self.is_recoverable(found.name, found.time_ms):
            advice = [NO_REPAIR]
        elif found.action == DROPPED:
            advice = [_undrop_advice(found, self.documents.catalog())]
        else:
            advice = [f"To preview the repair, run `rewinddb undo {_ids(found)} --dry-run`."]
            if found.may_include_correct:
                advice.append(MAY_INCLUDE)
            if found.may_miss_wrong:
                advice.append(MAY_MISS)
            if found.may_include_correct or found.may_miss_wrong:
                advice.append(f"To check the queries, run `{_writes_command(found)}`.")
        return " ".join([f"{_summary(found)}.", *state, *advice])


def _event(found: DestructiveQuery) -> str:
    return STEADY_EVENT if found.is_steady else EVENT


def _ids(found: DestructiveQuery) -> str:
    return " ".join([found.selection, *found.last_batches])


def _writes_command(found: DestructiveQuery) -> str:
    by = ["--by", found.user] if _quoted(found.user) == found.user else []
    flags = [*by, "--since", format_time(found.time_ms - MAX_PAUSE_MS), "--each", "--limit", "1000"]
    arguments = [*flags, "--", found.name] if found.name.startswith("-") else [found.name, *flags]
    return shlex.join(["rewinddb", "writes", *arguments])


def _largest(reports: Sequence[_Report]) -> list[_Report]:
    listed = sorted(reports, key=lambda report: -report.found.rows)[:MAX_LISTED]
    return [report for report in reports if report in listed]


def _alert(reports: Sequence[_Report], targets: Sequence[str], now_ms: int) -> Alert:
    """Lists the largest ones, newest first, which is the order in which they can be repaired."""
    sentences, findings = [], [report.found for report in reports]
    for found, text, _ in reversed(_largest(reports)):
        sentences.append(f"Destructive query: {text}")
        if found.text:
            sentences.append(f"Query text: {_quoted(found.text)}.")
    if len(reports) > MAX_LISTED:
        sentences.append(f"The server's log has {len(reports) - MAX_LISTED} more.")
    queries = {found.query: found.queries for found in findings}
    return Alert(
        id=str(uuid4()),
        type=DESTRUCTIVE_QUERY,
        critical=True,
        description=" ".join(sentences),
        info={"queries": sum(queries.values()), "rows": sum(found.rows for found in findings)},
        since_ms=min(findings[0].time_ms, now_ms),
        until_ms=now_ms,
        times=1,
        delivered=dict.fromkeys(targets),
    )


def forget_texts_effects(catalog: Catalog) -> Iterator[Effect]:
    """Removes the query texts from findings and undelivered alerts, for a purge."""
    for key, found in FINDINGS.all(catalog).items():
        yield FINDINGS.put(catalog, key, replace(found, text=""))
    yield from map(OPEN_RUNS.delete, catalog.documents(OPEN_RUNS.name))
    for key, alert in ALERTS.all(catalog).items():
        if alert.type == DESTRUCTIVE_QUERY:
            yield ALERTS.put(catalog, key, replace(alert, description=_QUERY_TEXT.sub("", alert.description)))


def _quoted(text: str) -> str:
    return escape_line(text).replace("`", "'")  # only commands are in backticks


def _summary(found: DestructiveQuery) -> str:
    origin = found.address if found.addresses == 1 else f"{found.address} and other addresses"
    who, when = f"{_quoted(found.user)} from {origin}", format_time(found.time_ms)
    total = plural(found.total_rows, "row", grouped=True)
    if found.action == DROPPED:
        kind = "table" if "." in found.name else "database"
        return f"{who} dropped the {kind} {found.name} with {total} at {when}"
    rows = f"{'' if found.is_final else 'at least '}{found.rows:,}"
    what = f"all {total}" if found.rows == found.total_rows else f"{rows} of the {total}"
    what = f"{what} of {found.name}"
    if found.rows > found.total_rows or found.is_steady:  # it also wrote rows that were inserted meanwhile
        what = f"{rows} rows of {found.name} (which had {found.total_rows:,} before)"
    if found.inserted:
        what += f" and inserted {found.inserted:,}"
    when = f"at {when}" if found.queries == 1 else f"in {found.queries:,} queries since {when}"
    return f"{who} {found.action} {what} {when}"


def _undrop_advice(found: DestructiveQuery, catalog: Catalog) -> str:
    database, _, table = found.name.partition(".")
    is_taken = database in catalog.databases and (not table or table in catalog.databases[database].tables)
    if is_taken:
        owner = catalog.databases[database]
        if found.uuid == str(owner.tables[table].uuid if table else owner.uuid):
            return "It has been restored since." if table else "It has been restored since, wholly or in part."
    flags = f"--drop {found.query}{' --replace --dry-run' if is_taken else ''}"
    arguments = f"{flags} -- {found.name}" if found.name.startswith("-") else f"{found.name} {flags}"
    purpose = "It has been created again. To preview its replacement" if is_taken else "To restore it"
    return f"{purpose}, run `rewinddb undrop {arguments}`."
