"""Rebuilds a storage directory together with its secondary indexes.

Import this only when there are indexes to build, because it loads all ReQL terms.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, TableSubset, rebuild, replay_more_tables
from rewinddb.model.catalog import Table
from rewinddb.reql.compilation.index_functions import index_function


def rebuild_with_indexes(
    source: RestoreSource, folder: Path, progress: Progress, chosen: TableSubset | None = None
) -> RebuildResult:
    """Like `rebuild`, and also builds the indexes of all tables or of the chosen ones."""
    rebuilt = rebuild(source, folder, progress, chosen, index_functions=index_function)
    _build(folder, progress, rebuilt.catalog.tables.values() if chosen is None else chosen.tables)
    return rebuilt


def replay_more_with_indexes(source: RestoreSource, folder: Path, progress: Progress, chosen: TableSubset) -> None:
    """Like `replay_more_tables`, and also builds their indexes."""
    replay_more_tables(source, folder, progress, chosen, index_function)
    _build(folder, progress, chosen.tables)


def _build(folder: Path, progress: Progress, tables: Iterable[Table]) -> None:
    build_indexes(folder, progress, [index for table in tables for index in table.indexes.values()])
