"""Reads from the log the history of each row that an undo targets.

    undo_targets         which writes are targeted, and which rows they touch
    table_replacements   which tables replaced theirs in restores
    key_sorter           all writes to these rows, by key
    here                 the rows before these writes, and the histories, in key order

Memory is bounded whatever the queries wrote: only the current batch of rows is not on disk.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.queries.sole_writes import find_sole_writes
from rewinddb.backup.recovery.queries.table_replacements import TableFamily
from rewinddb.backup.recovery.queries.undo_targets import (
    NotInLog,
    TargetsFound,
    UndoFilter,
    UndoTargets,
    write_position,
)
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.history_source import HistoryRequest
from rewinddb.backup.recovery.reading.key_sorter import ITEM_BYTES, KeySorter, RowWrite
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import PROGRESS_EVERY
from rewinddb.backup.recovery.reading.restore_plan import reporting_damaged_images
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, send_chunks
from rewinddb.backup.recovery.restore.row_chunks import RowChunk, pack_chunks
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.row_filter import payload_test, rows_of
from rewinddb.model import datum as d
from rewinddb.model.effect import Effect, decode_for_tables, is_packed, row_changes
from rewinddb.model.effect_types import PutSystem, SingleRowEffect
from rewinddb.model.formatting import format_time
from rewinddb.model.undo_rules import ALL_WRITES, HistoryBuilder, Reverted, RowHistory, WriteSelection
from rewinddb.server.jobs.pipe import WorkerPipe

CHUNK_ROWS: Final = 500
CHUNK_BYTES: Final = 1 << 20
BATCH_ROWS: Final = 20_000  # rows whose earlier versions are looked up in one batch
FIRST_BATCH_ROWS: Final = 1000  # while the size of these versions is unknown
BATCH_BYTES: Final = 16 << 20  # of the writes, and about as much again of the earlier versions
LARGE_ENTRY_BYTES: Final = 16 << 10
UNDOS: Final = "undos"
REVERTED: Final = "reverted"


class _RowWrites(NamedTuple):
    """The writes to a row: `head` holds the first ones, and `rest` streams any others."""

    key: bytes
    head: list[RowWrite]
    rest: Iterable[RowWrite]


class ReadRowHistories(
    HistoryRequest[None, TargetsFound | ChunkReady, ChunksTaken], tag="read_row_histories", frozen=True, kw_only=True
):
    """Sends `TargetsFound`, then the histories of the targeted rows as chunks, by table and key.

    Tables that replaced each other are sent as one, under the lowest ID that the queries wrote to.

    Attributes:
        scratch: the directory for chunks and sorted runs.
        successors: UUID of a current or replaced table -> ID of the current one.
        done: (table, key) of the last row that was already processed.
        archived_index: the first entry that any vault may have.
    """

    filter: UndoFilter
    scratch: Path
    successors: dict[str, int] = {}
    done: tuple[int, bytes] | None = None
    selection: WriteSelection = ALL_WRITES
    archived_index: int = sys.maxsize


def read_row_histories(request: ReadRowHistories, pipe: WorkerPipe[TargetsFound | ChunkReady, ChunksTaken]) -> None:
    history = request.source.open()
    spans = _spans_for_filter(history, request.filter)
    last_index = spans[-1].last_index
    request.scratch.mkdir(parents=True, exist_ok=True)
    targets = UndoTargets(request.filter, history.corrections, request.scratch)
    targets.read(spans, last_index, pipe.step)
    is_whole = bool(history.vaults) or (history.log.ranges.after(0) or 0) <= request.archived_index
    targets.read_surroundings(history.log, last_index, pipe.step, is_whole=is_whole)
    found = targets.summary(last_index)
    if not targets.positions:
        pipe.send(found)
        return
    spans = _spans_from_first_target(spans, targets)
    with rejecting_malformed_effects():
        sole = find_sole_writes(history.log, targets, last_index, partial(pipe.step, "others"))
    pipe.send(replace(found, sole=sole or msgspec.UNSET))
    families = targets.replacements.families(targets.tables, request.successors)
    sorter = KeySorter(request.scratch)
    _sort_writes(spans, targets, families, sorter, pipe.step)
    rows = (row for row in sorter.rows() if request.done is None or row[:2] > request.done)
    with rejecting_malformed_effects(), reporting_damaged_images():
        histories = _histories(rows, families, spans[0], targets.units, request.selection, request.scratch)
        send_chunks(pipe, request.scratch, _chunks(histories))


def decode_history(row: bytes) -> RowHistory:
    """Decodes a row that `read_row_histories` sent."""
    return _DECODER.decode(row)


def encode_reverted(by_row: Iterable[Iterable[Reverted]]) -> str:
    """Encodes the field REVERTED of an undo's document: what each row effect of the same entry reverted."""
    return d.dumps([[[first, last - first, *path] for first, last, path, _ in row] for row in by_row]).decode()


def _decode_reverted(effects: Sequence[Effect]) -> list[tuple[bool, list[list[Any]]]]:
    """Returns `Reverted.is_selective` and what `encode_reverted` stored, by row; [] unless an undo wrote the entry."""
    last = PutSystem.of(effects[-1])
    if not last or last.collection != UNDOS:
        return []
    is_selective = bool(last.document.get("only_fields") or last.document.get("ignore_fields"))
    return [(is_selective, records) for records in d.loads(last.document.get(REVERTED, b"[]"))]


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(RowHistory)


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


def _spans_from_first_target(spans: list[HistorySpan], targets: UndoTargets) -> list[HistorySpan]:
    """Returns the spans from the last one that starts before the first target. Raises NotInLog if there is a gap."""
    first = next(iter(targets.positions))
    begin = max(
        (at for at, span in enumerate(spans) if write_position(span.base.log_index + 1, 0) <= first), default=None
    )
    if begin is None:
        raise NotInLog("The rows before the query are not in the available history.")
    needed = spans[begin:]
    if not all(span.is_contiguous for span in needed[1:]):
        raise NotInLog("The log after the query has a gap, so later changes to its rows are unknown.")
    return needed


def _sort_writes(
    spans: Sequence[HistorySpan],
    targets: UndoTargets,
    families: Mapping[int, TableFamily],
    sorter: KeySorter,
    progress: Progress,
) -> None:
    """Sorts all writes to the touched rows. An undo's revert records sort first, under the negated position."""
    first, last = spans[0].base.log_index, spans[-1].last_index
    family_of = {table_id: number for number, family in families.items() for table_id in family.table_ids}
    places = iter(targets.positions)
    following = next(places)
    only, has_key = rows_of(family_of, targets.touched.exact), payload_test(targets.touched.exact)
    for span in spans:
        with rejecting_malformed_effects():
            for log_index, _, _, payload in span.entries(only):
                is_ordinary = 0 < len(payload) < LARGE_ENTRY_BYTES  # a skipped part ends with an empty entry
                if log_index % PROGRESS_EVERY == 0 or not is_ordinary:
                    progress("rows", log_index - first, last - first)
                if not has_key(payload) and not is_packed(payload):
                    continue
                effects = decode_for_tables(payload, family_of).effects
                reverted = _decode_reverted(effects) if effects else ()
                rows = row_changes(filter(SingleRowEffect.includes, effects))
                begin = write_position(log_index, 0)
                for position, (table_id, key, row) in enumerate(rows, begin):
                    is_target = position == following
                    if is_target:
                        following = next(places, 0)
                    if table_id in family_of and targets.touched.may_contain(key):
                        sorter.add((family_of[table_id], key, position, row, table_id, is_target))
                        if reverted:
                            # `HistoryBuilder` folds writes as they stream by. If an undo at 30 reverted the write at 10
                            # but not that at 20, it must know so before it folds those two.
                            record = d.dumps(reverted[position - begin])
                            sorter.add((family_of[table_id], key, -position, record, table_id, False))


def _histories(
    rows: Iterator[tuple[int, bytes, Iterator[RowWrite]]],
    families: Mapping[int, TableFamily],
    span: HistorySpan,
    units: Mapping[int, str],
    selection: WriteSelection,
    scratch: Path,
) -> Iterator[tuple[int, bytes, RowHistory]]:
    """Yields the history of each row that the targeted writes changed."""
    tables = {image.table_id: image for image in span.base.tables}
    for number, of_family in groupby(rows, itemgetter(0)):
        family = families[number]
        images = [tables[table_id] for table_id in sorted(family.table_ids) if table_id in tables]
        max_rows = min(FIRST_BATCH_ROWS, BATCH_ROWS)
        while batch := _next_batch(of_family, max_rows):
            keys = {row.key for row in batch if len(family.table_ids) > 1 or _needs_image(row)}
            spilled = SpilledBytes(scratch, 2 * BATCH_BYTES)
            existing = {image.table_id: span.rows.find(image, keys, spilled.put) for image in images if keys}
            # The earlier versions may be far larger than the writes: 20,000 deletions fit in a batch, but their rows of
            # 20 KB would take 400 MB of scratch space. By then the undo's own writes may have used that space, and it
            # would stop halfway. So the next batch gets only as many rows as should fit in memory.
            max_rows = min(BATCH_ROWS, 1 + len(batch) * BATCH_BYTES // max(spilled.size, 1))
            for key, head, rest in batch:
                base = {table: spilled.get(found[key]) if key in found else None for table, found in existing.items()}
                history = _history(chain(head, rest), base, family, units, selection)
                if history is not None and history.is_affected:
                    yield number, key, history


def _next_batch(rows: Iterator[tuple[int, bytes, Iterator[RowWrite]]], max_rows: int) -> list[_RowWrites]:
    """Takes the next touched rows. A row with more writes than fit ends its batch, and the rest is streamed."""
    batch: list[_RowWrites] = []
    size = 0
    for _, key, items in rows:
        head: list[RowWrite] = []
        for item in items:
            head.append(item)
            size += ITEM_BYTES + len(item[3] or b"")
            if size >= BATCH_BYTES:
                break
        # `touched` may report keys that no targeted write has. Such a row is dropped here, unless some of its writes
        # are still unread.
        if size >= BATCH_BYTES or any(is_target for _, _, _, _, _, is_target in head):
            batch.append(_RowWrites(key, head, items if size >= BATCH_BYTES else ()))
        if len(batch) >= max_rows or size >= BATCH_BYTES:
            break
    return batch


def _needs_image(row: _RowWrites) -> bool:
    """Whether the log may lack the version before the first targeted write."""
    return next((is_target for _, _, position, _, _, is_target in row.head if position > 0), True)


def _history(
    items: Iterable[RowWrite],
    rows: dict[int, bytes | None],
    family: TableFamily,
    units: Mapping[int, str],
    selection: WriteSelection,
) -> RowHistory | None:
    """Builds a row's history from its first targeted write, or returns None. `rows` is its base version by table."""
    reverts: dict[int, list[Reverted]] = {}
    builder, current = None, 0
    restores = [
        (write_position(one.log_index, 0), one.table_id, write_position(one.source_index + 1, 0))
        for one in reversed(family.restores)
    ]
    for _, _, position, row, table_id, is_target in items:
        if position < 0:
            is_selective, records = d.loads(row or b"")
            reverts[-position] = [
                Reverted(first, first + more, tuple(path), is_selective) for first, more, *path in records
            ]
            continue
        # A restore fills a hidden table, and then puts it in place of the old one:
        #
        #     table 4    bad write ── other writes ──┤ replaced
        #     table 9          rows are loaded ──────┼── later writes
        #                                         restore
        #
        # Nobody saw the rows while they were loaded, so those writes only update `rows`. The restore itself counts as
        # one later write, from the last version in table 4 to the version in table 9.
        while restores and restores[-1][0] < position:
            restored_at, current, discarded_from = restores.pop()
            if builder is not None:
                builder.history.replace(rows.get(current), restored_at, discarded_from)
        if is_target:
            if builder is None:
                builder = HistoryBuilder(
                    rows.get(table_id), list(chain(*reverts.values())) if reverts else (), selection
                )
            builder.history.replace(rows.get(table_id), position - 1)
            current = table_id
        if builder is not None and table_id == current:
            builder.add(row, position, is_target, reverts.get(position, ()), units.get(position, ""))
        rows[table_id] = row
    if builder is None:
        return None
    for restored_at, table_id, discarded_from in reversed(restores):
        builder.history.replace(rows.get(table_id), restored_at, discarded_from)
    return builder.history


def _chunks(changed: Iterator[tuple[int, bytes, RowHistory]]) -> Iterator[RowChunk]:
    """Packs the histories into chunks that the server can process in one step."""
    for table_id, of_table in groupby(changed, itemgetter(0)):
        rows = ((key, _ENCODER.encode(history)) for _, key, history in of_table)
        yield from pack_chunks(table_id, rows, CHUNK_BYTES, CHUNK_ROWS, compresses=False)
