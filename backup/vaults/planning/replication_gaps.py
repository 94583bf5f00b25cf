"""Reconstructs from the log the periods in which a replicated table was out of sync with its source.

Each such table has a system document. Its timestamps may precede its log entry, because a dead connection is detected
late and a server reports its downtime only after it restarts.

    {"in_step": true, "since_ms", "lost_ms"}   in sync since `since_ms`; possibly out of sync from `lost_ms` until then
    {"in_step": false, "since_ms"}             not known to be in sync since then; 0 if it never was

Restores, diffs and version listings report the gaps that affect them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.effect_types import DeleteSystem, PutSystem, SystemEffect
from rewinddb.model.table_definition import GapPeriod

MAX_LISTED_GAPS: Final = 3  # maximum gaps listed per table; more are summarized
COPY_STATES: Final = "copy_states"  # collection of system documents, keyed by table ID
HEARTBEAT_KEY: Final = "seen"  # key of {"seen_ms"}, the last time that the replicating server was known to be up


class GapReport(GapPeriod):
    """A gap as reported to users."""

    table: str


@dataclass(slots=True)
class ReplicationGap:
    """A period in which a table was out of sync. `since_ms` is 0 for the initial copy, `until_ms` None if unknown."""

    since_ms: int
    until_ms: int | None = None


class ReplicationGaps:
    """Collects each table's gaps in order while the log is read, starting from `catalog`."""

    def __init__(self, catalog: Catalog) -> None:
        self._gaps: dict[int, list[ReplicationGap]] = {}
        for key, document in catalog.documents(COPY_STATES).items():
            self._record(key, document)

    @property
    def tables(self) -> Collection[int]:
        """The IDs of all tables that have been replicated from another server."""
        return self._gaps.keys()

    def note(self, time_ms: int, effects: Iterable[Effect]) -> None:
        """Processes the effects of the next log entry."""
        for effect in effects:
            match SystemEffect.of(effect):
                case PutSystem(collection, key, document) if collection == COPY_STATES:
                    self._record(key, document)
                case DeleteSystem(collection, key) if collection == COPY_STATES:
                    self._close(key, time_ms)

    def between(self, table_id: int, first_ms: int, last_ms: int) -> list[ReplicationGap]:
        """Returns a table's gaps that overlap a time interval, which may be a single instant."""
        return [
            gap
            for gap in self._gaps.get(table_id, ())
            if gap.since_ms <= last_ms and (gap.until_ms is None or gap.until_ms > first_ms)
        ]

    def _record(self, key: str, document: dict[str, Any]) -> None:
        if key == HEARTBEAT_KEY:
            return
        gaps = self._gaps.setdefault(int(key), [])
        is_open = bool(gaps) and gaps[-1].until_ms is None
        if not document["in_step"]:
            if not is_open:
                gaps.append(ReplicationGap(document["since_ms"]))
        elif is_open:
            gaps[-1].until_ms = document["since_ms"]
        elif not gaps or gaps[-1].until_ms != document["since_ms"]:
            gaps.append(ReplicationGap(document["lost_ms"], document["since_ms"]))

    def _close(self, key: str, time_ms: int) -> None:
        """Ends the open gap of a table whose replication has stopped."""
        gaps = self._gaps.get(int(key)) if key != HEARTBEAT_KEY else None
        if gaps and gaps[-1].until_ms is None:
            gaps[-1].until_ms = time_ms


def extend_gaps(known: list[ReplicationGap], later: Sequence[ReplicationGap]) -> None:
    """Appends a table's gaps from a later part of the log. The first may continue the last gap in `known`."""
    last = known[-1] if known else None
    rest = list(later)
    if rest and last is not None and last.until_ms in (None, rest[0].until_ms):
        last.until_ms = rest.pop(0).until_ms
    known += rest


def gaps_field(gaps: Sequence[GapReport]) -> dict[str, Sequence[GapReport]]:
    """Returns the `not_in_step` field for a result, or no field if there are no gaps."""
    return {"not_in_step": gaps} if gaps else {}


def format_gap_lines(result: Mapping[str, Any]) -> list[str]:
    """Formats the `not_in_step` field of a result as lines of text."""
    tables: dict[str, list[GapReport]] = {}
    for gap in result.get("not_in_step", ()):
        tables.setdefault(gap["table"], []).append(gap)
    return [line for table, gaps in tables.items() for line in _lines(table, gaps)]


def _lines(table: str, gaps: Sequence[GapReport]) -> list[str]:
    first_copies = [gap["until"] for gap in gaps if gap["since"] is None]
    ended = [gap for gap in gaps if gap["since"] is not None and gap["until"] is not None]
    ongoing = [gap["since"] for gap in gaps if gap["since"] is not None and gap["until"] is None]
    missing = "are missing or were applied late"
    lines = []
    if first_copies:
        end = "" if first_copies[-1] is None else f" until {first_copies[-1]}"
        lines.append(f"the first copy of {table} was not complete{end}: rows are missing")
    if len(ended) > MAX_LISTED_GAPS:
        lines.append(
            f"{table} was out of sync with its source {len(ended)} times from {ended[0]['since']} to "
            f"{ended[-1]['until']}: changes in those periods {missing}; --json lists them"
        )
    else:
        lines += [
            f"{table} was out of sync with its source from {gap['since']} to {gap['until']}: changes in that period "
            f"{missing}"
            for gap in ended
        ]
    lines += [
        f"{table} was out of sync with its source from {since} on: later changes are missing" for since in ongoing
    ]
    return lines
