"""Worker jobs for restores into a running server, document history and diffs.

Past data is read and validated here. The server receives only rows that were either checked or written by this cluster.
"""

import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace as replace_fields

from rewinddb.backup.recovery.reading.checkpoints import CheckpointDeleted
from rewinddb.backup.recovery.reading.condition_check import check_conditions
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.history_source import HistoryRequest, SimpleHistoryRequest
from rewinddb.backup.recovery.reading.local_log import LogSegmentReleased
from rewinddb.backup.recovery.reading.restore_plan import (
    RestorePlan,
    reporting_damaged_images,
    reporting_damaged_manifests,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.reading.sources import HistorySpan, RestoreSource
from rewinddb.backup.recovery.reading.spill import limited_result
from rewinddb.backup.recovery.reading.target_scan import (
    OLDER_TABLES_UNKNOWN,
    NotFoundAtTarget,
    OutsideHistory,
    PastTable,
    TargetScan,
    documents_at,
    scan_to_target,
    select_tables,
    unwritten_tables,
)
from rewinddb.backup.recovery.restore.changed_rows import changed_chunks, has_few_changes
from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, send_chunks
from rewinddb.backup.recovery.restore.entry_staging import EntryStaging, StagedTable
from rewinddb.backup.recovery.restore.gap_report import format_gap, judge_tables
from rewinddb.backup.recovery.restore.rebuild import check_rows
from rewinddb.backup.recovery.restore.row_chunks import estimate_room, table_chunks
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import TransformedLog
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint
from rewinddb.backup.vaults.planning.proved_states import Verdict
from rewinddb.backup.vaults.planning.recovery_target import (
    MAX_TIME_MS,
    LogWalk,
    last_drop,
    parse_recovery_target,
    resolve_stop,
)
from rewinddb.backup.vaults.planning.replication_gaps import GapReport, ReplicationGap, extend_gaps
from rewinddb.history.queries.diff import ALL_KEYS, DiffPage, DiffReport, compare
from rewinddb.history.queries.past_access import PastAccess, Viewer
from rewinddb.history.queries.versions import DocumentVersion, VersionRow, document_versions
from rewinddb.model.catalog import Table
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.clock_steps import corrected_ms
from rewinddb.model.log.origin import Origin, first_entry_with_origins
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.repair_selection import ResolvedSelection, SelectedTable
from rewinddb.model.row_conditions import Condition, SimilarValue, UnmatchedValue, describe_dropped
from rewinddb.model.selection import parse_name
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.jobs.messages import Event
from rewinddb.server.jobs.pipe import SimplePipe, WorkerPipe
from rewinddb.server.jobs.scratch import suggesting_cheaper_way

HEARTBEAT_S: Final = 5.0
SMALLER_DIFF: Final = "A diff of fewer tables or of a shorter period needs less, and `rewinddb writes` needs none."
SMALLER_RESTORE: Final = (
    "A restore of single rows with `--key` needs none, and one with `--data-dir` can use another disk."
)


class PastDocument(Struct, frozen=True):
    key: Any
    row: str | None  # JSON text; None if the document did not exist


class TablesRead(Struct, frozen=True, kw_only=True):
    """The last entry at the target, the replication gaps there, and the documents for the request's `keys`.

    `foreign_rows` has the number of rows by table ID, if a dry run has read the history of another cluster.
    `visible_rows` has them if it has read its own, in which another cluster's erasures hide rows.
    `disk_bytes` is a dry run's estimate of the space that the copied rows and their log need.
    """

    log_index: int
    time_ms: int
    not_in_step: list[GapReport] = []
    documents: list[PastDocument] = []
    foreign_rows: dict[int, int] | UnsetType = UNSET
    visible_rows: dict[int, int] = {}
    disk_bytes: int = 0


class PresentState(Struct, frozen=True, kw_only=True):
    """The server's tables at `log_index`, for a restore that may write only the rows that differ.

    Attributes:
        successors: UUID of a present or replaced table -> the ID, name and primary key of the present one.
        max_rows: the most changed rows for which whole tables are restored in that way.
        resumed: what an earlier attempt has selected, if it has written rows.
    """

    log_index: int
    successors: dict[str, tuple[int, str, str]]
    max_rows: int
    where: tuple[Condition, ...] = ()
    resumed: ResolvedSelection | None = None


class RewritePlan(Struct, frozen=True, kw_only=True):
    """The target, the tables that still exist, and the findings of `check_conditions`."""

    read: TablesRead
    selected: ResolvedSelection
    uncovered: list[str] = []
    unmatched: list[str] = []

    @property
    def present_ids(self) -> dict[int, int]:
        return {one.table_id: one.present_id for one in self.selected.tables}


class TablesFound(Event, tag="tables", frozen=True, kw_only=True):
    """The plan, as JSON and as text, and the selected tables. Sent first, so that the server can abort.

    `stored` has those of the request's `stored` tables that are selected, and were not written after the target.
    For `incomplete`, see `RepairJob`. With `rewrite`, the chunks are those of `changed_rows`.
    """

    plan: dict[str, Any]
    lines: list[str]
    tables: list[PastTable]
    warnings: list[str] = []
    unproved: dict[int, Verdict] | UnsetType = UNSET
    stored: list[int] = []
    incomplete: list[str] = []
    rewrite: RewritePlan | None = None


class RowsCounted(Event, tag="counted", frozen=True):
    """The total number of rows. Sent before the first chunk."""

    rows: int


class EntriesStaged(Event, tag="entries", frozen=True):
    """The index entries that the restore can reuse. Sent after the last chunk."""

    tables: list[StagedTable]
    warnings: list[str]


class SimilarFound(Event, tag="similar", frozen=True):
    """The values in the changed rows that nearly meet a condition. Sent after the last chunk."""

    values: list[SimilarValue]


class Heartbeat(Event, tag="heartbeat", frozen=True):
    """Shows that a long log is still being read, so that it is not mistaken for a stalled vault."""


RestoreEvent = TablesFound | RowsCounted | EntriesStaged | SimilarFound | Heartbeat | ChunkReady


class ReadTables(HistoryRequest[TablesRead, RestoreEvent, ChunksTaken], tag="read_tables", frozen=True, kw_only=True):
    """Sends the rows of tables at the recovery target `to` as chunks.

    Attributes:
        names: "db" and "db.table" names; empty for everything.
        skipped: tables among them whose rows are not needed.
        stored: the server's `Machine.written_index` by table ID, for the tables whose rows it could use instead.
        unknown_index: up to this entry, only the log shows which tables were written.
        built: the IDs of tables that an earlier attempt has copied.
        image, history: see `plan_from_vault`.
        keys: return these documents of a single table instead.
        scratch: the directory for the chunk files; None to send no rows.
        is_dry_run: send no rows, but count those of another cluster, which cannot be compared with the present.
        disk_usage: the server's, for the check that the rows fit.
        present: set if the restore is in place.
        min_staged_entries: stage stored index entries if rows times indexes reach this number; None for never.
    """

    to: str
    names: list[str] = []
    skipped: list[str] = []
    stored: dict[int, int] = {}
    unknown_index: int = 0
    built: list[int] = []
    image: str | None = None
    history: str | None = None
    keys: list[Any] | None = None
    scratch: Path | None = None
    is_dry_run: bool = False
    min_staged_entries: int | None = None
    disk_usage: DiskUsage | None = None
    present: PresentState | None = None


def read_tables(request: ReadTables, pipe: WorkerPipe[RestoreEvent, ChunksTaken]) -> TablesRead:
    planned = request.source.plan(request.to, request.names, request.image, request.history)
    source = planned.source
    source = replace(source, log=TransformedLog(source.log, partial(_with_heartbeats, pipe)))
    with suggesting_workarounds(planned), suggesting_cheaper_way(SMALLER_RESTORE):
        scan = scan_to_target(source)
        with _explaining_unknown_tables(planned.plan.image):
            tables = select_tables(scan, [parse_name(name) for name in request.names])
        if not tables:
            raise NotFoundAtTarget("There were no tables at the recovery target.")
        state = scan.state
        definitions = [PastTable.of(state.catalog, table) for table in tables]
        tables = [table for table in tables if str(scan.table_name(table)) not in request.skipped]
        verdicts = judge_tables(source, scan, tables)
        notices = [notice for verdict in verdicts.values() for notice in verdict.notices()]
        stored = _unchanged_tables(request, planned, source, [table.table_id for table in tables], state.log_index)
        gaps = sorted((one.gap for one in verdicts.values() if one.gap is not None), key=lambda gap: gap["table"])
        read = TablesRead(log_index=state.log_index, time_ms=state.time_ms, not_in_step=gaps)
        rewrite = _plan_rewrite(request, planned, source, definitions, stored, read, pipe)
        pipe.send(
            TablesFound(
                plan=planned.as_plain(),
                lines=planned.describe(),
                tables=definitions,
                warnings=[*planned.notes, *planned.damage_warnings(), *notices],
                incomplete=list(_earlier_drops(request, planned, scan)),
                unproved={key: verdict for key, verdict in verdicts.items() if verdict.gap} or UNSET,
                stored=sorted(stored),
                rewrite=rewrite,
            )
        )
        if rewrite is not None:
            _send_changed_rows(
                request, source, rewrite, [one for one in definitions if one.table_id not in stored], pipe
            )
            return read
        if request.keys is not None:
            documents = _documents(source, scan, tables, request.keys, request.source.make_scratch())
            read = replace_fields(read, documents=documents)
        is_foreign = _is_foreign(request, planned.known)
        local, table_ids = request.source.log, [table.table_id for table in tables]
        must_count = is_foreign or (local is not None and planned.known.has_other_erasures(local.erasures, table_ids))
        if request.keys is not None or request.scratch is None:
            return read
        omitted = stored.union(request.built)
        copied = [table for table in tables if table.table_id not in omitted]
        usage = request.disk_usage or DiskUsage()
        if request.is_dry_run:
            needed = estimate_room(source, scan, copied, request.scratch / "measured", usage, pipe.step)
            read = replace_fields(read, disk_bytes=needed)
            if not must_count:
                return read
        elif not (tables := copied):
            return read
        staging = EntryStaging(source)
        folder, checked = request.scratch / "rebuilt", None if request.is_dry_run else usage
        total, chunks = table_chunks(source, scan, tables, folder, pipe.step, staging.changed, usage=checked)
        if request.is_dry_run:
            counts = dict.fromkeys(table_ids, 0)
            for chunk in chunks:
                counts[chunk.table_id] += chunk.rows
                pipe.send(Heartbeat())
            if is_foreign or (request.source.vault and request.source.vault.cluster_id is None):  # given by URL
                return replace_fields(read, foreign_rows=counts)
            return replace_fields(read, visible_rows=counts)
        pipe.send(RowsCounted(total))
        send_chunks(pipe, request.scratch, chunks)
        if _reuses_entries(request, source, total * max(len(table.indexes) for table in tables)):
            staged = staging.stage(tables, request.scratch / "entries", lambda *_: pipe.send(Heartbeat()))
            pipe.send(EntriesStaged(staged, staging.warnings))
    return read


def _plan_rewrite(
    request: ReadTables,
    planned: RestorePlan,
    source: RestoreSource,
    tables: Sequence[PastTable],
    unchanged: Collection[int],
    read: TablesRead,
    pipe: WorkerPipe[RestoreEvent, ChunksTaken],
) -> RewritePlan | None:
    """Returns None if tables have to be copied or revived. With `where`, it raises BadSetting instead."""
    if (present := request.present) is None:
        return None
    if present.resumed is not None:
        return RewritePlan(read=read, selected=present.resumed)
    span, first = source.span(max(present.log_index, read.log_index)), read.log_index + 1
    found = {one.table_id: present.successors.get(one.uuid) for one in tables}
    ids = {
        one.table_id: now[0] for one in tables if (now := found[one.table_id]) and now[2] == one.definition.primary_key
    }
    entries = range(first, span.last_index + 1)
    selected = [
        SelectedTable(table_id=one.table_id, names=_condition_names(present, one), present_id=ids[one.table_id])
        for one in tables
        if one.table_id in ids
    ]
    if not present.where:
        table_ids = [one.table_id for one in tables]
        may_rewrite = all(ids.get(one) == one for one in table_ids)
        may_rewrite = may_rewrite and _has_own_rows(request, planned, source, table_ids) >= {*table_ids}
        may_rewrite = may_rewrite and request.stored.keys() >= {*table_ids}
        changed = [one for one in table_ids if one not in unchanged]
        is_small = may_rewrite and has_few_changes(span, changed, first, present.max_rows)
        return RewritePlan(read=read, selected=ResolvedSelection.of(entries, selected, (), ())) if is_small else None
    if _is_foreign(request, planned.known):
        raise BadSetting("`where` compares the target with the present, so it needs this cluster's own history.")
    names = {table_id: one.names for one in selected for table_id in (one.table_id, one.present_id)}
    try:
        checked = check_conditions(present.where, span, names, first, request.source.make_scratch(), pipe.step)
    except UnmatchedValue as error:
        if gone := [describe_dropped(str(one.name)) for one in tables if one.table_id not in ids]:
            raise UnmatchedValue(" ".join(gone), f"In the other tables: {error.message}") from error
        raise
    resolved = ResolvedSelection.of(entries, selected, present.where, checked.conditions)
    return RewritePlan(read=read, selected=resolved, uncovered=checked.uncovered, unmatched=checked.unmatched)


def _condition_names(present: PresentState, table: PastTable) -> tuple[str, str]:
    return str(table.name), present.successors[table.uuid][1]


def _send_changed_rows(
    request: ReadTables,
    source: RestoreSource,
    plan: RewritePlan,
    tables: Sequence[PastTable],
    pipe: WorkerPipe[RestoreEvent, ChunksTaken],
) -> None:
    present, scratch = request.present, request.scratch
    assert present is not None and scratch is not None
    selected, present_ids, similar = plan.selected, plan.present_ids, set[SimilarValue]()
    existing, matchers = {one.table_id: one for one in tables if one.table_id in present_ids}, None
    if present.where:
        matchers = selected.matchers(present.where, similar)
        existing = {table_id: one for table_id, one in existing.items() if matchers[table_id].conditions}
    span = source.span(max(present.log_index, selected.last_index))
    entries = range(selected.first_index, selected.last_index + 1)
    scratch.mkdir(parents=True, exist_ok=True)
    with reporting_damaged_images():
        send_chunks(pipe, scratch, changed_chunks(span, existing, present_ids, entries, matchers, scratch, pipe.step))
    pipe.send(SimilarFound(sorted(similar)))


def _has_own_rows(
    request: ReadTables, planned: RestorePlan, source: RestoreSource, table_ids: Sequence[int]
) -> set[int]:
    """Returns the tables whose rows on the server follow from those of this history by its log."""
    local = request.source.log
    # Between the history of a predecessor and the present lies a recovery, which may have changed rows without a log.
    if local is None or not (source.is_trusted or source.plan.image.cluster_id == local.cluster_id):
        return set()
    if not planned.known.has_other_erasures(local.erasures, table_ids):
        return set(table_ids)
    return {one for one in table_ids if not planned.known.has_other_erasures(local.erasures, [one])}


def _unchanged_tables(
    request: ReadTables, planned: RestorePlan, source: RestoreSource, table_ids: Sequence[int], target: int
) -> set[int]:
    """Returns the tables whose rows on the server are those that a copy would get."""
    last_index = max(target, request.unknown_index)
    candidates = [one for one in table_ids if one in request.stored and request.stored[one] <= last_index]
    found = _has_own_rows(request, planned, source, candidates)
    unknown = {one for one in found if request.stored[one] > target}
    return found - unknown | (unwritten_tables(source.log, unknown, target + 1, last_index) if unknown else set())


def _earlier_drops(request: ReadTables, planned: RestorePlan, scan: TargetScan) -> Iterator[str]:
    """Names what is missing if a database was emptied table by table, and the history begins in the middle."""
    target, history = parse_recovery_target(request.to, request.source.now_ms), planned.known
    if target.before_drop is None or target.before_drop.table is not None or not planned.plan.image.log_index:
        return
    catalog, database = scan.state.catalog, target.before_drop.database
    names = {record.name for record in TABLE_RECORDS.all(catalog).values() if record.name.startswith(f"{database}.")}
    missing = sorted(names - set(map(catalog.name_of, catalog.tables.values())))
    if missing and last_drop(history.contents, target.before_drop, history.log, target.drop_index).may_follow_others:
        yield (
            "The history begins too late to show whether these tables were dropped together with the others, and "
            f"they are not restored: {', '.join(missing)}. "
            f"`rewinddb undrop {database} --list` shows the drops."
        )


def _reuses_entries(request: ReadTables, source: RestoreSource, max_entries: int) -> bool:
    """Entries cannot be validated without computing them, so only those of this cluster's own vaults are used."""
    vault, minimum = request.source.vault, request.min_staged_entries
    is_own = source.is_own or (vault is not None and vault.cluster_id == source.plan.image.cluster_id)
    return is_own and minimum is not None and max_entries >= minimum


def _is_foreign(request: ReadTables, history: History) -> bool:
    """Whether the user has named a vault that another cluster wrote."""
    source = request.source
    return source.is_chosen and source.log is not None and source.log.cluster_id not in history.cluster_ids[-1:]


@contextmanager
def _explaining_unknown_tables(image: BaseState) -> Iterator[None]:
    """Turns NotFoundAtTarget into NoBaseImage if the table may simply be older than the local log."""
    try:
        yield
    except NotFoundAtTarget as error:
        if image.knows_tables:
            raise
        raise NoBaseImage(f"{error.message} {OLDER_TABLES_UNKNOWN}", error.hint) from error


def _with_heartbeats(pipe: WorkerPipe[Heartbeat, object], entries: Iterator[LogEntry]) -> Iterator[LogEntry]:
    sent_s = time.monotonic()
    for entry in entries:
        if time.monotonic() - sent_s >= HEARTBEAT_S:
            pipe.send(Heartbeat())
            sent_s = time.monotonic()
        yield entry


def _documents(
    source: RestoreSource, scan: TargetScan, tables: Sequence[Table], keys: Sequence[Any], scratch: Path | None
) -> list[PastDocument]:
    [table] = tables
    encoded = [primary_key_bytes(key) for key in keys]
    found = ((key, (row,)) for key, row in documents_at(source, scan, table, encoded, scratch) if row)
    rows = limited_result(found, "Restore fewer keys at a time, or the table under another name.")
    check_rows(scan.table_name(table), table.primary_key, list(rows), [row for (row,) in rows.values()])
    return [
        PastDocument(key, rows[at][0].decode() if at in rows else None) for key, at in zip(keys, encoded, strict=True)
    ]


class DocumentHistory(Struct, frozen=True, kw_only=True):
    """A row of `rethinkdb.history`.

    Attributes:
        known_since: the start of the history that was searched.
        more: whether there are older versions, or may be in a vault that was not searched. Set only with a limit.
        restricted: set if the user's permissions hide a part of the table's past.
    """

    table: str
    key: Any
    known_since: str | None
    known_since_log_index: int | None
    versions: list[VersionRow]
    more: bool | UnsetType = UNSET
    not_in_step: list[GapReport] | UnsetType = UNSET
    restricted: bool | UnsetType = UNSET


class FindVersions(SimpleHistoryRequest[DocumentHistory], tag="find_versions", frozen=True, kw_only=True):
    """Lists the versions of the document `key` in `table` ("db.table"), oldest first.

    With `limit`, it lists that many, newest first. With `is_local` too, it uses a vault only if the local history does
    not have the table.
    """

    table: str
    key: Any
    limit: int | None = None
    is_local: bool = False
    viewer: Viewer | None = None


def find_versions(request: FindVersions, pipe: SimplePipe) -> DocumentHistory:
    source = request.source
    if source.vault is not None and source.log is not None and request.limit is not None:
        history = replace(replace_fields(source, vault=None).open(), progress=pipe.step)
        with suppress(OutsideHistory, LogSegmentReleased, CheckpointDeleted):  # the vault may have it
            found = _search_versions(request, history, spans := history.spans())
            if _needs_no_older_history(found, spans, request.limit) or source.log.first_index == 1:
                return _history_row(request, found)
            if request.is_local:
                return replace_fields(_history_row(request, found), more=True)
    history = replace(source.open(StopPoint(index=0)), progress=pipe.step)
    with reporting_damaged_images(), reporting_damaged_manifests(history, (NoBaseImage, OutsideHistory)):
        return _history_row(request, _search_versions(request, history, history.spans()))


class _FoundVersions(NamedTuple):
    versions: list[DocumentVersion]  # oldest first; one more than the limit, if there is one
    since: BaseState | None
    gaps: list[GapReport]
    is_restricted: bool


def _search_versions(request: FindVersions, history: History, spans: Sequence[HistorySpan]) -> _FoundVersions:
    name, key, corrections = parse_name(request.table), primary_key_bytes(request.key), history.corrections
    gaps: dict[int, list[ReplicationGap]] = {}

    def on_span_end(walk: LogWalk, table_ids: Collection[int]) -> None:
        for table_id in table_ids:
            extend_gaps(gaps.setdefault(table_id, []), walk.replication_gaps.between(table_id, 0, MAX_TIME_MS))

    access, limit = PastAccess(request.viewer), None if request.limit is None else request.limit + 1
    found = document_versions(spans, name, key, on_span_end, limit, access)
    return _FoundVersions(
        [replace(one, time_ms=corrected_ms(corrections, one.log_index, one.time_ms)) for one in found],
        spans[0].base if spans else None,
        [{"table": str(name), **format_gap(gap)} for table_id in sorted(gaps) for gap in gaps[table_id]],
        bool(access.missing),
    )


def _needs_no_older_history(found: _FoundVersions, spans: Sequence[HistorySpan], limit: int) -> bool:
    """Whether the local history has more versions than requested after a checkpoint, with their origins."""
    complete = [span.base.log_index for span in spans if span.base.knows_tables]
    if len(found.versions) <= limit or not complete or found.versions[0].log_index <= complete[0]:
        return False
    defined = first_entry_with_origins(spans[0].base.log_index)
    return all(one.log_index > defined or isinstance(one.origin, Origin) for one in found.versions[1:])


def _history_row(request: FindVersions, found: _FoundVersions) -> DocumentHistory:
    versions, since, limit = found.versions, found.since, request.limit
    return DocumentHistory(
        table=str(parse_name(request.table)),
        key=request.key,
        known_since=format_time(since.time_ms) if since and since.time_ms else None,
        known_since_log_index=None if since is None else since.log_index,
        versions=[version.as_row() for version in (versions if limit is None else versions[::-1][:limit])],
        more=UNSET if limit is None else len(versions) > limit,
        not_in_step=found.gaps or UNSET,
        restricted=found.is_restricted or UNSET,
    )


class DiffTargets(SimpleHistoryRequest[DiffReport], tag="diff_targets", frozen=True, kw_only=True):
    """Compares two recovery targets; see `diff.compare`."""

    first: str
    second: str
    names: list[str] = []
    page: DiffPage = ALL_KEYS
    where: tuple[Condition, ...] = ()
    viewer: Viewer | None = None


def diff_targets(request: DiffTargets, pipe: SimplePipe) -> DiffReport:
    source = request.source
    targets = [parse_recovery_target(text, source.now_ms) for text in (request.first, request.second)]
    history = source.open_for_plans()
    with reporting_damaged_images(), reporting_damaged_manifests(history):
        first, second = (resolve_stop(history.contents, target, history.log) for target in targets)
        with _explaining_unknown_tables(history.plan(first).image), suggesting_cheaper_way(SMALLER_DIFF):
            names = [parse_name(name) for name in request.names]
            access = PastAccess(request.viewer)
            scratch = source.make_scratch()
            found = compare(history, first, second, names, request.page, scratch, pipe.step, access, request.where)
            return replace_fields(found.report(), restricted=bool(access.missing) or UNSET)
