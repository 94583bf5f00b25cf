"""Lists the versions of a document, looks up documents at a recovery target, and joins the available log into spans.

Tables are matched by name: the versions are those of every table that had the name in the searched period.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from msgspec import Struct

from rewinddb.backup.recovery.combined_log import check_same_history
from rewinddb.backup.recovery.image_rows import RowReducer
from rewinddb.backup.recovery.log_entries import LogEntry, rejecting_malformed_effects
from rewinddb.backup.recovery.query_scan import QueryScan, table_name
from rewinddb.backup.recovery.sources import AvailableHistory, RestoreSource
from rewinddb.backup.recovery.target_scan import NotFoundAtTarget, TargetScan, narrow_plan
from rewinddb.backup.vaults.manifest import OWN_LOG, ImageManifest
from rewinddb.backup.vaults.plan import ReplayPlan, StopPoint
from rewinddb.backup.vaults.recovery_target import LogWalk, plan_contiguous_replay
from rewinddb.backup.vaults.vault_time import with_corrected_times
from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.clock_steps import ClockStep
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind, decode_for_tables, packed_contents
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import UNKNOWN, Origin, OriginReader, QueryEffects
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName
from rewinddb.storage.catalog_documents import creation_effects

EXISTED: Final = "stood"  # the document existed when the known history begins
CREATED: Final = "created"
CHANGED: Final = "changed"
DELETED: Final = "deleted"
DROPPED: Final = "table dropped"
OLDER_TABLES_UNKNOWN: Final = "Tables older than this server's log are unknown."
_ROW_KINDS: Final = (PUT_ROW, DELETE_ROW, PUT_ROWS)


@dataclass(frozen=True, slots=True)
class DocumentVersion:
    """A document as of the entry `log_index`.

    Attributes:
        row: its JSON text; None if it was deleted.
        gap: the log before it is missing, so there may have been other versions.
        query, origin: the query that wrote it; empty if unknown.
    """

    log_index: int
    time_ms: int
    change: str
    table_id: int
    table: TableName
    row: bytes | None
    gap: bool = False
    query: str = ""
    origin: Origin = UNKNOWN

    def as_row(self) -> VersionRow:
        return VersionRow(
            self.log_index,
            format_time(self.time_ms),
            self.change,
            str(self.table),
            None if self.row is None else d.loads(self.row),
            self.gap,
            self.query or None,
            *self.origin,
        )


class VersionRow(Struct, frozen=True):
    """A version as `rethinkdb.history` shows it."""

    log_index: int
    time: str
    change: str
    table: str
    row: Any
    gap: bool
    query: str | None
    user: str
    address: str
    text: str


def documents_at(
    source: RestoreSource, scan: TargetScan, table: Table, keys: Collection[bytes], keep: RowReducer = bytes
) -> dict[bytes, bytes | None]:
    """Returns a table's rows for `keys` at the surveyed target, reduced by `keep`; None for a missing row."""
    rows: dict[bytes, bytes | None] = dict.fromkeys(keys)
    for image in source.plan.image.tables:
        if image.table_id == table.table_id and image.uuid == table.uuid:
            rows.update(source.rows.find(image, keys, keep))
    with rejecting_malformed_effects():
        for _, _, _, payload in source.read(narrow_plan(source, scan, [table.table_id])):
            for effect in decode_for_tables(payload, (table.table_id,)).effects if payload else ():
                if effect[0] in (PUT_ROW, DELETE_ROW) and effect[1] == table.table_id and effect[2] in rows:
                    rows[effect[2]] = keep(effect[3]) if effect[0] == PUT_ROW else None
    return rows


# --- all versions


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


def history_spans(history: AvailableHistory, since: StopPoint | None = None) -> list[HistorySpan]:
    """Returns the known history as spans, oldest first. A base backup starts a span if no log leads to it.

    Spans that clearly end before `since` are omitted.
    """
    contents = history.contents
    spans: list[HistorySpan] = []
    reached = 0
    images = sorted((image for image in contents.images if image.is_full), key=lambda image: image.log_index)
    for image in _images_since(images, since, contents.clock_steps):
        if spans and image.log_index <= reached and not is_placeholder(spans[-1].plan.image):
            continue
        is_contiguous = bool(spans) and image.log_index <= reached
        if is_contiguous:
            spans[-1] = _truncate(spans[-1], image.log_index)
        plan = history.with_manifest(plan_contiguous_replay(image, contents.segments))
        spans.append(HistorySpan(history.source(plan), is_contiguous))
        reached = plan.last_index
    return spans


def is_placeholder(image: ImageManifest) -> bool:
    """Whether this is the placeholder for the unknown state before a server's local log."""
    return image.image == OWN_LOG and image.log_index > 0


def _images_since(
    images: Sequence[ImageManifest], since: StopPoint | None, steps: Iterable[ClockStep]
) -> Sequence[ImageManifest]:
    fit = [] if since is None else _images_at_or_before(images, since, steps)
    return images[fit[-1] :] if fit else images


def _images_at_or_before(images: Sequence[ImageManifest], since: StopPoint, steps: Iterable[ClockStep]) -> list[int]:
    """Returns the positions of the base backups at or before `since`, with times corrected by the clock `steps`."""
    return [
        at
        for at, image in enumerate(with_corrected_times(images, steps))
        if (since.index is not None and image.log_index <= since.index)
        or (since.time_ms is not None and image.time_ms <= since.time_ms)
        or since.newest
    ]


def combined_spans(
    vault: AvailableHistory | None, local: AvailableHistory | None, since: StopPoint | None = None
) -> list[HistorySpan]:
    """Returns the spans of a vault combined with those of a server's local log and checkpoints.

    The vault is not read if the local history reaches back to `since`. Raises DivergedHistory if another server wrote
    to the vault.
    """
    local_spans = [] if local is None else history_spans(local, since)
    steps = () if local is None else local.contents.clock_steps
    if vault is None or (since is not None and local_spans and _covers(local_spans[0].plan.image, since, steps)):
        return local_spans
    if local is not None:
        check_same_history(vault, local)
    return merge_local_spans(history_spans(vault, since), local_spans)


def _covers(image: ImageManifest, since: StopPoint, steps: Iterable[ClockStep]) -> bool:
    """Whether `image` has all tables and is at or before `since`."""
    return not is_placeholder(image) and bool(_images_at_or_before([image], since, steps))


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
            if is_contiguous and not is_placeholder(found[-1].plan.image):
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


def document_versions(
    spans: Iterable[HistorySpan],
    name: TableName,
    key: bytes,
    on_span_end: Callable[[LogWalk, Collection[int]], None] = lambda walk, table_ids: None,
) -> list[DocumentVersion]:
    """Returns all versions of a document in the spans, oldest first.

    `on_span_end` is called after each span with the IDs of the tables that had the name. Raises NotFoundAtTarget if no
    table had it, or OutsideHistory if one may have had it in a missing part of the log.
    """
    found: list[DocumentVersion] = []
    table_ids: set[int] = set()
    is_known = is_truncated = lacks_older = is_partial = False
    origins = OriginReader()  # shared: a span may define the origins that the next one uses
    ended = Catalog()  # the catalog at the end of the previous span
    for span in spans:
        is_known, was_partial = True, is_partial
        is_partial = is_placeholder(span.plan.image)
        lacks_older = lacks_older or is_partial
        is_truncated = is_truncated or (span.plan.image.log_index > 0 and not span.is_contiguous)
        last = {version.table_id: version for version in found}
        earlier = {table_id: version.row for table_id, version in last.items()} if is_partial else {}
        whole = with_known_tables(span, ended) if is_partial else span
        part, walk = _versions_in(whole, name, key, origins, earlier, table_ids)
        on_span_end(walk, table_ids)
        ended = walk.catalog
        existing = {version.table_id: version.row for version in part if version.change == EXISTED}
        same = {table_id for table_id, row in existing.items() if table_id in last and last[table_id].row == row}
        part = [version for version in part if version.change != EXISTED or version.table_id not in same]
        if found and (was_partial or not span.is_contiguous):
            image = span.plan.image
            removed = [one for one in last.values() if one.row is not None and one.table_id not in existing]
            part = [*(_implied_removal(version, image) for version in removed if not is_partial), *part]
            part = [
                replace(one, gap=one.log_index == image.log_index or (at == 0 and not span.is_contiguous))
                for at, one in enumerate(part)
            ]
        found += part
    if is_known and not table_ids:
        unknown = f"There was no table {name} in the available history."
        if lacks_older:
            unknown = f"{unknown} {OLDER_TABLES_UNKNOWN}"
        raise OutsideHistory(unknown) if is_truncated else NotFoundAtTarget(unknown)
    return found


def _implied_removal(last: DocumentVersion, image: ImageManifest) -> DocumentVersion:
    """Returns the deletion or drop implied by a document's absence from a base backup."""
    change = DELETED if last.table_id in {table.table_id for table in image.tables} else DROPPED
    return DocumentVersion(image.log_index, image.time_ms, change, last.table_id, last.table, None)


def with_known_tables(span: HistorySpan, known: Catalog) -> HistorySpan:
    """Adds previously known tables to a span that lacks older ones, if their databases still exist.

    They may have been renamed or dropped meanwhile; a version after a gap is flagged as such.
    """
    image = span.plan.image
    databases = {effect[1] for effect in image.catalog}
    tables = [made for made in creation_effects(known) if made[0] == Kind.CREATE_TABLE and made[3] in databases]
    described = replace(image, catalog=(*image.catalog, *tables))
    return replace(span, source=replace(span.source, plan=replace(span.plan, image=described)))


def _versions_in(
    span: HistorySpan,
    name: TableName,
    key: bytes,
    origins: OriginReader,
    earlier: Mapping[int, bytes | None],
    table_ids: set[int],
) -> tuple[list[DocumentVersion], LogWalk]:
    """Returns the versions in one span, and the finished walk.

    Writes to the key are recorded for all tables, because which ones had the name is known only at the end. Restored
    rows exist from the entry that gives their table its name.

    Args:
        earlier: the document before the span, by table, if the span's base backup does not have it.
        table_ids: IDs of the tables that have had the name; extended in place.
    """
    scan = QueryScan(span.plan, span.read(span.plan), origins)
    table_ids.update(_ids_named(scan.catalog, name))
    names = _table_names(scan.catalog)
    first_names = dict(names)
    # Keyed by entry and table, since only an entry's final result is a version.
    writes: dict[tuple[int, int], tuple[int, bytes | None, bool, TableName]] = {}
    writers: dict[tuple[int, int], QueryEffects] = {}
    inserted: set[tuple[int, int]] = set()  # writes that the log marks as inserts
    image, find = span.plan.image, span.source.rows.find
    restoring = [table for table in image.tables if _is_being_restored(scan.catalog, table.table_id)]
    # table_id -> row, for tables that are still being restored
    unfinished: dict[int, bytes | None] = {
        table.table_id: row for table in restoring for row in find(table, (key,)).values()
    }

    with rejecting_malformed_effects():
        for step in scan:
            if step.catalog_effects:
                table_ids.update(_ids_named(scan.catalog, name))
                names = _table_names(scan.catalog)
                for table, last_name, _ in step.dropped:
                    writes[step.log_index, table.table_id] = (step.time_ms, None, True, last_name)
                for table_id in [table_id for table_id in unfinished if not _is_being_restored(scan.catalog, table_id)]:
                    row = unfinished.pop(table_id)
                    if table_id in names:
                        writes[step.log_index, table_id] = (step.time_ms, row, False, names[table_id])
            for part in step.queries:
                for position, effect in enumerate(part.effects):
                    if effect[0] not in _ROW_KINDS or effect[1] not in names:
                        continue
                    for row in _rows_under(key, effect):
                        if _is_being_restored(scan.catalog, effect[1]):
                            unfinished[effect[1]] = row
                        else:
                            writes[step.log_index, effect[1]] = (step.time_ms, row, False, names[effect[1]])
                            writers[step.log_index, effect[1]] = part
                            if position < part.new:
                                inserted.add((step.log_index, effect[1]))
    tables = [table for table in image.tables if table.table_id in table_ids and table not in restoring]
    existing = {table.table_id: row for table in tables for row in find(table, (key,)).values()}
    found = [
        DocumentVersion(image.log_index, image.time_ms, EXISTED, table_id, first_names[table_id], row)
        for table_id, row in existing.items()
    ]
    now: dict[int, bytes | None] = {**earlier, **existing}
    unknown = first_names if is_placeholder(image) else {}  # tables in which the document may already have existed
    for (log_index, table_id), (time_ms, row, is_drop, name_then) in writes.items():
        was = now.get(table_id)
        is_first = table_id in unknown and table_id not in now and not is_drop
        if table_id in table_ids and (row != was or is_first):
            is_new = was is None and (not is_first or (log_index, table_id) in inserted)
            change = (DROPPED if is_drop else DELETED) if row is None else CREATED if is_new else CHANGED
            version = DocumentVersion(log_index, time_ms, change, table_id, name_then, row)
            by = writers.get((log_index, table_id))
            if by is not None and by.origin != UNKNOWN and not is_drop:
                version = replace(version, query=str(by.query), origin=by.origin)
            found.append(version)
            now[table_id] = row
    return found, scan.walk


def _rows_under(key: bytes, effect: Effect) -> Iterator[bytes | None]:
    """Yields the rows that an effect writes under `key`, or None for a delete."""
    if effect[0] == PUT_ROWS:
        yield from (row for other, row in zip(*packed_contents(effect), strict=True) if other == key)
    elif effect[2] == key:
        yield effect[3] if effect[0] == PUT_ROW else None


def _ids_named(catalog: Catalog, name: TableName) -> list[int]:
    database = catalog.databases.get(name.database)
    table = None if database is None else database.tables.get(name.table or "")
    return [] if table is None else [table.table_id]


def _is_being_restored(catalog: Catalog, table_id: int) -> bool:
    """Whether a table exists and is still being restored."""
    table = catalog.tables.get(table_id)
    return table is not None and is_scratch(catalog.databases_by_uuid[table.database])


def _table_names(catalog: Catalog) -> dict[int, TableName]:
    return {table_id: table_name(catalog, table) for table_id, table in catalog.tables.items()}
