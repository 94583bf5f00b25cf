"""Creates the data directory of a new cluster by point-in-time recovery.

    <directory>.restoring/    locked; identity.json with fresh ids, rows/, log/   ──renamed──►   <directory>/

Invariant: a restored server can never join its old cluster. The cluster, server and log get new IDs, and the log starts
as described in `new_log`. Schedules are disabled unless the new cluster replaces its predecessor. All secondary indexes
are built before the rename, so no server can become ready without them.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress, max_worker_count
from rewinddb.backup.recovery.index_build import BuiltIndexes, check_and_build_indexes
from rewinddb.backup.recovery.partial_restore import MissingData, PartialRestorePlan, rebuild_from_partial_backups
from rewinddb.backup.recovery.rebuild import RebuildResult, rebuild
from rewinddb.backup.recovery.restore_plan import RestorePlan, suggesting_workarounds
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import BadSetting, DiskFull
from rewinddb.model.formatting import format_size
from rewinddb.os_calls import sync_path
from rewinddb.server.cluster.new_log import copy_effects, create_log
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

MIN_FREE_BYTES: Final = 256 << 20

FirstEffects = Callable[[Catalog, str, int], list[Effect]]
"""Returns the effects of a new cluster's first entry, given the restored catalog, its ID and the restored log index."""


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The result of a restore into a directory.

    Attributes:
        seconds: duration of the whole restore, including the indexes.
        missing_data: what could not be restored, if the vault has no backup of the whole server.
    """

    data_dir: Path
    cluster_id: str
    server_id: str
    rebuilt: RebuildResult
    tables: int
    indexes: BuiltIndexes
    seconds: float
    missing_data: MissingData | None = None


def check_empty(data_dir: Path) -> None:
    """Raises BadSetting unless `data_dir` is absent or an empty directory."""
    if data_dir.exists() and (not data_dir.is_dir() or any(data_dir.iterdir())):
        raise BadSetting(
            f"{data_dir} already exists and is not an empty directory.", "Use a --data-dir that does not exist."
        )


def restore_to_directory(
    planned: RestorePlan | PartialRestorePlan,
    data_dir: Path,
    progress: Progress,
    now_ms: Callable[[], int],
    first_effects: FirstEffects = lambda catalog, cluster_id, log_index: copy_effects(catalog, cluster_id),
) -> NewCluster:
    """Atomically creates `data_dir` for a new cluster with the data at the planned recovery target.

    Raises BadSetting, FolderInUse (a concurrent restore), UnfitArchive, VaultUnavailable or DiskFull.
    """
    began_s = time.monotonic()
    data_dir = data_dir.absolute()
    check_empty(data_dir)
    directory = _lock_staging(data_dir)
    try:
        check_space(data_dir, planned.stored_bytes)
        missing_data = None
        if isinstance(planned, PartialRestorePlan):
            rebuilt, missing_data = rebuild_from_partial_backups(planned, directory.rows, progress)
        else:
            with suggesting_workarounds(planned):
                rebuilt = rebuild(planned.source, directory.rows, progress, workers=max_worker_count())
        catalog = _read_catalog(directory.rows)
        indexes = check_and_build_indexes(directory.rows, catalog, progress)
        effects = first_effects(catalog, directory.identity.cluster_id, rebuilt.log_index)
        create_log(directory.log, rebuilt.log_index, rebuilt.raft_term, effects, now_ms())
        sync_path(directory.path)
        check_empty(data_dir)
        directory.path.rename(data_dir)
        sync_path(data_dir.parent)
    except BaseException:
        shutil.rmtree(directory.path, ignore_errors=True)
        raise
    finally:
        directory.close()
    identity = directory.identity
    seconds = time.monotonic() - began_s
    return NewCluster(
        data_dir, identity.cluster_id, identity.server_id, rebuilt, len(catalog.tables), indexes, seconds, missing_data
    )


def _lock_staging(data_dir: Path) -> DataDirectory:
    """Locks the staging directory next to `data_dir` and removes the leftovers of an interrupted restore."""
    directory = DataDirectory(data_dir.with_name(data_dir.name + ".restoring"))
    for entry in directory.path.iterdir():
        if entry.name not in ("lock", "identity.json"):
            shutil.rmtree(entry, ignore_errors=True)
    return directory


def check_space(data_dir: Path, needed: int) -> None:
    """Raises DiskFull unless the file system on which `data_dir` will be created has room."""
    free = shutil.disk_usage(next(filter(Path.exists, data_dir.absolute().parents))).free
    if needed + MIN_FREE_BYTES > free:
        raise DiskFull(
            f"The restore needs more than {format_size(needed)}; {data_dir.parent} has {format_size(free)} free."
        )


def _read_catalog(rows: Path) -> Catalog:
    engine = RocksEngine(rows, RocksSettings(cache_bytes=8 << 20))
    try:
        catalog = Catalog()
        load_catalog(engine, catalog)
        return catalog
    finally:
        engine.close()
