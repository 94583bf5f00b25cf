"""Summarizes the log for `rethinkdb.activity`: rows written and deleted over time, dropped tables, large writes."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan, ScannedEntry, count_rows, overlaps, total_rows
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.summary_reader import SummaryReader
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.planning.recovery_target import MAX_TIME_MS, table_name
from rewinddb.history.queries.largest_groups import DAY_MS, LargeGroup, LargestGroups
from rewinddb.history.queries.write_groups import QueryForm
from rewinddb.history.queries.write_search import read_tags
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.clock_steps import SkewedRange, corrected_ms
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, row_changes
from rewinddb.model.log.origin import UNMARKED, OriginReader, QueryEffects, UnknownOrigin, displayed
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.tags import Tags
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.pipe import SimplePipe

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.query_columns import QueryColumns
    from rewinddb.history.queries.write_series import SeriesCounter

MINUTE_MS: Final = 60_000
MAX_STEPS: Final = 2000
MARGIN_MS: Final = 3_600_000  # is read around a day, for the large writes that cross midnight
PERIOD_MARGIN_MS: Final = 600_000  # the same around a period


class DropRow(msgspec.Struct, frozen=True):
    log_index: int
    time: str
    table: str
    uuid: str


class LargeWriteRow(msgspec.Struct, frozen=True):
    """A `LargeGroup`. Only that of a single query has `tags`."""

    query: str
    time: str
    user: str
    address: str
    text: str
    tables: list[str]
    times: int
    is_routine: bool
    queries: int
    inserted: int
    changed: int
    deleted: int
    tags: Tags | msgspec.UnsetType = msgspec.UNSET


class ActivityReport(msgspec.Struct, frozen=True, kw_only=True):
    """A row of `rethinkdb.activity`.

    Attributes:
        since: the oldest restorable time.
        until, log_index: the end of the counted log.
        written, deleted: rows per step.
        gaps: time ranges for which the log is missing.
    """

    since: str | None
    until: str | None
    log_index: int
    written: list[int]
    deleted: list[int]
    drops: list[DropRow]
    large: list[LargeWriteRow]
    gaps: list[tuple[str, str]]


class FindActivity(SimpleHistoryRequest[ActivityReport], tag="find_activity", frozen=True, kw_only=True):
    """Reports writes, deletions and drops between two times, in steps of `step_ms`.

    Large writes are ranked among those of their `whole_days`, or else only among those of the period, which costs less.
    """

    from_ms: int
    to_ms: int
    step_ms: int
    whole_days: bool = True


def find_activity(request: FindActivity, pipe: SimplePipe) -> ActivityReport:
    history = request.source.open()
    counter = _ActivityCounter(request, history.corrections)
    spans = history.spans(StopPoint(time_ms=counter.period[0]))
    counter.read(spans, pipe.step)
    since_ms = _start_ms(history.spans()[0], history.corrections)
    large = counter.groups.within(request.from_ms, request.to_ms)
    singles = [one.group for one in large if one.group.queries == 1]
    tags = read_tags(spans[-1].log, singles) if counter.has_tags else {}
    return ActivityReport(
        since=format_time(since_ms) if since_ms else None,
        until=format_time(counter.until_ms) if counter.until_ms else None,
        log_index=spans[-1].last_index,
        written=counter.steps[PUT_ROW],
        deleted=counter.steps[DELETE_ROW],
        drops=counter.drops,
        large=[counter.row(one, tags.get(one.group.query, msgspec.UNSET)) for one in large],
        gaps=counter.gaps,
    )


def _start_ms(span: HistorySpan, corrections: Sequence[SkewedRange]) -> int:
    timed = (entry for entry in span.entries() if entry.payload)
    return span.base.time_ms or next((corrected_ms(corrections, one.log_index, one.time_ms) for one in timed), 0)


class _ActivityCounter:
    """Counts the log of `period`, which includes the requested one. `steps` has the rows by kind of effect."""

    def __init__(self, request: FindActivity, corrections: Sequence[SkewedRange]) -> None:
        self._request = request
        self._corrections = corrections
        self._catalog = Catalog()
        steps = min(max(-(-(request.to_ms - request.from_ms) // request.step_ms), 1), MAX_STEPS)
        self._unit_ms = MINUTE_MS if request.step_ms >= MINUTE_MS else 1  # long steps count whole minutes
        self._begin_ms = request.from_ms - request.from_ms % self._unit_ms
        self._end_ms = request.from_ms + steps * request.step_ms
        low, high = request.from_ms - PERIOD_MARGIN_MS, max(request.to_ms, self._end_ms) + PERIOD_MARGIN_MS
        if request.whole_days:
            low, high = request.from_ms // DAY_MS * DAY_MS - MARGIN_MS, (high // DAY_MS + 1) * DAY_MS + MARGIN_MS
        self.period = max(low, 0), min(high, MAX_TIME_MS)
        self.steps = {PUT_ROW: [0] * steps, DELETE_ROW: [0] * steps}
        self.drops: list[DropRow] = []
        self.groups = LargestGroups()
        self._series: SeriesCounter | None = None
        self._names: dict[int, str] = {}  # of each table at its last write
        self.gaps: list[tuple[str, str]] = []
        self.until_ms = 0
        self.has_tags = False  # whether any write that was read has some

    def read(self, spans: Sequence[HistorySpan], progress: Progress) -> None:
        request, origins, first, last = self._request, OriginReader(), spans[0].base.log_index, spans[-1].last_index
        for span in spans:
            follows_gap = span is not spans[0] and not span.is_contiguous
            if follows_gap and self.until_ms < request.to_ms and span.base.time_ms > request.from_ms:
                self.gaps.append((format_time(self.until_ms), format_time(span.base.time_ms)))
            entries = SummaryReader(
                log=span.log,
                corrections=self._corrections,
                only=self._needs_run,
                on_records=self._count_records,
                progress=lambda log_index: progress("log", log_index - first, last - first),
            ).read(span.base.log_index + 1, span.last_index)
            scan = QueryScan(span.with_known_tables(self._catalog).base, entries, origins, self._corrections)
            self._catalog = scan.catalog
            with rejecting_malformed_effects():
                for entry in scan:
                    if entry.effects and self.period[0] <= entry.time_ms <= self.period[1]:
                        self._count_entry(entry)
            self.until_ms = scan.walk.time_ms

    def row(self, large: LargeGroup, tags: Tags | msgspec.UnsetType = msgspec.UNSET) -> LargeWriteRow:
        group, origin = large.group, large.group.origin
        name, tables = str(group.unlimited_id), sorted({self._names[table_id] for table_id in group.tables})
        inserted, changed, deleted = total_rows(group.tables.values())
        first = name, format_time(group.first_ms), origin.user, origin.address, origin.text, tables
        return LargeWriteRow(*first, large.times, large.is_routine, group.queries, inserted, changed, deleted, tags)

    def _needs_run(self, run: KeyFilter) -> bool:
        self.has_tags |= bool(run.has_tags)
        return overlaps(run, *self.period, self._corrections)

    def _count_rows(self, part: QueryEffects) -> dict[int, list[int]]:
        """Leaves out the rows of unknown tables and of unfinished restores."""
        catalog, counts = self._catalog, count_rows(part, self._catalog.tables.__contains__)
        for table in [catalog.tables[table_id] for table_id in counts]:
            if is_scratch(catalog.databases_by_uuid[table.database]):
                del counts[table.table_id]
            else:
                self._names[table.table_id] = str(table_name(catalog, table))
        return counts

    def _count_entry(self, entry: ScannedEntry) -> None:
        deletions = [row is None for _, key, row in row_changes(entry.effects) if key != HIDDEN_KEY]
        self._add(PUT_ROW, entry.time_ms, len(deletions) - sum(deletions))
        self._add(DELETE_ROW, entry.time_ms, sum(deletions))
        for table, name, was_scratch in entry.dropped:
            if not was_scratch and self._request.from_ms <= entry.time_ms < self._request.to_ms:
                self.drops.append(DropRow(entry.log_index, format_time(entry.time_ms), str(name), table.uuid))
        for part in entry.queries:
            self.has_tags |= bool(part.tags)
            # Older logs record neither the query nor which rows were new.
            if part.origin != UNMARKED and (counts := self._count_rows(part)):
                form = QueryForm.ONE_ROW if len(part.effects) == 1 else QueryForm.MANY_ROWS
                form = QueryForm.ALONE if entry.catalog_effects or isinstance(part.origin, UnknownOrigin) else form
                self.groups.add(part.query, displayed(part.origin), form, entry.log_index, entry.time_ms, counts, ())
        self.groups.trim()

    def _count_records(self, columns: QueryColumns) -> None:
        from rewinddb.history.queries.write_series import SeriesCounter  # imports NumPy

        columns = columns[columns.during(*self.period)]
        self._series = self._series or SeriesCounter(self.groups, None, self._count_rows, is_each=False, hides=False)
        self._series.add(columns, since_index=0)
        if len(columns := columns[columns.during(self._begin_ms, min(self._end_ms + self._unit_ms, MAX_TIME_MS))]):
            for kind in self.steps:
                for time_ms, rows in columns.totals(kind, self._unit_ms):
                    self._add(kind, time_ms, rows)

    def _add(self, kind: int, time_ms: int, rows: int) -> None:
        time_ms -= time_ms % self._unit_ms
        if self._begin_ms <= time_ms < self._end_ms:
            self.steps[kind][max(time_ms - self._request.from_ms, 0) // self._request.step_ms] += rows
