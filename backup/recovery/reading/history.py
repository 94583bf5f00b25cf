"""Joins the available log into spans, and looks up documents at a recovery target."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from rewinddb.backup.recovery.reading.combined_log import check_same_history, prefer_local_log
from rewinddb.backup.recovery.reading.image_rows import RowReducer
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import AvailableHistory, RestoreSource
from rewinddb.backup.recovery.reading.target_scan import NotFoundAtTarget, TargetScan, narrow_plan
from rewinddb.backup.vaults.format.base_state import BareState, BaseState
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.plan import ReplayPlan, StopPoint
from rewinddb.backup.vaults.format.row_filter import RowFilter, rows_of
from rewinddb.backup.vaults.planning.recovery_target import plan_contiguous_replay
from rewinddb.backup.vaults.planning.vault_time import corrected_times
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.clock_steps import ClockStep
from rewinddb.model.effect import payload_row_changes
from rewinddb.model.effect_types import CreateDatabase, CreateTable
from rewinddb.storage.catalog_documents import creation_effects

OLDER_TABLES_UNKNOWN: Final = "Tables older than this server's log are unknown."


def documents_at(
    source: RestoreSource, scan: TargetScan, table: Table, keys: Collection[bytes], keep: RowReducer = bytes
) -> dict[bytes, bytes | None]:
    """Returns a table's rows for `keys` at the surveyed target, reduced by `keep`; None for a missing row."""
    rows: dict[bytes, bytes | None] = dict.fromkeys(keys)
    for image in source.plan.image.tables:
        if image.table_id == table.table_id and image.uuid == table.uuid:
            rows.update(source.rows.find(image, keys, keep))
    plan = replace(narrow_plan(source, scan, [table.table_id]), only=rows_of([table.table_id], keys))
    with rejecting_malformed_effects():
        for _, _, _, payload in source.read(plan):
            for _, key, row in payload_row_changes(payload, (table.table_id,)):
                if key in rows:
                    rows[key] = None if row is None else keep(row)
    return rows


class OutsideHistory(NotFoundAtTarget):
    """The request is outside this source's history. Another source may reach further back."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class HistorySpan:
    """A base backup and the contiguous log after it. `is_contiguous` means that no gap follows the previous span."""

    source: RestoreSource
    is_contiguous: bool = False

    @property
    def plan(self) -> ReplayPlan:
        return self.source.plan

    def read(self, plan: ReplayPlan) -> Iterable[LogEntry]:
        """Yields the entries of a plan's replays."""
        return self.source.read(plan)

    def entries(self, only: RowFilter | None) -> Iterable[LogEntry]:
        """Yields the span's entries, with at least the row writes that `only` selects."""
        return self.source.read(replace(self.plan, only=only))


def history_spans(history: AvailableHistory, since: StopPoint | None = None) -> list[HistorySpan]:
    """Returns the known history as spans, oldest first. A base backup starts a span if no log leads to it.

    Spans that clearly end before `since` are omitted.
    """
    contents = history.contents
    spans: list[HistorySpan] = []
    reached = 0
    images = sorted((image for image in contents.images if image.is_whole_server), key=lambda image: image.log_index)
    for image in _images_since(images, since, contents.clock_steps):
        if spans and image.log_index <= reached and spans[-1].plan.image.knows_tables:
            continue
        is_contiguous = bool(spans) and image.log_index <= reached
        if is_contiguous:
            spans[-1] = _truncate(spans[-1], image.log_index)
        plan = plan_contiguous_replay(image, contents.segments)
        spans.append(HistorySpan(history.source(plan), is_contiguous))
        reached = plan.last_index
    return spans


def _images_since(
    images: Sequence[BaseState], since: StopPoint | None, steps: Iterable[ClockStep]
) -> Sequence[BaseState]:
    fit = [] if since is None else _images_at_or_before(images, since, steps)
    return images[fit[-1] :] if fit else images


def _images_at_or_before(images: Sequence[BaseState], since: StopPoint, steps: Iterable[ClockStep]) -> list[int]:
    """Returns the positions of the base backups at or before `since`, with times corrected by the clock `steps`."""
    return [
        at
        for at, (image, time_ms) in enumerate(zip(images, corrected_times(images, steps), strict=True))
        if (since.index is not None and image.log_index <= since.index)
        or (since.time_ms is not None and time_ms <= since.time_ms)
        or since.newest
    ]


def combined_spans(
    vault: AvailableHistory | None, local: AvailableHistory | None, since: StopPoint | None = None
) -> list[HistorySpan]:
    """Returns the spans of a vault combined with those of a server's local log and checkpoints.

    Entries that both have are read locally. Raises DivergedHistory if another server wrote to the vault.
    """
    local_spans = [] if local is None else history_spans(local, since)
    if vault is None or (local is not None and since is not None and reaches_back(local, since)):
        return local_spans
    if local is not None:
        check_same_history(vault, local)
        vault = prefer_local_log(vault, local)
    return merge_local_spans(history_spans(vault, since), local_spans)


def reaches_back(local: AvailableHistory, since: StopPoint) -> bool:
    """Whether the local history has all tables from `since` on, so that no vault is needed."""
    images = [image for image in local.contents.images if image.knows_tables]
    return bool(_images_at_or_before(images, since, local.contents.clock_steps))


def merge_local_spans(spans: Sequence[HistorySpan], local: Sequence[HistorySpan]) -> list[HistorySpan]:
    """Adds to a vault's spans the entries that only the server has: before, between and after them."""
    found: list[HistorySpan] = []
    reached = -1
    for span in (*spans, None):
        end = sys.maxsize if span is None else span.plan.image.log_index
        for part in (_truncate(part, end) for part in local if part.plan.image.log_index < end):
            if part.plan.last_index <= reached:
                continue
            is_contiguous = part.plan.image.log_index <= reached
            if is_contiguous and found[-1].plan.image.knows_tables:
                found[-1] = _extend(found[-1], part)
            else:
                found.append(replace(part, is_contiguous=is_contiguous))
            reached = part.plan.last_index
        if span is not None:
            found.append(replace(span, is_contiguous=span.is_contiguous or reached == end))
            reached = span.plan.last_index
    return found


def _truncate(span: HistorySpan, last: int) -> HistorySpan:
    plan = span.plan
    steps = [replace(step, last_index=min(step.last_index, last)) for step in plan.replays if step.first_index <= last]
    return replace(span, source=replace(span.source, plan=replace(plan, replays=tuple(steps))))


def _extend(span: HistorySpan, local: HistorySpan) -> HistorySpan:
    """Extends a span with the later entries of the local log."""
    end = span.plan.last_index
    tail = [
        replace(step, first_index=max(step.first_index, end + 1))
        for step in local.plan.replays
        if step.last_index > end
    ]
    local_segments = {step.segment for step in tail}

    def read(plan: ReplayPlan) -> Iterator[LogEntry]:
        for reader, is_local in ((span.read, False), (local.read, True)):
            steps = tuple(step for step in plan.replays if (step.segment in local_segments) == is_local)
            yield from reader(replace(plan, replays=steps))

    plan = replace(span.plan, replays=(*span.plan.replays, *tail))
    return replace(span, source=replace(span.source, plan=plan, read=read))


def with_known_tables(span: HistorySpan, known: Catalog) -> HistorySpan:
    """Adds previously known tables to a span that lacks older ones, if their databases still exist.

    They may have been renamed or dropped meanwhile; a version after a gap is flagged as such.
    """
    image = span.plan.image
    databases = {made.uuid for made in CreateDatabase.among(image.catalog)}
    tables = [made for made in CreateTable.among(creation_effects(known)) if made.database in databases]
    assert isinstance(image, BareState)
    described = replace(image, catalog=(*image.catalog, *tables))
    return replace(span, source=replace(span.source, plan=replace(span.plan, image=described)))
