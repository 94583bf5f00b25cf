"""Builds the missing secondary indexes of a storage directory that is not being served yet."""

import sys
import time
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress, max_worker_count
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.definitions import check_definitions
from rewinddb.backup.recovery.restore.entry_staging import EntryStaging
from rewinddb.backup.recovery.restore.index_files import write_index_files
from rewinddb.backup.recovery.restore.index_reuse import staged_ids, write_reused_files
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, rebuild, scratch_directory
from rewinddb.model.catalog import Catalog, Index
from rewinddb.model.errors import RewindError
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine, outlasting_stalls
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.sindex_bulk import BulkIndexBuild, IndexFiles

SETTINGS: Final = RocksSettings(cache_bytes=64 << 20)
SCRATCH_SUFFIX: Final = ".indexing"


@dataclass(frozen=True, slots=True)
class BuiltIndexes:
    """`reused` of the `count` indexes came from stored entries. `warnings` name those whose entries were unusable."""

    count: int
    seconds: float
    reused: int = 0
    warnings: tuple[str, ...] = ()


def rebuild_with_indexes(source: RestoreSource, rows: Path, progress: Progress) -> tuple[RebuildResult, BuiltIndexes]:
    """Restores everything in a vault into the storage directory `rows`, on all cores. The caller cleans up."""
    staging = EntryStaging(source)
    rebuilt = rebuild(source, rows, progress, workers=max_worker_count(), changed=staging.changed)
    return rebuilt, check_and_build_indexes(rows, rebuilt.catalog, progress, staging)


def check_and_build_indexes(
    rows: Path, catalog: Catalog, progress: Progress, staging: EntryStaging | None = None
) -> BuiltIndexes:
    """Completes a directory that was restored from a vault. Raises UnfitArchive, or as `build_indexes`."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    check_definitions(PastTable.of(catalog, table) for table in catalog.tables.values())
    began_s = time.monotonic()
    reused = 0 if staging is None else _reuse_entries(rows, catalog, staging, progress)
    count = reused + build_indexes(rows, progress)
    return BuiltIndexes(count, time.monotonic() - began_s, reused, tuple(staging.warnings if staging else ()))


def _reuse_entries(rows: Path, catalog: Catalog, staging: EntryStaging, progress: Progress) -> int:
    """Returns the number of indexes that it has completed."""
    with scratch_directory(rows.with_name(rows.name + SCRATCH_SUFFIX)) as scratch:
        if not (staged := staging.stage(catalog.tables.values(), scratch, progress)):
            return 0
        try:
            with CheckpointReader(rows) as reader:
                files = write_reused_files(reader, staged, scratch / "files", progress, max_worker_count())
        except RewindError as error:
            staging.warnings.append(f"The indexes are rebuilt from their rows, after this error: {error.message}")
            return 0
        _ingest(rows, index_ids := staged_ids(catalog, staged), files)
    return len(index_ids)


def build_indexes(rows: Path, progress: Progress, requested: Iterable[Index] | None = None) -> int:
    """Builds the missing indexes among `requested` (None for all) and returns their number.

    Raises Corrupt, DiskFull or RewindError.
    """
    with CheckpointReader(rows) as reader:
        if requested is None:
            requested = (index for table in reader.catalog.tables.values() for index in table.indexes.values())
        missing = [index.index_id for index in requested if not reader.index_ready(index.index_id)]
    if not missing:
        return 0
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    with scratch_directory(rows.with_name(rows.name + SCRATCH_SUFFIX)) as scratch:
        _ingest(rows, missing, write_index_files(rows, missing, scratch, progress, max_worker_count()))
    return len(missing)


def _ingest(rows: Path, index_ids: list[int], files: IndexFiles) -> None:
    with closing(RocksEngine(rows, SETTINGS)) as engine:
        machine = Machine(engine)
        build = BulkIndexBuild(machine, index_ids)
        build.supply(files)
        while outlasting_stalls(build.step):
            pass
        machine.flush()
