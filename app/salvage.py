"""The last source of a repair: the damaged rows themselves, if the damage lies in an index or a dropped table.

Invariant: no row is skipped. A table is copied whole, or the log drops it, or nothing is rebuilt.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.backup.recovery.restore.rebuild import FULL_SETTINGS, LogReplay, RebuildResult
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.model.errors import Corrupt, StorageDamaged
from rewinddb.storage.checking import read_replaced_rows, stored_index, table_name
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.salvage import copy_rows, incomplete_tables

EntriesAfter = Callable[[int], Iterator[LogEntry]]
"""Yields the committed entries after a log index."""


class UnreadableTables(Corrupt):
    """Existing tables have lost rows. The hint says how to go on without them."""


def salvage(
    damaged: Path, entries_after: EntriesAfter, last_index: int, progress: Progress, rows: Path
) -> RebuildResult:
    """Creates the storage directory `rows` from the directory `damaged` and the log. Raises RewindError."""
    with CheckpointReader(damaged) as reader:
        incomplete = incomplete_tables(reader)
        copy_rows(reader, rows, incomplete, partial(progress, "rows"))
    with closing(Machine(RocksEngine(rows, FULL_SETTINGS))) as machine:
        machine.replaced.disable()
        replay = LogReplay(machine, None, last_index, progress)
        replay.apply(entries_after(machine.applied_index))
        machine.flush()
        catalog = machine.catalog
        counts = {table_id: machine.store.count(table_id) for table_id in catalog.tables}
    if lost := sorted(table_name(catalog, catalog.tables[table_id]) for table_id in incomplete & catalog.tables.keys()):
        names = ", ".join(lost)
        hint = f"Dropping {names} permits the repair: start the server, save what is readable, drop, and repair again."
        raise UnreadableTables(
            f"Not all rows of {names} are readable.", hint if _can_start(damaged, entries_after) else ""
        )
    build_indexes(rows, progress)
    return RebuildResult(replay.log_index, replay.raft_term, replay.time_ms, replay.entries, catalog, counts)


def _can_start(rows: Path, entries_after: EntriesAfter) -> bool:
    try:
        read_replaced_rows(rows, (entry.payload for entry in entries_after(stored_index(rows))))
    except StorageDamaged:
        return False
    return True
