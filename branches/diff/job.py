"""The worker job that compares two states of branches."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Iterator
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path

from rewinddb.backup.recovery.reading.erased_rows import count_visible
from rewinddb.backup.recovery.reading.history import local_history
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows, ImageRows
from rewinddb.backup.recovery.reading.key_sorter import KeySorter
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.branches.diff.report import DiffBranches, Differences, LogRange, TableChanges
from rewinddb.branches.diff.rows import RowComparer, TableRows
from rewinddb.branches.diff.schema import database_changes, pair_tables, schema_changes
from rewinddb.model.catalog import Table
from rewinddb.model.effect import payload_row_changes
from rewinddb.model.table_definition import pause_effects
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.checkpoint_reader import CheckpointReader


class _State:
    """The catalog and rows of a storage directory, which is a checkpoint of `history` if that is given."""

    def __init__(self, folder: Path, history: LocalLogInfo | None = None) -> None:
        self._rows: ImageRows = CheckpointRows(folder)
        if history is not None:
            available = local_history(history)
            [image] = (image for image in available.contents.images if image.image == folder.name)
            self._rows = available.open_rows(image)
        with CheckpointReader(folder) as reader:
            self.catalog, self._counts = reader.catalog, reader.counts
        if history is not None:  # creating the branch paused row expiry, in the entry after this checkpoint
            for effect in pause_effects(self.catalog.tables.values()):
                self.catalog.apply(effect)

    def rows_of(self, table: Table | None) -> TableRows:
        if table is None:
            return TableRows(self._rows, None)
        database, count = self.catalog.databases_by_uuid[table.database], self._counts.get(table.table_id, 0)
        image = TableImage(table.table_id, table.uuid, database.name, table.name, count, 0, "", ())
        return TableRows(self._rows, image)


def diff_branches(request: DiffBranches, pipe: SimplePipe) -> Differences:
    sys.setrecursionlimit(RECURSION_LIMIT)
    old, new = _State(request.old, request.old_history), _State(request.new)
    comparer = RowComparer(request.samples, request.shows_values)
    tables: list[TableChanges] = []
    logged: dict[int, tuple[TableChanges, TableRows, TableRows]] = {}  # tables that differ only by `request.writes`
    for before, after in pair_tables(old.catalog, new.catalog):
        changes = schema_changes(old.catalog, new.catalog, (before, after), request.shows_values)
        was, now = old.rows_of(before), new.rows_of(after)
        changes.rows_after = now.count
        tables.append(changes)
        keys = (key for key, _ in groupby(merge(was.all_keys(), now.all_keys())))
        if before is None or after is None:
            comparer.compare(changes, was, now, islice(keys, comparer.samples))
            changes.inserted = now.count
            changes.deleted = 0 if was.table is None else count_visible(was.rows, was.table)
        elif request.writes is None or (before.table_id, before.uuid) != (after.table_id, after.uuid):
            comparer.compare(changes, was, now, keys)
        else:
            logged[after.table_id] = changes, was, now
    for table_id, rows in groupby(_written_keys(request.writes or (), logged, request.scratch), itemgetter(0)):
        comparer.compare(*logged[table_id], (key for _, key, _ in rows))
    for changes in tables:  # the stored count includes rows that were erased since
        changes.rows_before = changes.rows_after - changes.inserted + changes.deleted
    changed = sorted((table for table in tables if table.has_changes), key=lambda one: one.after or one.before or "")
    return Differences(databases=database_changes(old.catalog, new.catalog), tables=changed)


def _written_keys(
    writes: Iterable[LogRange], table_ids: Collection[int], scratch: Path
) -> Iterator[tuple[int, bytes, object]]:
    """Yields each written key once, sorted by table and key."""
    sorter = KeySorter(scratch)
    for part in writes:
        for _, _, _, payload in local_history(part.log).log.read(part.after_index + 1, part.last_index):
            for table_id, key, _ in payload_row_changes(payload, table_ids):
                sorter.add((table_id, key, 0, None, table_id, False))
    return sorter.rows()
