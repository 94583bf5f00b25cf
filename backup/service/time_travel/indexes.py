"""Builds the secondary indexes of a rebuilt storage directory that is not being served yet.

Import this only when there are indexes to build, because it loads all ReQL terms.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.rebuild import RebuildResult, TableSubset, rebuild
from rewinddb.backup.recovery.sources import RestoreSource
from rewinddb.model.catalog import Index
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.index_functions import index_function
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

BUILD_S: Final = 0.25  # time between progress reports


def rebuild_with_indexes(
    source: RestoreSource, folder: Path, progress: Progress, chosen: TableSubset | None = None
) -> RebuildResult:
    """Like `rebuild`, and also builds the indexes of all tables or of the chosen ones."""
    rebuilt = rebuild(source, folder, progress, chosen, index_functions=index_function)
    tables = rebuilt.catalog.tables.values() if chosen is None else chosen.tables
    build_indexes(folder, progress, [index for table in tables for index in table.indexes.values()])
    return rebuilt


def build_indexes(rows: Path, progress: Progress, requested: Iterable[Index] | None = None) -> int:
    """Builds the missing indexes among `requested` (None for all) and returns their number."""
    engine = RocksEngine(rows, RocksSettings(cache_bytes=64 << 20))
    try:
        machine = Machine(engine, index_function)
        ids = None if requested is None else {index.index_id for index in requested}

        def waiting() -> int:
            return sum(ids is None or index_id in ids for index_id in machine.indexes_waiting)

        total = waiting()
        while (left := waiting()) and machine.build_step(BUILD_S):
            progress("indexes", total - left, total)
        machine.flush()
        return total
    finally:
        engine.close()
