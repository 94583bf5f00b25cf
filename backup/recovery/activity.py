"""Summarizes the log per minute for `rethinkdb.activity`: rows written and deleted, dropped tables, large writes.

Each entry is counted once. The counts are cached in a file together with the catalog at their end, and the next run
resumes there. The cache is rebuilt only if the available log has changed. Per-second counts are not cached; they are
computed on request from a few minutes of log.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.backup.recovery.combined_log import with_local_fallback
from rewinddb.backup.recovery.history import HistorySpan, combined_spans, is_placeholder, with_known_tables
from rewinddb.backup.recovery.image_rows import image_catalog
from rewinddb.backup.recovery.large_writes import LargeWriteDetector, LargeWrites
from rewinddb.backup.recovery.local_log import LocalLogInfo, local_history
from rewinddb.backup.recovery.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.sources import job_vault_history
from rewinddb.backup.vaults.recovery_target import LogWalk
from rewinddb.model.catalog import Catalog
from rewinddb.model.clock_steps import SkewedRange, corrected_ms, skewed_ranges
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Kind, decode_stored, packed_contents
from rewinddb.model.formatting import format_time
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.os_calls import write_atomically
from rewinddb.server.jobs.pipe import ServerPipe
from rewinddb.storage.catalog_documents import creation_effects

MINUTE_MS: Final = 60_000
TIME_LIMIT_S: Final = 8.0  # time limit of one run; the next one resumes
MAX_STEPS: Final = 2000
CACHE_VERSION: Final = 3  # format version of `ActivityCache`; a cache of another version is rebuilt
CACHED_KINDS: Final = (Kind.CREATE_DATABASE, Kind.CREATE_TABLE)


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
        return all(self._count_span(span) for span in spans if span.plan.last_index > self.cache.log_index)

    def _count_span(self, span: HistorySpan) -> bool:
        cache, image = self.cache, span.plan.image
        # A base backup at the last counted entry may know tables that are older than the log before it.
        if image.log_index > cache.log_index or (image.log_index == cache.log_index and not is_placeholder(image)):
            if 0 < cache.log_index < image.log_index:
                cache.gaps.append((cache.time_ms, image.time_ms))
            if is_placeholder(image):
                image = with_known_tables(span, image_catalog(replace(image, catalog=tuple(cache.catalog)))).plan.image
            cache.catalog = [effect for effect in image.catalog if effect[0] in CACHED_KINDS]
            cache.log_index, cache.time_ms = image.log_index, image.time_ms
            if not cache.since_ms:
                cache.since_ms, cache.since_index = image.time_ms, image.log_index
        plan = replace(
            span.plan,
            image=replace(image, log_index=cache.log_index, time_ms=cache.time_ms, catalog=tuple(cache.catalog)),
            replays=tuple(
                replace(step, first_index=max(step.first_index, cache.log_index + 1))
                for step in span.plan.replays
                if step.last_index > cache.log_index
            ),
        )
        walk = LogWalk(plan, span.read(plan), expand_rows=False)
        dropped: list[tuple[str, str]] = []  # by the current entry, whose time is not known yet
        walk.before = lambda log_index, effect: dropped.extend(_dropped_by(walk.catalog, effect))
        is_complete = True
        large = LargeWriteDetector(cache.large)
        with rejecting_malformed_effects():
            for step in walk:
                time_ms = corrected_ms(self.corrections, step.log_index, walk.time_ms)
                if step.time_ms:
                    self._count(step.log_index, time_ms, step.effects)
                while dropped:
                    cache.drops.append(TableDrop(step.log_index, time_ms, *dropped.pop(0)))
                large.read(step.log_index, time_ms, step.effects, walk.catalog)
                if time.monotonic() > self.until_s:
                    is_complete = False
                    break
        cache.log_index, cache.time_ms = walk.log_index, walk.time_ms
        cache.catalog = [effect for effect in creation_effects(walk.catalog) if effect[0] in CACHED_KINDS]
        return is_complete

    def _count(self, log_index: int, time_ms: int, effects: Sequence[Any]) -> None:
        if not self.cache.since_ms:
            self.cache.since_ms = time_ms
        written, deleted = _count_rows(effects)
        if written or deleted:
            minute = self.cache.minutes.setdefault(time_ms // MINUTE_MS, [0, 0, log_index])
            minute[0] += written
            minute[1] += deleted


def _dropped_by(catalog: Catalog, effect: Any) -> Iterator[tuple[str, str]]:
    """Yields (name, UUID) of the tables that an effect is about to drop, except those of unfinished restores."""
    databases = catalog.databases_by_uuid
    if effect[0] == Kind.DROP_TABLE:
        tables = [catalog.tables[effect[1]]]
    elif effect[0] == Kind.DROP_DATABASE:
        tables = list(databases[effect[1]].tables.values())
    else:
        return
    for table in tables:
        database = databases[table.database]
        if not is_scratch(database):
            yield f"{database.name}.{table.name}", table.uuid


def _count_rows(effects: Sequence[Any]) -> tuple[int, int]:
    """Returns the numbers of rows that an entry's effects write and delete."""
    written = deleted = 0
    for effect in effects:
        if effect[0] == PUT_ROW:
            written += 1
        elif effect[0] == DELETE_ROW:
            deleted += 1
        elif effect[0] == PUT_ROWS:
            written += len(packed_contents(effect)[0])
    return written, deleted


def find_activity(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: reports writes, deletions and drops between two times.

    Fields: from_ms, to_ms, step_ms, file, vault or None, log.

    Returns:
        since: the oldest restorable time.
        until, log_index: the end of the counted log.
        is_complete: whether the whole log was counted.
        written, deleted: one number per step.
        drops, large, gaps: dropped tables, large writes (see `LargeWrites`) and missing time ranges.
    """
    file = Path(job["file"])
    cache, info = _load_cache(file), LocalLogInfo.parse(job["log"]) if job.get("log") else None
    steps = () if info is None else info.clock_steps
    corrections = skewed_ranges(steps)
    vault = with_local_fallback(job_vault_history(job), info)
    spans = combined_spans(vault, None if info is None else local_history(info))
    first, gaps = spans[0].plan.image.log_index, sum(not span.is_contiguous for span in spans[1:])
    if (
        cache.log_index > max(span.plan.last_index for span in spans)
        or cache.since_index > first
        or (cache.since_index == first and len(cache.gaps) > gaps)  # a gap has been filled
        or cache.clock_steps != len(steps)
    ):
        cache = ActivityCache(counted_as=CACHE_VERSION, clock_steps=len(steps))
    is_complete = ActivityCounter(cache, corrections).count_spans(spans)
    _save_cache(file, cache)
    since_ms = spans[0].plan.image.time_ms or cache.since_ms
    result = _summary(cache, job["from_ms"], job["to_ms"], job["step_ms"])
    if job["step_ms"] < MINUTE_MS:
        is_complete &= _count_seconds(cache, spans, result, job["from_ms"], job["step_ms"], corrections)
    return {"since": format_time(since_ms) if since_ms else None, **result, "is_complete": is_complete}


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


def _summary(cache: ActivityCache, from_ms: int, to_ms: int, step_ms: int) -> dict[str, Any]:
    steps = min(max(-(-(to_ms - from_ms) // step_ms), 1), MAX_STEPS)
    written, deleted = [0] * steps, [0] * steps
    for minute, (puts, removed, _) in _minutes_between(cache.minutes, from_ms, from_ms + steps * step_ms):
        step = max(minute * MINUTE_MS - from_ms, 0) // step_ms
        written[step] += puts
        deleted[step] += removed
    return {
        "until": format_time(cache.time_ms) if cache.time_ms else None,
        "log_index": cache.log_index,
        "written": written,
        "deleted": deleted,
        "drops": [
            {"log_index": drop.log_index, "time": format_time(drop.time_ms), "table": drop.table, "uuid": drop.uuid}
            for drop in cache.drops
            if from_ms <= drop.time_ms < to_ms
        ],
        "large": cache.large.within(from_ms, to_ms),
        "gaps": [[format_time(low), format_time(high)] for low, high in cache.gaps if low < to_ms and high > from_ms],
    }


def _minutes_between(minutes: Mapping[int, list[int]], low_ms: int, high_ms: int) -> Iterator[tuple[int, list[int]]]:
    for minute, counts in minutes.items():
        if low_ms < (minute + 1) * MINUTE_MS and minute * MINUTE_MS < high_ms:
            yield minute, counts


def _count_seconds(
    cache: ActivityCache,
    spans: Sequence[HistorySpan],
    result: dict[str, Any],
    from_ms: int,
    step_ms: int,
    corrections: Sequence[SkewedRange],
) -> bool:
    """Counts steps shorter than a minute from the log itself. Returns False if it ran out of time."""
    steps = len(result["written"])
    to_ms = from_ms + steps * step_ms
    result["written"], result["deleted"] = [0] * steps, [0] * steps
    first = min((index for _, (_, _, index) in _minutes_between(cache.minutes, from_ms, to_ms)), default=None)
    if first is None:
        return True
    later = (index for minute, (_, _, index) in cache.minutes.items() if minute * MINUTE_MS >= to_ms)
    last = min(later, default=cache.log_index + 1) - 1
    until_s = time.monotonic() + TIME_LIMIT_S
    for log_index, written_ms, payload in _entries(spans, first, last):
        time_ms = corrected_ms(corrections, log_index, written_ms)
        if from_ms <= time_ms < to_ms and payload:
            written, deleted = _count_rows(decode_stored(payload).effects)
            result["written"][(time_ms - from_ms) // step_ms] += written
            result["deleted"][(time_ms - from_ms) // step_ms] += deleted
        if time.monotonic() > until_s:
            return log_index == last
    return True


def _entries(spans: Sequence[HistorySpan], first: int, last: int) -> Iterator[tuple[int, int, bytes]]:
    """Yields (log index, time, payload) of the available entries from `first` to `last`."""
    for span in spans:
        replays = tuple(
            replace(step, first_index=max(step.first_index, first), last_index=min(step.last_index, last))
            for step in span.plan.replays
            if step.first_index <= last and step.last_index >= first
        )
        if replays:
            with rejecting_malformed_effects():
                for log_index, _, time_ms, payload in span.read(replace(span.plan, replays=replays)):
                    yield log_index, time_ms, payload
