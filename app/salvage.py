"""Saves the readable tables of damaged rows, for a repair that has neither a sound checkpoint nor a vault.

That loses nothing if the damage lies in an index, or in a dropped table whose rows are not kept.

Invariant: no row is skipped. A table is copied whole, or the log drops it, or the rows are not replaced. A server
that cannot start in order to drop a table gets a separate data directory with the complete ones.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.backup.recovery.restore.rebuild import FULL_SETTINGS, LogReplay, RebuildResult
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt, StorageDamaged
from rewinddb.model.log.effect_types import DropTable
from rewinddb.model.table_definition import paused_notices
from rewinddb.operating_system.publishing import publish_directory
from rewinddb.reql.context.historical_permissions import with_permission_effects
from rewinddb.server.cluster.new_log import copy_effects, create_log
from rewinddb.server.cluster.snapshot_files import installed_snapshot
from rewinddb.server.host.data_directory import RESTORING_SUFFIX, DataDirectory
from rewinddb.server.integrity.check import Check, CheckStorage
from rewinddb.storage.checking import read_replaced_rows, stored_index, table_name
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.salvage import copy_rows, incomplete_tables
from rewinddb.wal.log_state import LogState

REPLACEMENT_DIR: Final = "replacement"

EntriesAfter = Callable[[int], Iterator[LogEntry]]
"""Yields the entries after a log index."""


class UnreadableTables(Corrupt):
    """Names the tables that a repair cannot copy, because some of their rows are unreadable."""

    def __init__(self, catalog: Catalog, table_ids: set[int]) -> None:
        self.table_ids = table_ids
        self.names = ", ".join(sorted(table_name(catalog, catalog.stored_table(one)) for one in table_ids))
        super().__init__(f"Not all rows of {self.names} are readable.")


def salvage(
    damaged: CheckpointReader, entries_after: EntriesAfter, last_index: int, progress: Progress, rows: Path
) -> RebuildResult:
    """Creates the storage directory `rows` from damaged storage and the log.

    Raises RewindError. After UnreadableTables, `rows` is fit only for `create_replacement`.
    """
    incomplete = incomplete_tables(damaged)
    copy_rows(damaged, rows, incomplete, partial(progress, "rows"))
    rebuilt = _replay(rows, entries_after, last_index, progress)
    if lost := incomplete & rebuilt.catalog.stored_tables.keys():  # a kept one would be revived without its rows
        raise UnreadableTables(rebuilt.catalog, lost)
    build_indexes(rows, progress)
    return rebuilt


def create_replacement(
    rows: Path, lost: set[int], entries_after: EntriesAfter, log: LogState, progress: Progress, data_dir: Path
) -> list[str]:
    """Moves salvaged rows into the data directory of a new cluster, whose first entry drops the `lost` tables.

    That cluster has a new log, so `entries_after` must yield all of the old one. Returns notices for the operator.
    """
    catalog = _replay(rows, entries_after, log.last_index, progress).catalog
    build_indexes(rows, progress)
    if damage := Check(CheckStorage(rows=rows, log_index=log.last_index, scratch=rows.parent)).finish().rows:
        raise Corrupt(f"The copy of the complete tables is damaged too ({damage}).", "Check the disk.")
    with (
        publish_directory(data_dir, RESTORING_SUFFIX, last="identity.json") as staging,
        closing(DataDirectory(staging)) as directory,
    ):
        rows.replace(directory.rows)
        drops = with_permission_effects(catalog, [DropTable(one) for one in sorted(lost & catalog.tables.keys())])
        for drop in drops:
            catalog.apply(drop)
        effects = [*drops, *copy_effects(catalog, directory.identity.cluster_id)]
        create_log(directory.log, log.last_index, log.last_term, effects, time.time_ns() // 1_000_000)
    return paused_notices(catalog)


def _replay(rows: Path, entries_after: EntriesAfter, last_index: int, progress: Progress) -> RebuildResult:
    with closing(Machine(RocksEngine(rows, FULL_SETTINGS))) as machine:
        machine.replaced.disable()
        replay = LogReplay(machine, None, last_index, progress)
        replay.apply(entries_after(machine.applied_index))
        machine.flush()
        catalog = machine.catalog
        counts = {table_id: machine.store.count(table_id) for table_id in catalog.tables}
    return RebuildResult(replay.log_index, replay.raft_term, replay.time_ms, replay.entries, catalog, counts)


def can_start(rows: Path, entries_after: EntriesAfter, log: LogState) -> bool:
    """Whether a server can open these rows and replay its log, and so can drop a table."""
    try:
        installed_snapshot(rows)
        if (applied_index := stored_index(rows)) < log.first_index - 1:
            return False
        read_replaced_rows(rows, (entry.payload for entry in entries_after(applied_index)))
    except StorageDamaged:
        return False
    return True
