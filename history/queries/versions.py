"""Lists the versions of a document.

Tables are matched by name: the versions are those of every table that had the name in the searched period. A first pass
over the log finds these tables, and a second one reads the writes to the key in them. Both skip what the key filters
rule out, and neither keeps more versions than were requested. Each query that changed the row makes one version, also
if it shares its log entry with others. So does a restore in place that changed it.
"""

import sys
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import heappush, heappushpop
from itertools import chain
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import QueryScan
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.target_scan import OLDER_TABLES_UNKNOWN, NotFoundAtTarget, OutsideHistory
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.row_filter import RowFilter, rows_of
from rewinddb.backup.vaults.planning.recovery_target import LogWalk, table_name
from rewinddb.history.queries.past_access import PastAccess
from rewinddb.model.catalog import Catalog
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.effect import row_changes
from rewinddb.model.log.effect_types import ReviveTable, SingleRowEffect
from rewinddb.model.log.origin import (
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
from rewinddb.model.tags import Tags
from rewinddb.model.text.formatting import format_time
from rewinddb.model.users import HISTORY
from rewinddb.model.values import datum as d
from rewinddb.reql.context.historical_permissions import latest_successor

EXISTED: Final = "stood"  # the document existed when the known history begins
CREATED: Final = "created"
CHANGED: Final = "changed"
DELETED: Final = "deleted"
DROPPED: Final = "table dropped"
CARRIED_OVER: Final = ""  # by a restore in place; it is not listed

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


@dataclass(frozen=True, slots=True)
class DocumentVersion:
    """A document as of the entry `log_index`.

    Attributes:
        row: its JSON text; None if it was deleted.
        gap: the log before it is missing, so there may have been other versions.
        by: the query that wrote it, if known.
        latest_uuid: that of its table, or of the one that a restore put in its place.
    """

    log_index: int
    time_ms: int
    change: str
    table_id: int
    identity: _Identity
    row: bytes | None
    gap: bool = False
    by: QueryEffects | None = None
    latest_uuid: str = ""

    @property
    def origin(self) -> Origin | UnknownOrigin:
        return UNMARKED if self.by is None else self.by.origin

    def as_row(self) -> VersionRow:
        return VersionRow(
            self.log_index,
            format_time(self.time_ms),
            self.change,
            str(self.identity.name),
            self.latest_uuid,
            None if self.row is None else d.loads(self.row),
            self.gap,
            None if self.by is None or self.origin == UNMARKED else str(self.by.query),
            *displayed(self.origin),
            (self.by and self.by.tags) or UNSET,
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
    tags: Tags | UnsetType = UNSET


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
    """What one query or change of the catalog made of the document in one table. `was` is the row that it replaced."""

    table_id: int
    table: _Identity
    was: bytes | None
    row: bytes | None
    by: QueryEffects | None = None
    change: str | None = None  # if it does not follow from the rows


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
            changes = _visible(_changes(surveys[-1], key, OriginReader(), {}, first), access, ended)
            newest = deque((one for one in changes if one.log_index >= first), limit + UNCERTAIN_VERSIONS)
            if len(newest) == newest.maxlen:
                return list(newest)[UNCERTAIN_VERSIONS:]
        return list(deque(_visible(_all_versions(surveys, key), access, ended), limit))


def _visible(versions: Iterable[DocumentVersion], access: PastAccess, catalog: Catalog) -> Iterator[DocumentVersion]:
    """The survey has checked each table under the requested name, but a version may be from before a rename.

    Of the versions from before the user could read the table, only the last is shown, as it stood at that entry.
    """
    stood: DocumentVersion | None = None
    for version in versions:
        if version.change == CARRIED_OVER or not access.allows(*version.identity):
            continue
        version = replace(version, latest_uuid=latest_successor(catalog, version.identity.uuid))
        if version.log_index < access.first_index(*version.identity):
            if stood is not None or version.row is None:
                access.missing = HISTORY
            stood = None if version.row is None else replace(version, change=EXISTED, by=None)
            continue
        if stood is not None:
            yield stood
        stood, has_origin = None, access.shows_origins(version.identity.uuid)
        yield version if has_origin else replace(version, by=None)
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
        note_writes(entry.log_index, sum(written == key for _, written, _ in rows))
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
        rows = {table_id: version.row for table_id, version in last.items() if is_partial}
        for at, version in enumerate(chain(head, _changes(survey, key, origins, rows))):
            has_gap = follows_gap and (version.log_index == image.log_index or (at == 0 and not span.is_contiguous))
            last[version.table_id] = version
            yield replace(version, gap=True) if has_gap else version


def _existing(survey: _Survey, key: bytes) -> dict[int, DocumentVersion]:
    """Returns by table the versions in a span's base backup."""
    image, rows = survey.span.base, _base_rows(survey, key)
    return {
        table_id: DocumentVersion(image.log_index, image.time_ms, EXISTED, table_id, table, rows[table_id])
        for table_id, table in _shown_tables(image_catalog(image), rows).items()
    }


def _base_rows(survey: _Survey, key: bytes) -> dict[int, bytes | None]:
    start = survey.span.base.log_index
    rows = VersionReader(replace(survey.span, last_index=start), survey.table_ids, start + 1, [key])
    return {row.family: row.before for row in rows if row.before is not None}


def _implied_removal(last: DocumentVersion, image: BaseState) -> DocumentVersion:
    """Returns the deletion or drop implied by a document's absence from a base backup."""
    change = DELETED if last.table_id in {table.table_id for table in image.live_tables} else DROPPED
    return DocumentVersion(image.log_index, image.time_ms, change, last.table_id, last.identity, None)


def _changes(
    survey: _Survey, key: bytes, origins: OriginReader, before: Mapping[int, bytes | None], first_index: int = 0
) -> Iterator[DocumentVersion]:
    """Yields the versions that a span's entries made. `before` has the document by table, if the base state lacks it.

    Writes before `first_index` may be missed. Restored rows exist from the entry that gives their table its name.
    """
    span, table_ids, rows = survey.span, survey.table_ids, {**before, **_base_rows(survey, key)}
    has_key = rows_of(table_ids, (key,)).needs
    only = RowFilter(lambda run: run.last_index >= first_index and has_key(run), with_origins=True)
    scan = QueryScan(span.base, span.entries(only), origins)
    shown = _shown_tables(scan.catalog, table_ids)
    unknown = set() if span.base.knows_tables else shown.keys() - rows.keys()  # the document may have existed there
    for entry in scan:
        writes: list[_Write] = []
        if entry.catalog_effects:
            earlier, shown = shown, _shown_tables(scan.catalog, table_ids)
            writes += _table_changes(earlier, shown, rows, entry.queries[-1])
        for part in entry.queries:
            for table_id, (row, is_insert) in _written_rows(part, table_ids, key).items():
                change = None if table_id not in unknown or (row and is_insert) else CHANGED if row else DELETED
                if table_id in shown:
                    writes.append(_Write(table_id, shown[table_id], rows.get(table_id), row, part, change))
                rows[table_id] = row
                unknown.discard(table_id)
        for table_id, table, was, row, by, change in writes:
            if change is None and row != was:
                change = DELETED if row is None else CREATED if was is None else CHANGED
            if change is not None:
                by = by and by._replace(effects=[])
                yield DocumentVersion(entry.log_index, entry.time_ms, change, table_id, table, row, by=by)


def _table_changes(
    earlier: Mapping[int, _Identity], later: Mapping[int, _Identity], rows: Mapping[int, bytes | None], by: QueryEffects
) -> Iterator[_Write]:
    """Yields what happened to the document as tables went and came. A restore in place does both under one name."""
    added = {table.name: table_id for table_id, table in later.items() if table_id not in earlier}
    for table_id, table in earlier.items():
        if table_id not in later:
            was, successor = rows.get(table_id), added.pop(table.name, None)
            if was is not None:
                yield _Write(table_id, table, was, None, change=DROPPED if successor is None else CARRIED_OVER)
            if successor is not None:
                row = rows.get(successor)
                yield _Write(successor, later[successor], was, row, by, CARRIED_OVER if row == was else None)
    yield from (_Write(table_id, later[table_id], None, rows.get(table_id)) for table_id in added.values())


def _written_rows(part: QueryEffects, table_ids: Collection[int], key: bytes) -> dict[int, tuple[bytes | None, bool]]:
    """Returns by table the row that a query left in one entry, and whether its origin mark says that it inserted it."""
    found: dict[int, tuple[bytes | None, bool]] = {}
    for position, effect in enumerate(part.effects):
        for table_id, written, row in row_changes([effect], table_ids):
            if written == key:
                found[table_id] = row, found[table_id][1] if table_id in found else position < part.new
    return found


def _ids_named(catalog: Catalog, name: TableName, access: PastAccess) -> list[int]:
    database = catalog.databases.get(name.database)
    table = None if database is None else database.tables.get(name.table or "")
    return [] if table is None or not access.allows(table.database, table.uuid, name) else [table.table_id]


def _shown_tables(catalog: Catalog, table_ids: Iterable[int]) -> dict[int, _Identity]:
    """Returns those of the tables that exist, and are not still being restored."""
    tables = filter(None, map(catalog.tables.get, sorted(table_ids)))
    return {
        table.table_id: _Identity(table.database, table.uuid, table_name(catalog, table))
        for table in tables
        if not is_scratch(catalog.databases_by_uuid[table.database])
    }
