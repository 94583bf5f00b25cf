"""Reconstructs from the log the periods in which a replicated table was out of sync with its source.

Each such table has a system document. Its timestamps may precede its log entry, because a dead connection is detected
late and a server reports its downtime only after it restarts.

    {"in_step": true, "since_ms", "lost_ms"}   in sync since `since_ms`; possibly out of sync from `lost_ms` until then
    {"in_step": false, "since_ms"}             not known to be in sync since then; 0 if it never was
    "proved_ms", "proved_index"                the time and entry of its newest proof; without it, none is required
    "in_backup": true                          this state is proved for a base backup, even within a gap
    "dropped": true                            what began at `since_ms` was the table's drop, and no gap

Restores, diffs and version listings report the gaps that affect them. `proved_states` decides what a state may do.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DeleteSystem, PutSystem, SystemEffect
from rewinddb.model.table_definition import GapPeriod

MAX_LISTED_GAPS: Final = 3  # maximum gaps listed per table; more are summarized
COPY_STATES: Final = "copy_states"  # collection of system documents, keyed by table ID
HEARTBEAT_KEY: Final = "seen"  # key of {"seen_ms", "proved_ms"}: the server was up, and all tables in sync were proved
LOOKAHEAD_MS: Final = 60_000  # an outage is recorded within this time of the next entry


class GapReport(GapPeriod):
    table: str


@dataclass(slots=True)
class ReplicationGap:
    """A period in which a table was out of sync. `since_ms` is 0 for the initial copy, `until_ms` None if unknown."""

    since_ms: int
    until_ms: int | None = None

    def contains(self, time_ms: int) -> bool:
        return self.since_ms <= time_ms and (self.until_ms is None or time_ms < self.until_ms)


class ReplicationGaps:
    """Collects each table's gaps in order while the log is read, starting from `catalog`.

    Attributes:
        last_proofs: the time of the last proof of each table that was in sync until it was dropped.
        ended_ms: when a gap was closed by the end of a table's replication, and not by a proof.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._gaps: dict[int, list[ReplicationGap]] = {}
        self.last_proofs: dict[int, int] = {}
        self.ended_ms: dict[int, int] = {}
        self._proved_ms: dict[int, int] = {}
        self._all_proved_ms = 0
        self._stopped_ms: dict[int, int] = {}  # where the gap of a table begins if it becomes a replica again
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

    def around(self, table_id: int, time_ms: int) -> ReplicationGap | None:
        """Returns the gap at a time, joined with those that adjoin it."""
        joined: ReplicationGap | None = None
        for gap in self._gaps.get(table_id, ()):
            if joined is not None and gap.since_ms == joined.until_ms:
                joined.until_ms = gap.until_ms
            elif joined is None or not joined.contains(time_ms):
                joined = ReplicationGap(gap.since_ms, gap.until_ms)
        return joined if joined is not None and joined.contains(time_ms) else None

    def proved_until(self, table_id: int) -> int | None:
        """Returns the time of a table's newest proof, if what follows still depends on another."""
        return max(self._proved_ms[table_id], self._all_proved_ms) if table_id in self._proved_ms else None

    def _record(self, key: str, document: dict[str, Any]) -> None:
        if key == HEARTBEAT_KEY:
            self._all_proved_ms = document.get("proved_ms", 0)
            return
        self._proved_ms.pop(int(key), None)
        if document["in_step"] and document.get("proved_ms", -1) >= document["since_ms"]:  # not of an earlier period
            self._proved_ms[int(key)] = document["proved_ms"]
        gaps = self._gaps.setdefault(int(key), [])
        is_open = bool(gaps) and gaps[-1].until_ms is None
        if document.get("dropped"):
            self.last_proofs[int(key)] = document["since_ms"] - 1
            if is_open and gaps[-1].since_ms == document["since_ms"]:
                gaps.pop()
        elif not document["in_step"]:
            if not is_open:
                gaps.append(ReplicationGap(document["since_ms"] or self._stopped_ms.get(int(key), 0)))
        elif is_open:
            gaps[-1].until_ms = document["since_ms"]
        elif not gaps or gaps[-1].until_ms != document["since_ms"]:
            gaps.append(ReplicationGap(document["lost_ms"], document["since_ms"]))

    def _close(self, key: str, time_ms: int) -> None:
        """Ends the open gap of a table whose replication has stopped."""
        if key == HEARTBEAT_KEY:
            return
        proved_ms = self.proved_until(int(key))
        self._stopped_ms[int(key)] = time_ms if proved_ms is None else proved_ms + 1
        self._proved_ms.pop(int(key), None)
        gaps = self._gaps.get(int(key))
        if gaps and gaps[-1].until_ms is None:
            gaps[-1].until_ms = self.ended_ms[int(key)] = time_ms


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
