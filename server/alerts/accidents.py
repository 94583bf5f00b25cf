"""Reports destructive queries that are not routine, with the commands that repair them.

One log entry deletes the findings of a burst, adds them to the history of their shapes and creates their alert. So
each is reported once, whichever member leads. The alert is no issue: it has ended when it is created.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final
from uuid import uuid4

from twisted.internet.defer import Deferred, maybeDeferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.effect import Effect
from rewinddb.model.escaping import escape_line
from rewinddb.model.formatting import format_time, plural
from rewinddb.server.alerts import DESTRUCTIVE_QUERY
from rewinddb.server.alerts.documents import ALERTS, TARGETS, Alert
from rewinddb.server.data.destructive_queries import DAY_MS, DROPPED, FINDINGS, DestructiveQueries, DestructiveQuery
from rewinddb.server.data.protected_history import accident_effects
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.jobs.documents import SystemDocuments

log = logging.getLogger("rewinddb.server")

QUIET_S: Final = 5.0  # a burst ends after this long without a finding
MAX_BURST_S: Final = 30.0
HISTORY_DAYS: Final = 35
ROUTINE_DAYS: Final = 2
UNUSUAL_GROWTH: Final = 10
MAX_REMEMBERED: Final = 1000  # shapes, and reported queries that may still run
MAX_LISTED: Final = 10
NO_REPAIR: Final = "No checkpoint or backup reaches back that far, so it cannot be repaired from the history."

IsRecoverable = Callable[[str, int], bool]
"""Whether the history has a table or database as it was at a time, in milliseconds."""


class ShapeHistory(Document, frozen=True, kw_only=True):
    """The destructive queries of one shape, as (Unix day, the rows of that day's largest)."""

    days: Sequence[tuple[int, int]] = ()

    def is_routine(self, found: DestructiveQuery) -> bool:
        today = found.time_ms // DAY_MS
        earlier = (rows for day, rows in self.days if today - HISTORY_DAYS <= day < today)
        return sum(found.rows < UNUSUAL_GROWTH * rows for rows in earlier) >= ROUTINE_DAYS

    def including(self, found: DestructiveQuery) -> ShapeHistory:
        today = found.time_ms // DAY_MS
        days = {day: rows for day, rows in self.days if abs(today - day) <= HISTORY_DAYS}
        days[today] = max(found.rows, days.get(today, 0))
        return ShapeHistory(days=sorted(days.items()))


SHAPES: Final = Collection("destructive_shapes", ShapeHistory)


class AccidentReporter:
    """Stores findings, and turns them into alerts on the leader. Call `tick` once per second.

    `propose` must not wait for the catalog lock, which a drop holds until it is acknowledged.
    """

    def __init__(
        self,
        queries: DestructiveQueries,
        documents: SystemDocuments,
        propose: Callable[[list[Effect]], Deferred[None]],
        is_recoverable: IsRecoverable,
        seconds: MonotonicClock,
    ) -> None:
        queries.on_found, queries.on_protected = self._record, self._protect
        self._queries = queries
        self._documents = documents
        self._propose = propose
        self._is_recoverable = is_recoverable
        self._seconds = seconds
        self._burst: Mapping[str, DestructiveQuery] = {}
        self._began_s = self._grew_s = 0.0
        self._reported: deque[str] = deque(maxlen=MAX_REMEMBERED)
        self._reporting = document_update_task("the report of destructive queries")

    def tick(self) -> None:
        grown, now_s = self._queries.take_unrecorded(), self._seconds()
        if not self._documents.is_leader():
            self._burst = {}
            self._queries.running.forget()
            return
        if effects := self._queries.running.update_effects(self._documents.catalog(), self._documents.now_ms()):
            self._protect(effects)
        if grown:
            self._record(grown)
        if not self._burst:
            self._began_s = now_s
        if (findings := self._documents.all(FINDINGS)) != self._burst:
            self._burst, self._grew_s = findings, now_s
        if findings and now_s >= min(self._grew_s + QUIET_S, self._began_s + MAX_BURST_S):
            self._burst = {}
            self._reporting.start(self._documents.change, self._report)

    def _record(self, findings: Sequence[DestructiveQuery]) -> None:
        catalog = self._documents.catalog()
        effects = [
            FINDINGS.put(catalog, one.key, replace(one, is_reported=one.key in self._reported)) for one in findings
        ]
        maybeDeferred(self._propose, effects).addErrback(
            lambda failure: log.warning("could not record that %s (%s)", _summary(findings[0]), failure.value)
        )

    def _protect(self, effects: list[Effect]) -> None:
        maybeDeferred(self._propose, effects).addErrback(
            lambda failure: log.warning("could not record which history running queries need (%s)", failure.value)
        )

    def _report(self, catalog: Catalog) -> Iterator[Effect]:
        shapes, accidents, protected = dict(SHAPES.all(catalog)), [], []
        for found in sorted(FINDINGS.all(catalog).values(), key=lambda found: found.time_ms):
            history = shapes.get(found.shape, ShapeHistory())
            if not found.is_reported and not history.is_routine(found):
                log.warning("destructive query: %s", self._describe(found))
                accidents.append(found)
                self._reported.append(found.key)
            if found.is_reported or found in accidents[-1:]:
                protected.append(found.first_index)
            shapes[found.shape] = history.including(found)
            yield FINDINGS.delete(found.key)
        yield from accident_effects(catalog, protected, self._documents.now_ms())
        newest = sorted(shapes.items(), key=lambda item: item[1].days[-1])[-MAX_REMEMBERED:]
        yield from SHAPES.changes(catalog, dict(newest))
        targets = [name for name, one in TARGETS.all(catalog).items() if one.enabled and one.destructive_queries]
        if accidents and targets:
            alert = _alert(accidents, targets, self._describe, self._documents.now_ms())
            yield ALERTS.put(catalog, alert.id, alert)

    def _describe(self, found: DestructiveQuery) -> str:
        if not self._is_recoverable(found.name, found.time_ms):
            advice = NO_REPAIR
        elif found.action == DROPPED:
            advice = _undrop_advice(found, self._documents.catalog())
        else:
            advice = f"To preview the repair, run `rewinddb undo {found.query} --dry-run`."
        return f"{_summary(found)}. {advice}"


def _alert(
    accidents: Sequence[DestructiveQuery],
    targets: Sequence[str],
    describe: Callable[[DestructiveQuery], str],
    now_ms: int,
) -> Alert:
    """Lists the largest ones, newest first, which is the order in which they can be repaired."""
    listed = sorted(accidents, key=lambda found: -found.rows)[:MAX_LISTED]
    sentences = [f"Destructive query: {describe(found)}" for found in reversed(accidents) if found in listed]
    if len(accidents) > MAX_LISTED:
        sentences.append(f"The server's log has {len(accidents) - MAX_LISTED} more.")
    return Alert(
        id=str(uuid4()),
        type=DESTRUCTIVE_QUERY,
        critical=True,
        description=" ".join(sentences),
        info={"queries": len({found.query for found in accidents}), "rows": sum(found.rows for found in accidents)},
        since_ms=min(accidents[0].time_ms, now_ms),
        until_ms=now_ms,
        times=1,
        delivered=dict.fromkeys(targets),
    )


def _summary(found: DestructiveQuery) -> str:
    user = escape_line(found.user).replace("`", "'")  # only commands are in backticks
    who, when = f"{user} from {found.address}", format_time(found.time_ms)
    total = plural(found.total_rows, "row", grouped=True)
    if found.action == DROPPED:
        kind = "table" if "." in found.name else "database"
        return f"{who} dropped the {kind} {found.name} with {total} at {when}"
    share = "all" if found.rows == found.total_rows else f"{'' if found.is_final else 'at least '}{found.rows:,} of the"
    return f"{who} {found.action} {share} {total} of {found.name} at {when}"


def _undrop_advice(found: DestructiveQuery, catalog: Catalog) -> str:
    database, _, table = found.name.partition(".")
    is_taken = database in catalog.databases and (not table or table in catalog.databases[database].tables)
    flags = f"--drop {found.query}{' --replace --dry-run' if is_taken else ''}"
    arguments = f"{flags} -- {found.name}" if found.name.startswith("-") else f"{found.name} {flags}"
    purpose = "It has been created again. To preview its replacement" if is_taken else "To restore it"
    return f"{purpose}, run `rewinddb undrop {arguments}`."
