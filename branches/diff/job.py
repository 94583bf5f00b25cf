"""The worker job that compares two states of branches."""

import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from heapq import merge
from itertools import count, groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.erased_rows import count_visible
from rewinddb.backup.recovery.reading.history import local_history
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows, ImageRows
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.vaults.format.manifest import LOG_START, BareState, TableImage
from rewinddb.branches.diff.report import DiffBranches, Differences, LogRange, TableChanges
from rewinddb.branches.diff.rows import RowComparer, TableRows
from rewinddb.branches.diff.schema import database_changes, pair_tables, schema_changes
from rewinddb.model.catalog import Table
from rewinddb.model.phased_progress import PhasedProgress
from rewinddb.model.table_definition import pause_effects
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.checkpoint_reader import CheckpointReader

KEYS_PER_REPORT: Final = 1000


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
    scanned: list[tuple[TableChanges, TableRows, TableRows]] = []
    for before, after in pair_tables(old.catalog, new.catalog):
        changes = schema_changes(old.catalog, new.catalog, (before, after), request.shows_values)
        was, now = old.rows_of(before), new.rows_of(after)
        changes.rows_after = now.count
        tables.append(changes)
        if before is None or after is None:
            comparer.compare(changes, was, now, islice(_all_keys(was, now), comparer.samples))
            changes.inserted = now.count
            changes.deleted = 0 if was.table is None else count_visible(was.rows, was.table)
        elif request.writes is None or (before.table_id, before.uuid) != (after.table_id, after.uuid):
            scanned.append((changes, was, now))
        else:
            logged[after.table_id] = changes, was, now
    rows = sum(max(was.count, now.count) for _, was, now in scanned)
    entries = 1 + sum(part.last_index - part.after_index for part in request.writes or ())
    progress, done = PhasedProgress(pipe.step, {"scan": rows, "writes": entries, "rows": 5 * entries}), count()

    def reported(key: bytes) -> bytes:
        if not (number := next(done)) % KEYS_PER_REPORT:
            progress("scan", number, rows)
        return key

    for changes, was, now in scanned:
        comparer.compare(changes, was, now, map(reported, _all_keys(was, now)))
    written = merge(*(_written_keys(part, logged, request.scratch, progress) for part in request.writes or ()))
    for table_id, keys in groupby(written, itemgetter(0)):
        comparer.compare(*logged[table_id], (key for (_, key), _ in groupby(keys)))
    for changes in tables:  # the stored count includes rows that were erased since
        changes.rows_before = changes.rows_after - changes.inserted + changes.deleted
    changed = sorted((table for table in tables if table.has_changes), key=lambda one: one.after or one.before or "")
    return Differences(databases=database_changes(old.catalog, new.catalog), tables=changed)


def _all_keys(was: TableRows, now: TableRows) -> Iterator[bytes]:
    return (key for key, _ in groupby(merge(was.all_keys(), now.all_keys())))


def _written_keys(
    part: LogRange, table_ids: Iterable[int], scratch: Path, progress: Progress
) -> Iterator[tuple[int, bytes]]:
    base = BareState(LOG_START, "", part.after_index, 0, 0)
    span = replace(local_history(part.log).span_of(base), last_index=part.last_index)
    rows = VersionReader(
        span, list(table_ids), part.after_index + 1, keep=lambda row: b"", scratch=scratch, progress=progress
    )
    return ((row.family, row.key) for row in rows)
