"""Finds the keys that an erasure with `where` covers: those that met a condition in any version, in any history.

Invariant: a key that has belonged to somebody else in any version, in the table or a covered copy, is not among them.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Final

from msgspec import UNSET

from rewinddb.history.erasure.eraser import Eraser
from rewinddb.history.erasure.key_versions import CountVersions, FindKeys, FoundKeys, KeyFinder, KeyGroup
from rewinddb.history.erasure.related_tables import TableGraph
from rewinddb.history.erasure.request import ErasureJob
from rewinddb.history.recent_writes import LogReleased, RecentEntries
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST, KeyDigests
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import payload_row_changes
from rewinddb.model.row_conditions import (
    MAX_LISTED_MOVED,
    Condition,
    MovedRow,
    Ownership,
    RowMatcher,
    SimilarValue,
    choose_readings,
    describe_moved,
    describe_similar,
    describe_uncovered,
    describe_unmatched,
)
from rewinddb.model.text.formatting import plural
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.queue import Job

ENTRY_KEYS: Final = 10_000  # that one log entry erases
SCAN_ROWS: Final = 500
SCOPE: Final = "in the history of the selected tables"
IN_COPIES: Final = ", in that table, a copy of it or an earlier one with its name"

NamedKeys = Mapping[str, Sequence[bytes]]
"""Keys by the name of their table."""


class SelectedRows:
    """The rows of one job.

    Attributes:
        versions: by (table ID, key).
        errors: for each source of history that could not be searched.
    """

    def __init__(self, server: ServerContext, eraser: Eraser, conditions: Sequence[Condition]) -> None:
        self.versions: dict[tuple[int, bytes], int] = {}
        self.errors: list[str] = []
        self._server = server
        self._eraser = eraser
        self._given = self._conditions = tuple(conditions)
        self._similar: list[SimilarValue] = []
        self._recent = RecentEntries(server.replica, server.replica.applied_index)
        self._groups: dict[str, KeyGroup] = {}
        self._moved: dict[tuple[str, bytes], None] = {}
        self._uncovered: list[str] = []

    async def find(self, job: Job[ErasureJob], graph: TableGraph, skips: Callable[[str], bool]) -> list[NamedKeys]:
        """Returns the keys in parts for one log entry each. `skips` gets a vault's name. Raises BadSetting."""
        groups = list(_groups(job.row, graph))
        selected = (None, *(group.name for group in groups))
        if other := next((one.table for one in self._conditions if one.table not in selected), None):
            raise BadSetting(f"A condition of `where` names {other}, which is not among the selected tables.")
        request = FindKeys(groups=groups, conditions=self._conditions)
        job.row = replace(job.row, phase="finding the rows")
        results, unread = await job.wait_for(self._eraser.read_history(request, skips))
        if not any(one.has_present for one in results):
            results.append(await self._server.fibers.run_task(lambda: self._find_live(request)))
        self._similar = sorted({one for found in results for one in found.similar})
        self._choose_readings({one for found in results for one in found.seen})
        has_field = {
            one.name: [found.has_field[one.name] for found in results if one.name in found.has_field] for one in groups
        }
        self._uncovered = sorted(name for name, answers in has_field.items() if answers and not any(answers))
        groups = [replace(one, keys=frozenset().union(*(found.keys[one.name] for found in results))) for one in groups]
        self._groups = {one.name: one for one in groups}
        job.row = replace(job.row, phase="counting the versions")
        counting = CountVersions(groups=[one for one in groups if one.keys], conditions=self._conditions)
        counted, uncounted = await job.wait_for(self._eraser.read_history(counting, skips))
        self.errors = [*dict.fromkeys(one.message for one in (*unread, *uncounted))]
        self.versions = {(table_id, key): n for one in counted for table_id, key, n in one.counts}
        of_others: dict[int, set[bytes]] = {}
        for table_id, key in (row for one in counted for row in one.of_others):
            of_others.setdefault(table_id, set()).add(key)
        for group in groups:
            keys = set[bytes]().union(*(of_others.get(table_id, ()) for table_id in group.table_ids))
            self._moved |= {(group.name, key): None for key in sorted(keys & group.keys)}
        return await self._server.fibers.run_task(self._divide)

    def _choose_readings(self, seen: set[tuple[Condition, str]]) -> None:
        """A value that was erased before counts, so that the same command completes an interrupted job or purges."""
        earlier = [one.keys for one in self._server.documents.all(ERASURE_LIST).values() if one.keys.digests]
        for one in self._conditions:
            if not any((one, reading) in seen for reading in one.readings):
                keys = zip(one.readings, one.stand_in_keys(), strict=True)
                seen.update((one, reading) for reading, key in keys if any(key in digests for digests in earlier))
        self._conditions = tuple(choose_readings(self._conditions, seen, SCOPE, self._similar))

    def _find_live(self, request: FindKeys) -> FoundKeys:
        """For a server that has no checkpoint yet. Runs in a fiber."""
        finder = KeyFinder(request)
        with closing(self._server.machine.store.view()) as view:
            for table_id in finder.matchers.keys() & view.catalog.tables.keys():
                low = None
                while (chunk := view.scan_chunk(table_id, low, None, SCAN_ROWS))[0]:
                    for key, row in zip(*chunk, strict=True):
                        finder.add(table_id, key, row)
                    low = chunk[0][-1] + b"\0"
                    self._server.fibers.maybe_yield()
        return finder.found

    def _divide(self) -> list[NamedKeys]:
        """The last part also has the keys by which later erasures recognize the values. Runs in a fiber."""
        rows = ((name, key) for name, group in self._groups.items() for key in sorted(group.keys))
        parts: list[dict[str, list[bytes]]] = [{}]
        while some := list(islice(rows, ENTRY_KEYS)):
            for name, key in some:
                parts[-1].setdefault(name, []).append(key)
            parts[-1] = self.without_moved(parts[-1])
            if len(some) == ENTRY_KEYS:
                parts.append({})
            self._server.fibers.maybe_yield()
        name = min(parts[-1] or self._groups, key=set(self._uncovered).__contains__)
        parts[-1].setdefault(name, []).extend(key for one in self._conditions for key in one.stand_in_keys())
        return list(parts)

    def without_moved(self, named: NamedKeys) -> dict[str, list[bytes]]:
        """Also leaves out the keys whose newest version is somebody else's."""
        data, left = self._server.replica, {}
        for name, keys in named.items():
            matcher = RowMatcher(self._conditions, name)
            for table_id in self._groups[name].table_ids & data.catalog.tables.keys():
                owners = zip(keys, map(matcher.ownership, data.get_pending_many(table_id, keys)), strict=True)
                self._moved |= {(name, key): None for key, owner in owners if Ownership.OTHER in owner}
            if kept := [key for key in keys if (name, key) not in self._moved]:
                left[name] = kept
        return left

    def describe(self, row: ErasureJob) -> ErasureJob:
        """Adds what it leaves alone to the job's row."""
        moved = [MovedRow(name, key_from_bytes(key)) for name, key in islice(self._moved, MAX_LISTED_MOVED)]
        warnings = [*row.warnings, *describe_uncovered(self._uncovered), *describe_similar(self._similar, self._given)]
        omissions = describe_unmatched(self._given, self._conditions, SCOPE)
        omissions += describe_moved(len(self._moved), "rewinddb erase DB.TABLE KEY", IN_COPIES)
        return replace(
            row,
            key_count=sum(len(group.keys) for group in self._groups.values()) - len(self._moved),
            moved=moved or UNSET,
            moved_rows=len(self._moved) or UNSET,
            uncovered=self._uncovered or UNSET,
            similar=self._similar or UNSET,
            warnings=[*dict.fromkeys(warnings)],
            incomplete=omissions or UNSET,
        )

    def describe_late_rows(self, last_index: int) -> list[str]:
        """Reports the selected rows that were first written after the search, and before an entry. Runs in a fiber."""
        advice = "Stop the application's writes for this value, and repeat the erasure."
        finder = KeyFinder(FindKeys(groups=list(self._groups.values()), conditions=self._conditions))
        try:
            for entries in self._recent.read(self._server.fibers.maybe_yield):
                for payload in (payload for log_index, payload in entries if log_index < last_index):
                    for table_id, key, row in payload_row_changes(payload, finder.matchers):
                        if row is not None:
                            finder.add(table_id, key, row)
        except LogReleased:
            return [f"The writes during the erasure could not be checked. {advice}"]
        late = sum(len(keys - self._groups[name].keys) for name, keys in finder.found.keys.items())
        text = f"While the erasure ran, clients wrote {plural(late, 'more row')} that it selects. {advice}"
        return [text] if late else []


def _groups(row: ErasureJob, graph: TableGraph) -> Iterator[KeyGroup]:
    """Yields the live and dropped tables of the job, each with all that it covers. Raises BadSetting."""
    last_names: Collection[str] = {graph.latest(table_id).name for table_id in graph.records}
    names = [row.table] if "." in row.table else sorted(one for one in last_names if one.startswith(f"{row.table}."))
    if not names:
        raise BadSetting(f"There is no table in {row.table}, and none was dropped in the available history.")
    for name in names:
        [coverage] = graph.cover(name, KeyDigests(secret="", digests=frozenset()), row.copies)
        yield KeyGroup(name, frozenset(coverage.covered))
