"""Hides erased rows in the two inputs of all recovery: log entries, and the rows of a base state.

A hidden write stays in its entry as a delete of `HIDDEN_KEY`, because query IDs and undo records count effects. The
tags of a query are hidden once all of its writes in the entry are. Receipts lose the results that may show such rows.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import islice, takewhile
from pathlib import Path
from typing import Final

from rewinddb.backup.images.blocks import BlockContent
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import SCRATCH_SETTINGS, CheckpointRows, ImageRows, RowReducer
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Log, TransformedLog
from rewinddb.backup.vaults.format.manifest import BaseState, TableImage
from rewinddb.backup.vaults.format.row_filter import hashed_rows_of
from rewinddb.model.catalog import Table
from rewinddb.model.erasure import ERASURE_LIST, HIDDEN_KEY, ErasureList
from rewinddb.model.errors import Corrupt, RewindError, UnfitArchive
from rewinddb.model.kept_tables import reaching_kept_tables
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.effect import (
    decode_stored,
    encode,
    is_packed,
    packed_contents,
    payload_row_changes,
    receipts_in,
)
from rewinddb.model.log.effect_types import DeleteRow, PutRows, PutSystem, RawEffect, SingleRowEffect, named
from rewinddb.model.log.origin import without_tags
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.log.receipts import ReceiptChange, decode_receipt, encode_receipt
from rewinddb.server.data.disk_space import spare_bytes
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.receipts import RECEIPT_RANGE, stored_receipts, write_sets
from rewinddb.storage.rocks import RocksEngine, outlasting_stalls
from rewinddb.storage.wiping import wipe_deleted

PROGRESS_ROWS: Final = 100_000
SCANNED_ROWS: Final = 32  # which are in memory together
MAX_HASHED_ROWS: Final = 10_000  # a table with more has its erased rows looked up in the log, if possible


def hide_in_log(erased: ErasureList, log: Log) -> Log:
    """Returns a log without the erased rows. It raises UnfitArchive for an entry that cannot be decoded."""
    return _ErasedLog(log, erased) if erased.last_index else log


class _ErasedLog(TransformedLog):
    def __init__(self, log: Log, erased: ErasureList) -> None:
        super().__init__(log, partial(hide_in_entries, erased))
        self._erased = erased

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        return self._log.summaries(first, last)

    def erased_hashes(self, table_id: int, log_index: int) -> Collection[int] | None:
        hashes: set[int] = set()
        for erasure in self._erased.after(table_id, log_index):
            if erasure.hides_all_of(table_id) or (hashed := erasure.hashed_in(table_id)) is None:
                return None
            hashes.update(hashed.key_hashes)
        return hashes


def hide_in_entries(erased: ErasureList, entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
    for entry in entries:
        log_index, _, _, payload = entry
        if not payload or log_index >= erased.last_index:
            yield entry
            continue
        try:
            batch = decode_stored(payload)
            hide = _hide_packed_rows if is_packed(payload) else _hide_single_rows
            receipts = receipts_in(payload)
            hidden = dict(_without_results(erased, log_index, receipts))
            if hide(erased, log_index, batch.effects) or hidden:
                receipts = [(slot, record and hidden.get(slot, record)) for slot, record in receipts]
                entry = entry._replace(payload=encode(batch.effects, batch.time_ms, receipts))
        except Corrupt as error:
            raise UnfitArchive(f"Log entry {log_index} holds an invalid effect: {error!r}.") from error
        yield entry


def _without_results(
    erased: ErasureList, log_index: int, receipts: Iterable[ReceiptChange]
) -> Iterator[tuple[bytes, bytes]]:
    """Yields replacements for the receipts, as of a log index, whose results may show rows that were erased later."""
    for slot, record in receipts:
        if record is not None:
            receipt = decode_receipt(record)
            if receipt.table_ids is None or any(erased.affects(one, log_index) for one in receipt.table_ids):
                yield slot, encode_receipt(receipt.without_result())


def _hide_single_rows(erased: ErasureList, log_index: int, effects: list[RawEffect]) -> bool:
    """Changes the effects in place, and returns whether it did."""
    kinds, hidden = SingleRowEffect.kinds, []
    for table_id in {effect[1] for effect in effects if effect[0] in kinds}:
        own = [at for at, effect in enumerate(effects) if effect[0] in kinds and effect[1] == table_id]
        hidden += [own[at] for at in erased.hidden_among(table_id, [effects[at][2] for at in own], log_index)]
    for at in hidden:
        write = SingleRowEffect.of(effects[at])
        assert write is not None
        effects[at] = (*DeleteRow(write.table_id, HIDDEN_KEY), *write.extra_items)
    for at in hidden:
        if (marks := named(effects[at]).extra_items) and _is_query_hidden(effects, at):
            effects[at] = (*effects[at][:-1], without_tags(marks[0]))
    return bool(hidden)


def _is_query_hidden(effects: list[RawEffect], first: int) -> bool:
    """Whether all writes from the one at `first`, which has a query's origin mark, to the next mark are hidden."""
    writes = filter(None, map(SingleRowEffect.of, islice(effects, first + 1, None)))
    return all(write.key == HIDDEN_KEY for write in takewhile(lambda write: not write.extra_items, writes))


def _hide_packed_rows(erased: ErasureList, log_index: int, effects: list[RawEffect]) -> bool:
    """Likewise."""
    table_id = effects[0][1]
    if not erased.affects(table_id, log_index):
        return False
    keys, rows = packed_contents(effects[0])
    if hidden := set(erased.hidden_among(table_id, keys, log_index)):
        kept = [at for at in range(len(keys)) if at not in hidden]
        effects[0] = PutRows(table_id, pack_rows([keys[at] for at in kept], [rows[at] for at in kept]))
    return bool(hidden)


def logged_documents(payload: bytes, collection: str) -> list[PutSystem]:
    """Returns an entry's writes to a system collection. Decodes only an entry that names it. Raises Corrupt."""
    effects = decode_stored(payload).effects if collection.encode() in payload else ()
    return [put for put in PutSystem.among(effects) if put.collection == collection]


def hide_in_rows(erased: ErasureList, image: BaseState, rows: ImageRows, log: Log | None = None) -> ImageRows:
    """Returns the rows of a base state without the erased ones. For `log`, see `remove_erased`."""
    return ErasedRows(rows, erased, image.log_index, log) if image.log_index < erased.last_index else rows


def count_visible(rows: ImageRows, table: TableImage) -> int:
    """Returns the number of a table's rows in a base state. Its manifest counts the erased ones too."""
    is_affected = isinstance(rows, ErasedRows) and rows.is_affected(table.table_id)
    return sum(1 for _ in rows.keys(table)) if is_affected else table.rows


class ErasedRows(ImageRows):
    """The rows of a base state at `log_index`, without those that were erased later."""

    def __init__(self, rows: ImageRows, erased: ErasureList, log_index: int, log: Log | None) -> None:
        self._rows = rows
        self._log = log
        self._erased = erased
        self._log_index = log_index
        self._removed: list[tuple[int, bytes]] | None = None

    def load_into(self, folder: Path, tables: Sequence[Table] | None, workers: int, progress: Progress) -> None:
        self._rows.load_into(folder, tables, workers, progress)
        is_new_directory = tables is None and not isinstance(self._rows, CheckpointRows)
        self._removed = remove_erased(folder, self._erased, progress, wipes=is_new_directory, log=self._log)

    def entries(self, table: TableImage, index_id: int) -> Iterator[bytes] | None:
        return self._rows.entries(table, index_id)

    def changed_keys(self, table: TableImage) -> Iterable[Collection[bytes]]:
        yield from self._rows.changed_keys(table)
        if self.is_affected(table.table_id):
            assert self._removed is not None, "only loading a table finds its erased rows"
            yield [key for table_id, key in self._removed if table_id == table.table_id]

    @contextmanager
    def prefetching(self, tables: Iterable[TableImage]) -> Iterator[ImageRows]:
        with self._rows.prefetching(tables) as rows:
            yield ErasedRows(rows, self._erased, self._log_index, self._log)

    def blocks(self, table: TableImage) -> Iterator[BlockContent] | None:
        return None if self.is_affected(table.table_id) else self._rows.blocks(table)

    def find(self, table: TableImage, keys: Collection[bytes], keep: RowReducer = bytes) -> dict[bytes, bytes]:
        found = self._rows.find(table, keys, keep)
        return {key: row for key, row in found.items() if not self._is_hidden(table.table_id, key)}

    def scan(self, table: TableImage) -> Iterator[tuple[bytes, bytes]]:
        rows = self._rows.scan(table)
        while some := list(islice(rows, SCANNED_ROWS)):
            for at in reversed(self._erased.hidden_among(table.table_id, [key for key, _ in some], self._log_index)):
                del some[at]
            yield from some

    def is_affected(self, table_id: int) -> bool:
        return self._erased.affects(table_id, self._log_index)

    def _is_hidden(self, table_id: int, key: bytes) -> bool:
        return self._erased.hides(table_id, key, self._log_index)


def remove_erased(
    folder: Path, erased: ErasureList, progress: Progress, wipes: bool, log: Log | None = None
) -> list[tuple[int, bytes]]:
    """Deletes the rows of a storage directory that later entries erase, and returns their (table ID, key).

    The list has no keys to look up, so every key of an affected table is hashed, unless `log`, which must still have
    the erased rows, supplies them. With `wipes`, the files that hold the rows and their index entries are rewritten.
    """
    with closing(RocksEngine(folder, replace(SCRATCH_SETTINGS, compacts=False))) as engine:
        _remove_results(engine, erased, wipes=wipes)
        machine = Machine(engine)
        if found := list(_erased_keys(machine, erased, progress, log)):
            tables = [machine.catalog.stored_table(table_id) for table_id in dict(found)]
            index_ids = {index.index_id for table in tables for index in table.indexes.values()}
            _delete_rows(engine, found, bool(index_ids))
            if wipes:
                keys = [table_prefix(table_id) + key for table_id, key in found]
                built = map(sindex_prefix, index_ids.difference(machine.builds.waiting))
                ranges = [(key, key + b"\0") for key in keys] + [(prefix, prefix_end(prefix)) for prefix in built]
                wipe_deleted(engine, sorted(ranges), spare_bytes)
    return found


def _remove_results(engine: RocksEngine, erased: ErasureList, *, wipes: bool) -> None:
    log_index, has_changed = engine.applied_index, False
    for part in write_sets(_without_results(erased, log_index, stored_receipts(engine))):
        outlasting_stalls(partial(engine.write, part, log_index))
        has_changed = True
    if has_changed:
        engine.flush()
        if wipes:
            wipe_deleted(engine, [RECEIPT_RANGE], spare_bytes)


def _erased_keys(
    machine: Machine, erased: ErasureList, progress: Progress, log: Log | None
) -> Iterator[tuple[int, bytes]]:
    log_index = machine.applied_index
    for table_id in (one for one in machine.catalog.stored_tables if erased.affects(one, log_index)):
        is_large = machine.store.stored_count(table_id) > MAX_HASHED_ROWS
        if is_large and log is not None and (keys := _logged_keys(log, erased, table_id, log_index)) is not None:
            stored = (key for key in sorted(keys) if machine.engine.get(table_prefix(table_id) + key) is not None)
            yield from ((table_id, key) for key in stored)
            continue
        prefix = table_prefix(table_id)
        for done, (key, _) in enumerate(scan(machine.engine, prefix, prefix_end(prefix)), 1):
            if erased.hides(table_id, key[PREFIX_BYTES:], log_index):
                yield table_id, key[PREFIX_BYTES:]
            if not done % PROGRESS_ROWS:
                progress("checked", done, machine.store.stored_count(table_id))


def _logged_keys(log: Log, erased: ErasureList, table_id: int, log_index: int) -> set[bytes] | None:
    """Returns a set that has the key of every row which a table had at `log_index` and which is erased, or None.

    An erasure leaves none of its rows in a table that exists. So each was deleted by the erasure's entry or an earlier
    one, which the key filters find. That holds only if the erasure is in this log, and not in that of a relative.
    """
    erasures = erased.after(table_id, log_index)
    tables = [hashed for one in erasures if (hashed := one.hashed_in(table_id)) is not None and hashed.is_cleared]
    last_index = erasures[-1].log_index
    if len(tables) < len(erasures):
        return None
    hashes = {hashed for table in tables for hashed in table.key_hashes}
    keys, unseen = set[bytes](), {(one.log_index, one.id) for one in erasures}
    with suppress(RewindError):  # the target does not need this part of the log, and the last erasure stays unseen
        for entry in log.read(log_index + 1, last_index, only=hashed_rows_of([table_id], hashes)):
            deleted = (key for _, key, row in payload_row_changes(entry.payload, (table_id,)) if row is None)
            keys.update(
                key for key in deleted if key_hash(table_id, key) in hashes and erased.hides(table_id, key, log_index)
            )
            unseen -= {(entry.log_index, put.key) for put in logged_documents(entry.payload, ERASURE_LIST.name)}
    return None if unseen else keys


def _delete_rows(engine: RocksEngine, rows: Iterable[tuple[int, bytes]], has_indexes: bool) -> None:
    """Deletes (table ID, key) rows with their index entries, as if the last applied entry had done so."""
    log_index = engine.applied_index
    engine.write(WriteSet(), log_index - 1)
    machine = Machine(engine)
    if has_indexes:  # the import takes 0.3 s
        from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
        from rewinddb.reql.compilation.index_functions import index_function

        machine.index_function = index_function
    effects = reaching_kept_tables(machine.catalog, [DeleteRow(*row) for row in rows])
    machine.apply([(log_index, encode(effects, 0))])
    machine.flush()
