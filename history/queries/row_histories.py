"""Reads from the log the history of each row that an undo targets.

    undo_targets         which writes are targeted, and which rows they touch
    table_replacements   which tables replaced theirs in restores
    selected_writes      which of those rows meet the conditions, if there are any; the targets are then found again
    sweeps, row_versions these rows before the targeted writes, and all writes since
    here                 the histories, in key order

Memory is bounded whatever the queries wrote: only the current batch of rows is not on disk.
"""

import dataclasses
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import chain, groupby
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.condition_check import CheckedConditions, check_conditions
from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.history_source import HistoryRequest
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.restore_plan import reporting_damaged_images
from rewinddb.backup.recovery.reading.row_versions import RowVersions, TableFamily
from rewinddb.backup.recovery.reading.row_writes import ENTRY_ROWS, InPlaceRestore, Write, write_position
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.sweeps import SoleWrites, SweepReader
from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, send_chunks
from rewinddb.backup.recovery.restore.row_chunks import RowChunk, pack_chunks
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.history.queries.past_access import PastAccess, Viewer
from rewinddb.history.queries.selected_writes import RowOwners, SelectedWrites, from_first_target
from rewinddb.history.queries.sole_writes import find_sole_writes
from rewinddb.history.queries.table_replacements import RESTORES
from rewinddb.history.queries.undo_targets import NotInLog, TargetsFound, UndoFilter, UndoTargets, WrittenTable
from rewinddb.history.rules.sole_runs import SoleRun
from rewinddb.history.rules.undo_rules import ALL_WRITES, HistoryBuilder, Reverted, RowHistory, WriteSelection
from rewinddb.model.log.effect import decode_stored, row_changes
from rewinddb.model.repair_selection import ResolvedSelection, SelectedTable
from rewinddb.model.row_conditions import Owners, Ownership, RowMatcher, SimilarValue, UnmatchedValue
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values import datum as d
from rewinddb.server.jobs.pipe import WorkerPipe

CHUNK_ROWS: Final = 500
CHUNK_BYTES: Final = 1 << 20
UNDOS: Final = "undos"
REVERTED: Final = "reverted"

RevertedItems = tuple[int, int, tuple[str, ...], bool]
"""A `Reverted`, or a plain tuple of its fields, which is built much faster."""


class ReadRowHistories(
    HistoryRequest[None, TargetsFound | ChunkReady, ChunksTaken], tag="read_row_histories", frozen=True, kw_only=True
):
    """Sends `TargetsFound`, then the histories of the targeted rows as chunks, by table and key.

    Tables that replaced each other are sent as one, under the lowest ID that the queries wrote to.

    Attributes:
        scratch: the directory for chunks and sorted runs.
        successors: UUID of a current or replaced table -> ID of the current one.
        present_names: the same for its name, if the filter has conditions.
        done: (table, key) of the last row that was already processed.
        archived_index: the first entry that any vault may have.
        viewer: the undo's user, unless that is `admin`.
    """

    filter: UndoFilter
    scratch: Path
    successors: dict[str, int] = {}
    present_names: dict[str, str] = {}
    done: tuple[int, bytes] | None = None
    selection: WriteSelection = ALL_WRITES
    archived_index: int = sys.maxsize
    viewer: Viewer | None = None


def read_row_histories(request: ReadRowHistories, pipe: WorkerPipe[TargetsFound | ChunkReady, ChunksTaken]) -> None:
    history, undo_filter, access = request.source.open(), request.filter, PastAccess(request.viewer)
    spans = _spans_for_filter(history, undo_filter)
    last_index = spans[-1].last_index
    request.scratch.mkdir(parents=True, exist_ok=True)

    def find_targets(narrowed: UndoFilter, among: SelectedWrites | None, progress: Progress) -> UndoTargets:
        targets = UndoTargets(narrowed, history.corrections, request.scratch, among, access)
        targets.read(spans, last_index, progress)
        return targets

    # The limit on atomic queries concerns only those that the conditions select.
    unconditional = dataclasses.replace(undo_filter, atomic_rows=0) if undo_filter.where else undo_filter
    targets = find_targets(unconditional, None, pipe.step)
    searched, checked, similar = targets.tables, None, set[SimilarValue]()
    if undo_filter.where and targets.positions:
        try:
            checked = None if undo_filter.resumed else _check_conditions(request, targets, spans, access, pipe.step)
        except UnmatchedValue as error:  # the server first checks that the user may know that
            pipe.send(replace(targets.summary(last_index), refusal=str(error)))
            return
        candidates = _resolve(request, targets, checked, last_index)
        matchers = candidates.matchers(undo_filter.where, similar)
        matchers = {table_id: matchers[table_id] for table_id in _readable_tables(searched, access)}
        with rejecting_malformed_effects(), reporting_damaged_images():
            rows = _target_rows(request, targets, spans, partial(_as_phase, pipe.step, "selected"))
            among = SelectedWrites(rows, matchers, candidates.last_index)
        targets = find_targets(undo_filter, among, partial(_as_phase, pipe.step, "narrowed"))
    is_whole = bool(history.vaults) or (history.log.ranges.after(0) or 0) <= request.archived_index
    targets.read_surroundings(history.log, last_index, pipe.step, is_whole=is_whole)
    found = replace(targets.summary(last_index), searched=searched, checked=checked, similar=sorted(similar))
    if not targets.positions:
        pipe.send(found)
        return
    rows = _target_rows(request, targets, spans, partial(_as_phase, pipe.step, "rows"))
    selected = _resolve(request, targets, checked, last_index).with_needed_names(undo_filter.where)
    with rejecting_malformed_effects():
        sole = (
            None
            if undo_filter.where
            else find_sole_writes(history.log, targets, last_index, partial(pipe.step, "others"))
        )
    pipe.send(replace(found, selected=selected, sole=sole or msgspec.UNSET))
    matchers = selected.matchers(undo_filter.where) if undo_filter.where else {}
    families = targets.replacements.families(targets.tables, request.successors)
    rewrites = {
        at: [one for one in targets.replacements.rewrites if one.table_id in families[at].table_ids] for at in families
    }
    # The server writes a sole run on the evidence of the log alone, so no restore may have a part in it.
    undisturbed = _undisturbed_tables(request, targets)

    def encoded(row: RowVersions) -> Iterator[_EncodedRow]:
        if request.done is not None and row[:2] <= request.done:
            return
        row = row._replace(writes=_with_rewrites(row, rewrites[row.family])) if rewrites[row.family] else row
        history = _history(row, targets.units, request.selection, matchers.get(row.family), selected.last_index)
        if history is not None and history.is_affected:
            sole = SoleRun.of(history) if row.family in undisturbed else None
            yield row.family, row.key, _ENCODER.encode(sole or history)

    def encoded_part(part: RowVersions | SoleWrites) -> Iterable[_EncodedRow]:
        if isinstance(part, RowVersions):
            return encoded(part)
        if request.selection.value is not None:
            return chain.from_iterable(map(encoded, part.versions()))
        return _sole_runs(part, request.done, matchers.get(part.family))

    with rejecting_malformed_effects(), reporting_damaged_images():
        send_chunks(pipe, request.scratch, _chunks(chain.from_iterable(map(encoded_part, rows.parts()))))


def _as_phase(progress: Progress, name: str, phase: str, done: int, total: int) -> None:
    """Reports a reader's pass over the log as a phase of the undo."""
    if phase != "rows":
        progress(name, done, total)


def _first_index(targets: UndoTargets) -> int:
    return next(iter(targets.positions)) // ENTRY_ROWS


def _undisturbed_tables(request: ReadRowHistories, targets: UndoTargets) -> set[int]:
    return targets.replacements.undisturbed(targets.tables, request.successors, _first_index(targets))


def _target_rows(
    request: ReadRowHistories, targets: UndoTargets, spans: list[HistorySpan], progress: Progress
) -> SweepReader:
    first, undisturbed = _first_index(targets), _undisturbed_tables(request, targets)
    sweeps = {table_id: sweep for table_id, sweep in targets.sweep_finder.sweeps.items() if table_id in undisturbed}
    families = targets.replacements.families(targets.tables, request.successors)
    return SweepReader(
        span=_span_from(first, spans),
        tables=families | {table_id: TableFamily.of(table_id) for table_id in sweeps},
        first_index=first,
        keys=targets.touched,
        sweeps=sweeps,
        positions=targets.positions,
        notes=_revert_records,
        scratch=request.scratch,
        progress=progress,
    )


def _readable_tables(tables: Mapping[int, WrittenTable], access: PastAccess) -> dict[int, int]:
    """Returns by ID the first entry of each table that the user may see, if any."""
    subjects = {table_id: (one.database_uuid, one.uuid, one.name) for table_id, one in tables.items()}
    return {table_id: access.first_index(*one) for table_id, one in subjects.items() if access.allows(*one)}


def _check_conditions(
    request: ReadRowHistories, targets: UndoTargets, spans: list[HistorySpan], access: PastAccess, progress: Progress
) -> CheckedConditions:
    """Searches only what the user may read. A condition for another existing table selects nothing."""
    first, readable = _first_index(targets), _readable_tables(targets.tables, access)
    written = {table_id: _condition_names(table, request) for table_id, table in targets.tables.items()}
    names = {table_id: written[table_id] for table_id in readable}
    others = {*request.present_names.values(), *chain(*written.values())}.difference(*names.values())
    where = [one.with_readings() if one.table in others else one for one in request.filter.where]
    span, on_progress = _span_from(first, spans), partial(_as_phase, progress, "selected")
    with reporting_damaged_images():
        checked = check_conditions(where, span, names, first, request.scratch, on_progress, readable)
    hidden = (written[table_id][-1] for table_id in written.keys() - readable.keys())
    return checked._replace(uncovered=sorted({*checked.uncovered, *hidden}))


def _resolve(
    request: ReadRowHistories, targets: UndoTargets, checked: CheckedConditions | None, last_index: int
) -> ResolvedSelection:
    if (resumed := request.filter.resumed) is not None:
        return resumed
    tables = [
        SelectedTable(table_id=table_id, names=_condition_names(table, request) if checked else ())
        for table_id, table in targets.tables.items()
    ]
    entries = range(_first_index(targets), last_index + 1)
    return ResolvedSelection.of(entries, tables, request.filter.where, checked.conditions if checked else ())


def _condition_names(table: WrittenTable, request: ReadRowHistories) -> tuple[str, str]:
    """A condition may give a table its name at the time, or its present one."""
    return str(table.name), request.present_names.get(table.uuid, str(table.name))


def decode_history(row: bytes) -> RowHistory:
    """Decodes a row that `read_row_histories` sent."""
    return decode_sole_run(row).history() if is_sole_run(row) else _DECODER.decode(row)


def is_sole_run(row: bytes) -> bool:
    """Whether a row was sent in the short form, which `decode_sole_run` reads."""
    return row[0] == _SOLE_RUN_START


def encode_reverted(by_row: Iterable[Iterable[RevertedItems]]) -> str:
    """Encodes the field REVERTED of an undo's document: what each row effect of the same entry reverted."""
    return d.dumps([[[first, last - first, *path] for first, last, path, _ in row] for row in by_row]).decode()


def _revert_records(entry: LogEntry) -> Iterator[Write]:
    """Yields for each write of an undo `Reverted.is_selective`, and what `encode_reverted` stored.

    For each write of a restore, it yields the log index of its target.
    """
    for put in logged_documents(entry.payload, RESTORES)[-1:]:
        changes = row_changes(decode_stored(entry.payload).effects)
        for position, (table_id, key, _) in enumerate(changes, write_position(entry.log_index, 0)):
            yield Write(table_id, key, position, table_id, d.dumps(put.document.get("log_index") or 0))
    for put in logged_documents(entry.payload, UNDOS)[-1:]:
        is_selective = bool(put.document.get("only_fields") or put.document.get("ignore_fields"))
        changes = row_changes(decode_stored(entry.payload).effects)
        by_row = zip(changes, d.loads(put.document.get(REVERTED, b"[]")), strict=False)
        for position, ((table_id, key, _), records) in enumerate(by_row, write_position(entry.log_index, 0)):
            yield Write(table_id, key, position, table_id, d.dumps([is_selective, records]))


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(RowHistory)
decode_sole_run: Final = msgspec.msgpack.Decoder(SoleRun).decode
_SOLE_RUN_START: Final = _ENCODER.encode(SoleRun(0, 0, None, None))[0]  # it has the length of the array
_EncodedRow = tuple[int, bytes, bytes]  # table ID, key, history


def _spans_for_filter(history: History, undo_filter: UndoFilter) -> list[HistorySpan]:
    """Returns the spans that have the targeted queries and their origins.

    For a filter by time, raises NotInLog unless the log is complete since `from_ms`.
    """
    first = undo_filter.first_index
    if not undo_filter.names:
        spans = history.spans(StopPoint(time_ms=undo_filter.from_ms))
        first = spans[0].base.log_index
        # The log is complete only from its last gap on.
        begin_ms = [spans[0], *(span for span in spans[1:] if not span.is_contiguous)][-1].base.time_ms
        if begin_ms > undo_filter.from_ms:
            raise NotInLog(
                f"The log before {format_time(begin_ms)} is incomplete, so earlier writes cannot be undone.",
                "Use a later `since`, or undo single queries by their IDs.",
            )
    return history.spans_with_origins(first)


def _span_from(first: int, spans: list[HistorySpan]) -> HistorySpan:
    """Returns the history from the last base state before an entry. Raises NotInLog if it has a gap."""
    earlier = [span for span in spans if span.base.log_index < first]
    if not earlier:
        raise NotInLog("The rows before the query are not in the available history.")
    if not all(span.is_contiguous for span in spans[len(earlier) :]):
        raise NotInLog("The log after the query has a gap, so later changes to its rows are unknown.")
    return dataclasses.replace(earlier[-1], last_index=spans[-1].last_index)


def _with_rewrites(row: RowVersions, rewrites: Sequence[InPlaceRestore]) -> Iterator[Write]:
    """Adds the restores that wrote only rows. They also discard the writes to a row that add up to nothing."""
    marks = (Write(row.family, row.key, write_position(one.log_index, 0) - 1, restore=one) for one in rewrites)
    last = row.before
    for write in merge(row.writes, marks, key=attrgetter("position")):
        last = write.row = write.row if write.table_id else last
        yield write


def _history(
    row: RowVersions, units: Mapping[int, str], selection: WriteSelection, matcher: RowMatcher | None, last_index: int
) -> RowHistory | None:
    """Builds a row's history from its first targeted write, or returns None."""
    # `HistoryBuilder` folds writes as they stream by. If an undo at 30 reverted the write at 10 but not that at 20, it
    # must know so before it folds those two.
    reverts: dict[int, list[Reverted]] = {}
    restored_from: dict[int, int] = {}
    for note in row.notes:
        if isinstance(noted := d.loads(note.row or b""), int):
            restored_from[note.position] = noted
            continue
        is_selective, records = noted
        reverts[note.position] = [Reverted(at, at + more, tuple(path), is_selective) for at, more, *path in records]
    if not (row := from_first_target(row)).writes:
        return None
    builder = HistoryBuilder(row.before, list(chain(*reverts.values())) if reverts else (), selection)
    owners = None if matcher is None else RowOwners(matcher, row, last_index)
    for write in row.writes:
        if owners is not None:
            owners.add_write(write)
        position = write.position
        source_index = restored_from.get(position) if write.restore is None else write.restore.source_index
        if source_index is None or write.is_target:
            builder.add(write.row, position, write.is_target, reverts.get(position, ()), units.get(position, ""))
        else:
            builder.history.replace(write.row, position, write_position(source_index + 1, 0))
    if owners is None:
        return builder.history
    builder.history.ownership = owners.ownership
    is_needed = builder.history.ownership or any(run.unit for run in builder.history.runs)  # to keep its query whole
    return builder.history if is_needed else None


def _sole_runs(part: SoleWrites, done: tuple[int, bytes] | None, matcher: RowMatcher | None) -> Iterator[_EncodedRow]:
    """Encodes the histories of rows with one write, which `_history` would give the form of a `SoleRun`."""
    table_id, encode = part.family, _ENCODER.encode
    if done is not None and table_id < done[0]:
        return
    done_key = done[1] if done is not None and table_id == done[0] else b""
    for write, before in zip(part.writes, part.before, strict=True):
        if write.is_target and before != write.row and write.key > done_key:
            run = SoleRun(write.position, write.position, before, write.row)
            if matcher is None or (ownership := _ownership(matcher, run)) is Ownership.SELECTED:
                yield table_id, write.key, encode(run)
            elif ownership:
                yield table_id, write.key, encode(replace(run.history(), ownership=ownership))


def _ownership(matcher: RowMatcher, run: SoleRun) -> Ownership:
    owners = Owners(matcher)
    owners.add(run.before)
    owners.add(run.after)
    return owners.ownership


def _chunks(rows: Iterable[_EncodedRow]) -> Iterator[RowChunk]:
    """Packs the histories of the affected rows into chunks that the server can process in one step."""
    for table_id, of_table in groupby(rows, itemgetter(0)):
        yield from pack_chunks(table_id, map(itemgetter(1, 2), of_table), CHUNK_BYTES, CHUNK_ROWS, compresses=False)
