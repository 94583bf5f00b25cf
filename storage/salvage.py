"""Copies the catalog and the rows out of a damaged storage directory, without indexes and dropped tables."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from rewinddb.model.errors import StorageDamaged
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.checkpoint_reader import CheckpointReader


def incomplete_tables(reader: CheckpointReader) -> set[int]:
    """Returns the IDs of the tables whose rows are unreadable, or do not match their stored count."""
    return {table_id for table_id in reader.catalog.tables if _count(reader, table_id) != reader.count(table_id)}


def _count(reader: CheckpointReader, table_id: int) -> int | None:
    try:
        return sum(len(block.keys) for block in reader.blocks(table_id))
    except StorageDamaged:
        return None


def copy_rows(reader: CheckpointReader, target: Path, without: set[int], on_rows: Callable[[int, int], None]) -> None:
    """Creates the storage directory `target`, in which the tables `without` are empty. Raises RewindError.

    `on_rows` receives the number of copied rows, and their total.
    """
    table_ids, load = sorted(reader.catalog.tables.keys() - without), BulkLoad(target)
    copied, total = 0, sum(map(reader.count, table_ids))
    try:
        for block in (block for table_id in table_ids for block in reader.blocks(table_id)):
            load.add(*block)
            on_rows(copied := copied + len(block.keys), total)
        load.finish(reader.catalog, reader.applied_index)
    except BaseException:
        load.cancel()
        raise
