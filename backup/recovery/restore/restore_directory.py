"""Creates the data directory of a new cluster by point-in-time recovery.

Invariant: a restored server can never join its old cluster. The cluster, server and log get new IDs, and the log starts
as described in `new_log`. Schedules are disabled unless the new cluster replaces its predecessor. All secondary indexes
are built before the directory is published, so no server can become ready without them.
"""

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, suggesting_workarounds
from rewinddb.backup.recovery.reading.target_scan import scan_to_target
from rewinddb.backup.recovery.restore.index_build import BuiltIndexes, check_and_build_indexes, rebuild_with_indexes
from rewinddb.backup.recovery.restore.partial_restore import (
    MissingData,
    PartialRestorePlan,
    rebuild_from_partial_backups,
)
from rewinddb.backup.recovery.restore.rebuild import RebuildResult
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import DiskFull
from rewinddb.model.log.effect import Effect
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.paths import exists
from rewinddb.operating_system.publishing import check_directory, publish_directory
from rewinddb.server.cluster.new_log import copy_effects, create_log
from rewinddb.server.data.disk_space import measure
from rewinddb.server.host.data_directory import RESTORING_SUFFIX, DataDirectory
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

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


def check_destination(data_dir: Path) -> None:
    """Raises BadSetting unless `data_dir` is absent or empty, or ToolFailed if it cannot be written."""
    check_directory(data_dir, RESTORING_SUFFIX)


def restore_to_directory(
    planned: RestorePlan | PartialRestorePlan,
    data_dir: Path,
    progress: Progress,
    now_ms: Callable[[], int],
    first_effects: FirstEffects = lambda catalog, cluster_id, log_index: copy_effects(catalog, cluster_id),
) -> NewCluster:
    """Atomically creates `data_dir` for a new cluster with the data at the planned recovery target.

    Raises BadSetting, FolderInUse (a concurrent restore), UnfitArchive, VaultUnavailable, DiskFull or ToolFailed.
    """
    began_s = time.monotonic()
    data_dir = data_dir.absolute()
    with (
        publish_directory(data_dir, RESTORING_SUFFIX, last="identity.json") as staging,
        closing(DataDirectory(staging)) as directory,
    ):
        planned = without_kept_rows(planned)
        check_space(data_dir, planned.stored_bytes)
        directory.rows.rmdir()  # the rebuild creates it
        missing_data = None
        if isinstance(planned, PartialRestorePlan):
            rebuilt, missing_data = rebuild_from_partial_backups(planned, directory.rows, progress)
            indexes = check_and_build_indexes(directory.rows, rebuilt.catalog, progress)
        else:
            with suggesting_workarounds(planned):
                rebuilt, indexes = rebuild_with_indexes(planned.source, directory.rows, progress)
        catalog = _read_catalog(directory.rows)
        effects = first_effects(catalog, directory.identity.cluster_id, rebuilt.log_index)
        create_log(directory.log, rebuilt.log_index, rebuilt.raft_term, effects, now_ms())
    identity = directory.identity
    seconds = time.monotonic() - began_s
    return NewCluster(
        data_dir, identity.cluster_id, identity.server_id, rebuilt, len(catalog.tables), indexes, seconds, missing_data
    )


def without_kept_rows(planned: RestorePlan | PartialRestorePlan) -> RestorePlan | PartialRestorePlan:
    """Leaves out the rows of the backup's kept tables, unless the log revives them. Raises as `scan_to_target`.

    The first entry of the new cluster releases all kept tables, so it does not matter that they are empty until then.
    """
    if isinstance(planned, PartialRestorePlan) or not isinstance(image := planned.plan.image, ImageManifest):
        return planned
    if len(image.live_tables) == len(image.tables):
        return planned
    with suggesting_workarounds(planned):
        revived = scan_to_target(planned.source).revived
    needed = revived.union(table.table_id for table in image.live_tables)
    tables = tuple(table for table in image.tables if table.table_id in needed)
    return replace(planned, plan=replace(planned.plan, image=replace(image, tables=tables)))


def check_space(data_dir: Path, needed: int) -> None:
    """Raises DiskFull unless the file system on which `data_dir` will be created has room."""
    target = data_dir.resolve()
    existing = next(filter(exists, (target, *target.parents)))
    space = measure(existing)
    if needed >= space.new_server_bytes:
        free = format_size(space.free_bytes)
        raise DiskFull(f"The restore needs more than {format_size(needed)}; {existing} has {free} free.")


def _read_catalog(rows: Path) -> Catalog:
    with closing(RocksEngine(rows, RocksSettings(cache_bytes=8 << 20))) as engine:
        catalog = Catalog()
        load_catalog(engine, catalog)
        return catalog
