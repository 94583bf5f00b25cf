"""Scans the log for which query wrote what. Undo, document history, `writes` and `activity` all read it this way."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, cast

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.planning.recovery_target import LogWalk, dropped_by, table_name
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.catalog_changes import CatalogChange, ChangeDescriber
from rewinddb.model.log.clock_steps import SkewedRange, corrected_ms
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, packed_contents
from rewinddb.model.log.effect_types import RawEffect, RowEffect
from rewinddb.model.log.origin import OriginReader, QueryEffects
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName

PROGRESS_EVERY: Final = 1000  # entries between progress reports
INSERTED, CHANGED, DELETED = range(3)  # positions in the lists of `count_rows`


class ScannedEntry(NamedTuple):
    """A decoded log entry.

    Attributes:
        time_ms: corrected for clock steps. An entry without a timestamp has that of its predecessor.
        catalog_effects: the subset of `effects` that changed the catalog.
        queries: `effects`, split by the query that made them.
        dropped: (table, its last name, whether it belonged to an unfinished restore) for each table that it dropped.
        changes: descriptions of `catalog_effects`, if the scan was asked for them.
    """

    log_index: int
    time_ms: int
    effects: list[Effect]
    catalog_effects: list[Effect]
    queries: Sequence[QueryEffects]
    dropped: Sequence[tuple[Table, TableName, bool]]
    changes: Sequence[CatalogChange]


class QueryScan:
    """Iterates over the entries after a base state. Packed rows stay packed. `catalog` is as of the last entry yielded.

    Args:
        origins: shared by consecutive scans, since one may define the origins that the next uses.
        first_index: earlier entries have no `queries`.
        before_effect: receives each catalog effect with the catalog before it.
    """

    def __init__(
        self,
        base: BaseState,
        entries: Iterable[LogEntry],
        origins: OriginReader,
        corrections: Sequence[SkewedRange] = (),
        *,
        first_index: int = 0,
        describe_changes: bool = False,
        before_effect: Callable[[Catalog, Effect], None] = lambda catalog, effect: None,
    ) -> None:
        self._before_effect = before_effect
        self.walk = LogWalk(base, entries, expand_rows=False)
        self.walk.before = self._before_catalog_effect
        self.catalog = self.walk.catalog
        self._origins = origins
        self._corrections = corrections
        self._first_index = first_index
        self._describe_changes = describe_changes
        self._dropped: list[tuple[Table, TableName, bool]] = []
        self._describer = ChangeDescriber()

    def __iter__(self) -> Iterator[ScannedEntry]:
        walk, corrections, read_origins = self.walk, self._corrections, self._origins.read
        following = walk.log_index + 1
        for entry in walk:
            log_index, effects = entry.log_index, entry.effects
            if log_index != following:  # they were read with a row filter
                self._origins.skip(following, log_index)
            following = log_index + 1
            time_ms = corrected_ms(corrections, log_index, walk.time_ms) if corrections else walk.time_ms
            queries = read_origins(log_index, effects) if log_index >= self._first_index else ()
            yield ScannedEntry(
                log_index, time_ms, effects, entry.catalog_effects, queries, self._dropped, self._describer.changes
            )
            if entry.catalog_effects:
                self._dropped, self._describer = [], ChangeDescriber()

    def _before_catalog_effect(self, log_index: int, effect: Effect) -> None:
        catalog = self.catalog
        self._before_effect(catalog, effect)
        if self._describe_changes:
            self._describer.add(catalog, effect)
        for table in dropped_by(catalog, effect):
            was_scratch = is_scratch(catalog.databases_by_uuid[table.database])
            self._dropped.append((table, table_name(catalog, table), was_scratch))


def overlaps(run: KeyFilter, from_ms: int, to_ms: int, corrections: Iterable[SkewedRange]) -> bool:
    """Whether a run may have entries between two corrected times."""
    skewed = (one for one in corrections if one.first_index <= run.last_index and run.first_index <= one.last_index)
    return any(from_ms <= run.max_ms - by and run.min_ms - by <= to_ms for by in (0, *(one.ahead_ms for one in skewed)))


def count_rows(
    query: QueryEffects, includes: Callable[[int], bool], has_row: Callable[[int, bytes], bool] | None = None
) -> dict[int, list[int]]:
    """Returns table ID -> the rows that a query inserted, changed and deleted in one entry.

    `includes` selects tables by ID, and `has_row` rows by table ID and key. The log records only how many of the rows
    were new, so inserts are attributed to the first ones.
    """
    counts: dict[int, list[int]] = {}
    new = query.new
    for effect in cast("list[RawEffect]", query.effects):
        kind = effect[0]
        if kind not in RowEffect.kinds:
            continue
        if not includes(effect[1]) or effect[2] == HIDDEN_KEY:
            new -= (kind == PUT_ROW or effect[2] == HIDDEN_KEY) and new > 0
            continue
        if kind == PUT_ROWS:
            keys = packed_contents(effect)[0]
            rows, column = len(keys) if has_row is None else sum(has_row(effect[1], key) for key in keys), INSERTED
        else:
            rows = has_row is None or has_row(effect[1], effect[2])
            column = DELETED if kind == DELETE_ROW else INSERTED if new else CHANGED
            new -= column == INSERTED
        if rows:
            counts.setdefault(effect[1], [0, 0, 0])[column] += rows
    return counts


def total_rows(counts: Iterable[Sequence[int]]) -> list[int]:
    """Sums the rows inserted, changed and deleted over tables."""
    return [sum(column) for column in zip((0, 0, 0), *counts, strict=True)]
