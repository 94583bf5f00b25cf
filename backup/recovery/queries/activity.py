"""Summarizes the log per minute for `rethinkdb.activity`: rows written and deleted, dropped tables, large writes.

Each entry is counted once. The counts are cached in a file together with the catalog at their end, and the next run
resumes there. The cache is rebuilt only if the available log has changed. Per-second counts are not cached; they are
computed on request from a few minutes of log.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.backup.recovery.queries.large_writes import LargeWriteDetector, LargeWriteRow, LargeWrites
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import BareState, BaseState
from rewinddb.model.clock_steps import SkewedRange, corrected_ms
from rewinddb.model.effect import Effect, decode_stored, row_changes
from rewinddb.model.effect_types import CreateDatabase, CreateTable, named
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import OriginReader
from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.catalog_documents import creation_effects

MINUTE_MS: Final = 60_000
TIME_LIMIT_S: Final = 8.0  # time limit of one run; the next one resumes
MAX_STEPS: Final = 2000
CACHE_VERSION: Final = 4  # format version of `ActivityCache`; a cache of another version is rebuilt


class TableDrop(msgspec.Struct, array_like=True):
    """A table that was dropped by the entry `log_index`."""

    log_index: int
    time_ms: int
    table: str
    uuid: str


class ActivityCache(msgspec.Struct):
    """The cached counts. `minutes` maps the Unix minute to [rows written, rows deleted, first log index]."""

    counted_as: int = 0
    since_ms: int = 0
    since_index: int = 0
    log_index: int = 0
    time_ms: int = 0
    catalog: list[tuple[Any, ...]] = []
    minutes: dict[int, list[int]] = {}
    drops: list[TableDrop] = []
    large: LargeWrites = msgspec.field(default_factory=LargeWrites)
    gaps: list[tuple[int, int]] = []  # time ranges for which the log is missing
    clock_steps: int = 0  # number of clock steps with which the times were corrected


@dataclass(slots=True)
class ActivityCounter:
    """One run that extends the cached counts."""

    cache: ActivityCache
    corrections: Sequence[SkewedRange] = ()
    until_s: float = field(default_factory=lambda: time.monotonic() + TIME_LIMIT_S)

    def count_spans(self, spans: Sequence[HistorySpan]) -> bool:
        """Counts the new entries. Returns False if it ran out of time."""
        return all(self._count_span(span) for span in spans if span.last_index > self.cache.log_index)

    def _count_span(self, span: HistorySpan) -> bool:
        cache, image = self.cache, span.base
        # A base backup at the last counted entry may know tables that are older than the log before it.
        if image.log_index > cache.log_index or (image.log_index == cache.log_index and image.knows_tables):
            if 0 < cache.log_index < image.log_index:
                cache.gaps.append((cache.time_ms, image.time_ms))
            image = span.with_known_tables(image_catalog(self._counted(image))).base
            cache.catalog = _databases_and_tables(image.catalog)
            cache.log_index, cache.time_ms = image.log_index, image.time_ms
            if not cache.since_ms:
                cache.since_ms, cache.since_index = image.time_ms, image.log_index
        origins, large = OriginReader(cache.large.origins), LargeWriteDetector(cache.large)
        scan = QueryScan(
            self._counted(image), span.log.read(cache.log_index + 1, span.last_index), origins, self.corrections
        )
        is_complete = True
        with rejecting_malformed_effects():
            for entry in scan:
                if entry.effects:
                    self._count(entry.log_index, entry.time_ms, entry.effects)
                for table, name, was_scratch in entry.dropped:
                    if not was_scratch:
                        cache.drops.append(TableDrop(entry.log_index, entry.time_ms, str(name), table.uuid))
                large.read(entry.log_index, entry.time_ms, entry.queries, scan.catalog)
                if time.monotonic() > self.until_s:
                    is_complete = False
                    break
        cache.log_index, cache.time_ms, cache.large.origins = scan.walk.log_index, scan.walk.time_ms, origins.known
        cache.catalog = _databases_and_tables(creation_effects(scan.catalog))
        return is_complete

    def _counted(self, base: BaseState) -> BareState:
        """Returns the state after the last counted entry, in a span that starts at `base`."""
        cache = self.cache
        return BareState(base.image, base.cluster_id, cache.log_index, 0, cache.time_ms, tuple(cache.catalog))

    def _count(self, log_index: int, time_ms: int, effects: Sequence[Any]) -> None:
        if not self.cache.since_ms:
            self.cache.since_ms = time_ms
        written, deleted = _count_rows(effects)
        if written or deleted:
            minute = self.cache.minutes.setdefault(time_ms // MINUTE_MS, [0, 0, log_index])
            minute[0] += written
            minute[1] += deleted


def _databases_and_tables(effects: Iterable[Effect]) -> list[tuple[Any, ...]]:
    return [effect for effect in effects if isinstance(named(effect), CreateDatabase | CreateTable)]


def _count_rows(effects: Sequence[Any]) -> tuple[int, int]:
    """Returns the numbers of rows that an entry's effects write and delete."""
    written = deleted = 0
    for _, key, row in row_changes(effects):
        if row is not None:
            written += 1
        elif key != HIDDEN_KEY:
            deleted += 1
    return written, deleted


class DropRow(msgspec.Struct, frozen=True):
    log_index: int
    time: str
    table: str
    uuid: str


class ActivityReport(msgspec.Struct, frozen=True, kw_only=True):
    """A row of `rethinkdb.activity`.

    Attributes:
        since: the oldest restorable time.
        until, log_index: the end of the counted log.
        is_complete: whether the whole log was counted.
        written, deleted: rows per step.
        gaps: time ranges for which the log is missing.
    """

    since: str | None
    until: str | None
    log_index: int
    is_complete: bool
    written: list[int]
    deleted: list[int]
    drops: list[DropRow]
    large: list[LargeWriteRow]
    gaps: list[tuple[str, str]]


class FindActivity(SimpleHistoryRequest[ActivityReport], tag="find_activity", frozen=True, kw_only=True):
    """Reports writes, deletions and drops between two times, in steps of `step_ms`. `file` is the cache."""

    from_ms: int
    to_ms: int
    step_ms: int
    file: Path


def find_activity(request: FindActivity, pipe: SimplePipe) -> ActivityReport:
    history, cache = request.source.open(), _load_cache(request.file)
    spans, corrections = history.spans(), history.corrections
    first, gaps = spans[0].base.log_index, sum(not span.is_contiguous for span in spans[1:])
    if (
        cache.log_index > max(span.last_index for span in spans)
        or cache.since_index > first
        or (cache.since_index == first and len(cache.gaps) > gaps)  # a gap has been filled
        or cache.clock_steps != len(history.contents.clock_steps)
    ):
        cache = ActivityCache(counted_as=CACHE_VERSION, clock_steps=len(history.contents.clock_steps))
    is_complete = ActivityCounter(cache, corrections).count_spans(spans)
    _save_cache(request.file, cache)
    from_ms, to_ms = request.from_ms, request.to_ms
    histogram = _Histogram(from_ms, to_ms, request.step_ms)
    if request.step_ms < MINUTE_MS:
        is_complete &= _count_seconds(histogram, cache, spans, corrections)
    else:
        for minute, (written, deleted, _) in _minutes_in(histogram, cache):
            histogram.add(max(minute * MINUTE_MS, from_ms), written, deleted)
    since_ms = spans[0].base.time_ms or cache.since_ms
    return ActivityReport(
        since=format_time(since_ms) if since_ms else None,
        until=format_time(cache.time_ms) if cache.time_ms else None,
        log_index=cache.log_index,
        is_complete=is_complete,
        written=histogram.written,
        deleted=histogram.deleted,
        drops=[
            DropRow(drop.log_index, format_time(drop.time_ms), drop.table, drop.uuid)
            for drop in cache.drops
            if from_ms <= drop.time_ms < to_ms
        ],
        large=cache.large.within(from_ms, to_ms),
        gaps=[(format_time(low), format_time(high)) for low, high in cache.gaps if low < to_ms and high > from_ms],
    )


def _load_cache(file: Path) -> ActivityCache:
    with suppress(FileNotFoundError, msgspec.DecodeError):  # a missing or truncated cache is rebuilt
        cache = msgspec.msgpack.decode(file.read_bytes(), type=ActivityCache)
        if cache.counted_as == CACHE_VERSION:
            return cache
    return ActivityCache(counted_as=CACHE_VERSION)


def _save_cache(file: Path, cache: ActivityCache) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    temporary = file.with_suffix(f".{time.monotonic_ns()}")  # several workers may save at once
    write_atomically(file, msgspec.msgpack.encode(cache), sync=False, temporary=temporary)


class _Histogram:
    """Rows written and deleted per step. `to_ms` is the end of the last step."""

    def __init__(self, from_ms: int, to_ms: int, step_ms: int) -> None:
        steps = min(max(-(-(to_ms - from_ms) // step_ms), 1), MAX_STEPS)
        self.from_ms, self.to_ms, self._step_ms = from_ms, from_ms + steps * step_ms, step_ms
        self.written, self.deleted = [0] * steps, [0] * steps

    def add(self, time_ms: int, written: int, deleted: int) -> None:
        step = (time_ms - self.from_ms) // self._step_ms
        self.written[step] += written
        self.deleted[step] += deleted


def _minutes_in(histogram: _Histogram, cache: ActivityCache) -> Iterator[tuple[int, list[int]]]:
    for minute, counts in cache.minutes.items():
        if histogram.from_ms < (minute + 1) * MINUTE_MS and minute * MINUTE_MS < histogram.to_ms:
            yield minute, counts


def _count_seconds(
    histogram: _Histogram, cache: ActivityCache, spans: Sequence[HistorySpan], corrections: Sequence[SkewedRange]
) -> bool:
    """Counts steps shorter than a minute from the log itself. Returns False if it ran out of time."""
    first = min((index for _, (_, _, index) in _minutes_in(histogram, cache)), default=None)
    if first is None:
        return True
    later = (index for minute, (_, _, index) in cache.minutes.items() if minute * MINUTE_MS >= histogram.to_ms)
    last = min(later, default=cache.log_index + 1) - 1
    until_s = time.monotonic() + TIME_LIMIT_S
    for log_index, _, written_ms, payload in _entries(spans, first, last):
        time_ms = corrected_ms(corrections, log_index, written_ms)
        if histogram.from_ms <= time_ms < histogram.to_ms and payload:
            histogram.add(time_ms, *_count_rows(decode_stored(payload).effects))
        if time.monotonic() > until_s:
            return log_index == last
    return True


def _entries(spans: Sequence[HistorySpan], first: int, last: int) -> Iterator[LogEntry]:
    """Yields the available entries from `first` to `last`."""
    for span in spans:
        yield from span.log.read(max(first, span.base.log_index + 1), min(last, span.last_index))
