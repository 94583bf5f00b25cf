"""Lists the versions of a document.

Tables are matched by name: the versions are those of every table that had the name in the searched period. A first pass
over the log finds these tables, and a second one reads the writes to the key in them. Both skip what the key filters
rule out, and neither keeps more versions than were requested.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import heappush, heappushpop
from itertools import chain
from typing import Any, Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.recovery.queries.past_access import PastAccess
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan, ScannedEntry
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.target_scan import OLDER_TABLES_UNKNOWN, NotFoundAtTarget, OutsideHistory
from rewinddb.backup.vaults.format.key_filters import KeyFilter, key_hash
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.row_filter import RowFilter, rows_of
from rewinddb.backup.vaults.planning.recovery_target import LogWalk, table_name
from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, row_changes
from rewinddb.model.effect_types import KeepTable, ReviveTable, RowEffect, SingleRowEffect
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import (
    UNMARKED,
    Origin,
    OriginReader,
    QueryEffects,
    UnknownOrigin,
    displayed,
    first_entry_with_origins,
)
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName
from rewinddb.model.users import HISTORY

EXISTED: Final = "stood"  # the document existed when the known history begins
CREATED: Final = "created"
CHANGED: Final = "changed"
DELETED: Final = "deleted"
DROPPED: Final = "table dropped"

UNCERTAIN_VERSIONS: Final = 2
"""The number of versions that may be wrong when a table's writes are read from the middle of its history.

The first may be the end of a restore that wrote the row earlier, and the next a write that changed nothing.
"""

OnSpanEnd = Callable[[LogWalk, Collection[int]], None]


class _Identity(NamedTuple):
    """A table at the time of a version."""

    database_uuid: str
    uuid: str
    name: TableName

    @classmethod
    def of(cls, catalog: Catalog, table_id: int) -> _Identity:
        table = catalog.tables[table_id]
        return cls(table.database, table.uuid, table_name(catalog, table))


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
    identity: _Identity
    row: bytes | None
    gap: bool = False
    query: str = ""
    origin: Origin | UnknownOrigin = UNMARKED

    @property
    def table(self) -> TableName:
        return self.identity.name

    def as_row(self) -> VersionRow:
        return VersionRow(
            self.log_index,
            format_time(self.time_ms),
            self.change,
            str(self.table),
            self.identity.uuid,
            None if self.row is None else d.loads(self.row),
            self.gap,
            self.query or None,
            *displayed(self.origin),
        )


class VersionRow(Struct, frozen=True):
    """A version as `rethinkdb.history` shows it."""

    log_index: int
    time: str
    change: str
    table: str
    table_id: str
    row: Any
    gap: bool
    query: str | None
    user: str
    address: str
    text: str


@dataclass(slots=True)
class _Survey:
    """What the first pass found in a span.

    Attributes:
        table_ids: the tables that had the name in it or before it.
        dropped: table ID -> the entry that dropped it, or sys.maxsize if it exists at the end.
        revived_index: the last entry that revived one of them.
        writes: a heap of (log index, number of writes to the key from there on) for the newest places that have some.
    """

    span: HistorySpan
    table_ids: set[int]
    dropped: dict[int, int] = field(default_factory=dict)
    revived_index: int = 0
    writes: list[tuple[int, int]] = field(default_factory=list)


class _Write(NamedTuple):
    """What one entry made of the document in one table."""

    row: bytes | None
    table: _Identity
    is_drop: bool = False
    by: QueryEffects | None = None
    is_insert: bool = False  # according to the origin mark


def document_versions(
    spans: Iterable[HistorySpan],
    name: TableName,
    key: bytes,
    on_span_end: OnSpanEnd = lambda walk, table_ids: None,
    limit: int | None = None,
    access: PastAccess | None = None,
) -> list[DocumentVersion]:
    """Returns the versions of a document in the spans, or the newest `limit` of them, oldest first.

    `on_span_end` is called after each span with the IDs of the tables that had the name. Raises NotFoundAtTarget if no
    table had it, or OutsideHistory if one may have had it in a missing part of the log. Raises
    PastAccessDenied if `access` allows none of them.
    """
    access = access or PastAccess()
    writes = 0 if limit is None else 2 * (limit + UNCERTAIN_VERSIONS)  # not every write makes a version
    surveys: list[_Survey] = []
    ended = Catalog()  # the catalog at the end of the previous span
    with rejecting_malformed_effects():
        for span in spans:
            surveys.append(
                survey := _Survey(span.with_known_tables(ended), set(surveys[-1].table_ids if surveys else ()))
            )
            walk = _run_survey(survey, name, key, writes, access)
            on_span_end(walk, survey.table_ids)
            ended = walk.catalog
        if surveys and not surveys[-1].table_ids:
            raise access.refusal(name) if access.missing else _unknown_table([survey.span for survey in surveys], name)
        if limit is not None and surveys and (first := _start_of_newest(surveys, writes)):
            changes = _visible(_changes(surveys[-1], key, OriginReader(), {}, first), access)
            newest = deque((one for one in changes if one.log_index >= first), limit + UNCERTAIN_VERSIONS)
            if len(newest) == newest.maxlen:
                return list(newest)[UNCERTAIN_VERSIONS:]
        return list(deque(_visible(_all_versions(surveys, key), access), limit))


def _visible(versions: Iterable[DocumentVersion], access: PastAccess) -> Iterator[DocumentVersion]:
    """The survey has checked each table under the requested name, but a version may be from before a rename.

    Of the versions from before the user could read the table, only the last is shown, as it stood at that entry.
    """
    stood: DocumentVersion | None = None
    for version in versions:
        if not access.allows(*version.identity):
            continue
        if version.log_index < access.first_index(*version.identity):
            if stood is not None or version.row is None:
                access.missing = HISTORY
            stood = None if version.row is None else replace(version, change=EXISTED, query="", origin=UNMARKED)
            continue
        if stood is not None:
            yield stood
        stood, has_origin = None, access.shows_origins(version.identity.uuid)
        yield version if has_origin else replace(version, query="", origin=UNMARKED)
    if stood is not None:
        yield stood


def _run_survey(survey: _Survey, name: TableName, key: bytes, places: int, access: PastAccess) -> LogWalk:
    """Fills in a survey, with at most `places` items in `writes`, and returns the finished walk."""
    span, table_ids = survey.span, survey.table_ids

    def note_writes(log_index: int, count: int) -> None:
        if count:
            (heappush if len(survey.writes) < places else heappushpop)(survey.writes, (log_index, count))

    def needs(run: KeyFilter) -> bool:
        note_writes(run.first_index, sum(run.count(key_hash(one, key)) for one in table_ids if one in run.tables))
        return False

    scan = QueryScan(span.base, span.entries(RowFilter(needs)), OriginReader(), first_index=sys.maxsize)
    table_ids.update(_ids_named(scan.catalog, name, access))
    for entry in scan:
        if entry.catalog_effects:
            table_ids.update(_ids_named(scan.catalog, name, access))
            survey.dropped.update((table.table_id, entry.log_index) for table, _, _ in entry.dropped)
            if any(one.table_id in table_ids for one in ReviveTable.among(entry.catalog_effects)):
                survey.revived_index = entry.log_index
        rows = row_changes(filter(SingleRowEffect.includes, entry.effects), table_ids)
        note_writes(entry.log_index, any(written == key for _, written, _ in rows))
    survey.dropped.update((table_id, sys.maxsize) for table_id in table_ids if table_id in scan.catalog.tables)
    return scan.walk


def _unknown_table(spans: Sequence[HistorySpan], name: TableName) -> NotFoundAtTarget:
    message = f"There was no table {name} in the available history."
    if any(not span.base.knows_tables for span in spans):
        message = f"{message} {OLDER_TABLES_UNKNOWN}"
    is_truncated = any(span.base.log_index > 0 and not span.is_contiguous for span in spans)
    return OutsideHistory(message) if is_truncated else NotFoundAtTarget(message)


def _start_of_newest(surveys: Sequence[_Survey], writes: int) -> int:
    """Returns an entry of the last span after which the key has `writes` writes and is in one table only, or 0."""
    survey = surveys[-1]
    start = survey.span.base.log_index
    after = first_entry_with_origins(start) if len(surveys) > 1 else start
    after = max(after, survey.revived_index)  # the version that returns there was written earlier
    for log_index, count in sorted(survey.writes, reverse=True):
        writes -= count
        if writes <= 0:
            tables = sum(survey.dropped.get(table_id, 0) >= log_index for table_id in survey.table_ids)
            return log_index if log_index > after and tables == 1 else 0
    return 0


def _all_versions(surveys: Iterable[_Survey], key: bytes) -> Iterator[DocumentVersion]:
    last: dict[int, DocumentVersion] = {}  # by table
    origins = OriginReader()  # shared: a span may define the origins that the next one uses
    is_partial = False
    for survey in surveys:
        span, image = survey.span, survey.span.base
        was_partial, is_partial = is_partial, not image.knows_tables
        follows_gap = bool(last) and (was_partial or not span.is_contiguous)
        existing = _existing(survey, key)
        head = [one for one in existing.values() if one.table_id not in last or last[one.table_id].row != one.row]
        if follows_gap and not is_partial:
            removed = [one for one in last.values() if one.row is not None and one.table_id not in existing]
            head[:0] = [_implied_removal(version, image) for version in removed]
        rows = {table_id: version.row for table_id, version in (last if is_partial else existing).items()}
        for at, version in enumerate(chain(head, _changes(survey, key, origins, rows))):
            has_gap = follows_gap and (version.log_index == image.log_index or (at == 0 and not span.is_contiguous))
            last[version.table_id] = version
            yield replace(version, gap=True) if has_gap else version


def _existing(survey: _Survey, key: bytes) -> dict[int, DocumentVersion]:
    """Returns by table the versions in a span's base backup."""
    image = survey.span.base
    catalog = image_catalog(image)
    visible = {one for one in survey.table_ids & catalog.tables.keys() if not _is_being_restored(catalog, one)}
    return {
        table_id: DocumentVersion(
            image.log_index, image.time_ms, EXISTED, table_id, _Identity.of(catalog, table_id), row
        )
        for table_id, row in _base_rows(survey.span, visible, key).items()
    }


def _base_rows(span: HistorySpan, table_ids: Collection[int], key: bytes) -> dict[int, bytes | None]:
    tables = [table for table in span.base.tables if table.table_id in table_ids]
    return {table.table_id: row for table in tables for row in span.rows.find(table, (key,)).values()}


def _implied_removal(last: DocumentVersion, image: BaseState) -> DocumentVersion:
    """Returns the deletion or drop implied by a document's absence from a base backup."""
    change = DELETED if last.table_id in {table.table_id for table in image.live_tables} else DROPPED
    return DocumentVersion(image.log_index, image.time_ms, change, last.table_id, last.identity, None)


def _changes(
    survey: _Survey, key: bytes, origins: OriginReader, before: Mapping[int, bytes | None], first_index: int = 0
) -> Iterator[DocumentVersion]:
    """Yields the versions that a span's entries made. `before` is the document at its start, by table.

    Writes before `first_index` may be missed. Restored rows exist from the entry that gives their table its name.
    """
    span, table_ids, now = survey.span, survey.table_ids, dict(before)
    has_key = rows_of(table_ids, (key,)).needs
    only = RowFilter(lambda run: run.last_index >= first_index and has_key(run), with_origins=True)
    scan = QueryScan(span.base, span.entries(only), origins)
    catalog = scan.catalog
    unknown = set(catalog.tables) if not span.base.knows_tables else set()  # the document may have existed there
    unfinished = _base_rows(span, {one for one in table_ids if _is_being_restored(catalog, one)}, key)
    kept = _base_rows(span, table_ids & catalog.kept.keys(), key)  # the rows that a revival brings back
    for entry in scan:
        if entry.catalog_effects:
            kept.update((one.table_id, now.get(one.table_id)) for one in KeepTable.among(entry.catalog_effects))
            revived = table_ids.intersection(one.table_id for one in ReviveTable.among(entry.catalog_effects))
            unfinished.update((table_id, kept.pop(table_id, None)) for table_id in revived)
        for table_id, write in _writes_in(entry, catalog, table_ids, key, unfinished).items():
            row, was = write.row, now.get(table_id)
            is_first = table_id in unknown and table_id not in now and not write.is_drop
            if row == was and not is_first:
                continue
            is_new = was is None and (not is_first or write.is_insert)
            change = (DROPPED if write.is_drop else DELETED) if row is None else CREATED if is_new else CHANGED
            version = DocumentVersion(entry.log_index, entry.time_ms, change, table_id, write.table, row)
            if write.by is not None and write.by.origin != UNMARKED:
                version = replace(version, query=str(write.by.query), origin=write.by.origin)
            now[table_id] = row
            yield version


def _writes_in(
    entry: ScannedEntry, catalog: Catalog, table_ids: Collection[int], key: bytes, unfinished: dict[int, bytes | None]
) -> dict[int, _Write]:
    """Returns an entry's final result by table. Updates `unfinished`, the rows of tables that are being restored."""
    writes = {
        table.table_id: _Write(None, _Identity(table.database, table.uuid, name), is_drop=True)
        for table, name, _ in entry.dropped
        if table.table_id in table_ids
    }
    for table_id in [one for one in unfinished if not _is_being_restored(catalog, one)]:
        restored = unfinished.pop(table_id)
        if table_id in catalog.tables:
            writes[table_id] = _Write(restored, _Identity.of(catalog, table_id))
    for part in entry.queries:
        for position, effect in enumerate(part.effects):
            if (
                (write := RowEffect.of(effect)) is None
                or (table_id := write.table_id) not in table_ids
                or table_id not in catalog.tables
            ):
                continue
            for row in _rows_under(key, effect):
                if _is_being_restored(catalog, table_id):
                    unfinished[table_id] = row
                else:
                    is_insert = position < part.new or (table_id in writes and writes[table_id].is_insert)
                    writes[table_id] = _Write(row, _Identity.of(catalog, table_id), by=part, is_insert=is_insert)
    return writes


def _rows_under(key: bytes, effect: Effect) -> Iterator[bytes | None]:
    """Yields the rows that an effect writes under `key`, or None for a delete."""
    return (row for _, written, row in row_changes([effect]) if written == key)


def _ids_named(catalog: Catalog, name: TableName, access: PastAccess) -> list[int]:
    database = catalog.databases.get(name.database)
    table = None if database is None else database.tables.get(name.table or "")
    return [] if table is None or not access.allows(table.database, table.uuid, name) else [table.table_id]


def _is_being_restored(catalog: Catalog, table_id: int) -> bool:
    """Whether a table exists and is still being restored."""
    table = catalog.tables.get(table_id)
    return table is not None and is_scratch(catalog.databases_by_uuid[table.database])
