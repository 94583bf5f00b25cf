"""Takes a base backup that is incremental if it can be, and full otherwise.

The parent is the vault's newest backup of the same selection, never an older one: retention always keeps the newest.
Any doubt about the parent or the log after it leads to a full backup, not to an error.
"""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from rewinddb.backup.images.capture import CaptureResult, capture, selected_tables
from rewinddb.backup.images.capture_changes import ChangeSet
from rewinddb.backup.images.capture_tables import Progress
from rewinddb.backup.images.rate_limit import RateLimit
from rewinddb.backup.recovery.backups.log_changes import (
    FOREIGN_PARENT,
    NeedsFullBackup,
    WrittenKeys,
    collect_changed_keys,
    entries_since,
)
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo, LogSegmentReleased
from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.vault_requests import IncrementalOptions
from rewinddb.backup.vaults.format.manifest import CaptureRequest, ImageManifest, TableImage
from rewinddb.backup.vaults.format.sealing import UnknownKey, key_for
from rewinddb.backup.vaults.format.vault import NotInVault, ObjectArchived, Vault
from rewinddb.backup.vaults.format.vault_contents import VaultContents, list_contents, manifest_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.restorable import NotRestorable
from rewinddb.model.errors import Corrupt, NoScratchSpace, UnfitArchive
from rewinddb.model.text.formatting import plural
from rewinddb.server.jobs.scratch import ScratchGuard
from rewinddb.storage.checkpoint_reader import CheckpointReader

SMALL_CHANGE_ROWS: Final = 1000  # up to this many changed rows, a table is incremental however few rows it has
SMALL_OBSOLETE_BYTES: Final = 4 << 20  # a chain may always hold this much of replaced rows and dropped tables


def capture_incremental(
    image: CheckpointReader,
    vault: WritableVault,
    request: CaptureRequest,
    options: IncrementalOptions,
    progress: Progress,
) -> tuple[CaptureResult, str]:
    """Stores a base backup of a checkpoint. Also returns why it is full, or "". Raises the errors of `capture`."""
    options.scratch.mkdir(parents=True, exist_ok=True)
    try:
        with TemporaryDirectory(dir=options.scratch) as scratch:
            changes = _find_changes(image, vault, request, options, Path(scratch), progress)
            return capture(image, vault, request, progress, changes), ""
    except NotRestorable:  # only its manifest protects its ancestors, which a newer backup may have let expire
        reason = "the previous backup was deleted meanwhile"
    except NeedsFullBackup as error:
        reason = str(error)
    return capture(image, vault, request, progress), reason


def _find_changes(
    image: CheckpointReader,
    vault: Vault,
    request: CaptureRequest,
    options: IncrementalOptions,
    scratch: Path,
    progress: Progress,
) -> ChangeSet:
    """Raises NeedsFullBackup or VaultUnavailable."""
    selected = {(table.table_id, table.uuid) for table in selected_tables(image.catalog, request.selection)}
    first, last, terms = options.log
    info = LocalLogInfo(
        options.log_dir, first, last, tuple(terms), 0, erasures=(), checkpoints_folder=options.checkpoints_dir
    )
    limit, heartbeat = RateLimit(request.max_bytes_per_s), partial(progress, "log", 0, 0)
    guard = ScratchGuard(scratch)

    def on_read(size: int) -> None:
        heartbeat()
        guard.check(0, 0)
        limit.wait(size, heartbeat)

    try:
        contents = list_contents(vault)
        parent = _choose_parent(vault, contents, request, options.max_incrementals)
        tables = {table.table_id: table for table in parent.tables if (table.table_id, table.uuid) in selected}
        entries = entries_since(parent, VaultLog(vault, parent.cluster_id, contents.segments), LocalLog(info))
        written = {table_id: WrittenKeys(scratch / str(table_id)) for table_id in tables}
        collect_changed_keys(entries, parent, image.catalog, written, on_read)
        changed = {table_id: sum(map(len, keys.ranges())) for table_id, keys in written.items()}
    except UnknownKey as error:
        raise NeedsFullBackup("the previous backup or the log after it is encrypted with another key") from error
    except (UnfitArchive, NotInVault, ObjectArchived, LogSegmentReleased, Corrupt, NoScratchSpace, OSError) as error:
        raise NeedsFullBackup(f"the changes since the previous backup could not be read: {error}") from error
    tables = _incremental_tables(image, parent, tables, changed)
    rows = ((one, key) for one in sorted(tables) for keys in written[one].ranges() for key in sorted(keys))
    return ChangeSet(parent, tables, rows)


def _choose_parent(
    vault: Vault, contents: VaultContents, request: CaptureRequest, max_incrementals: int
) -> ImageManifest:
    same = [image for image in contents.images if set(image.selection) == set(request.selection)]
    if not same:
        raise NeedsFullBackup("the vault has no earlier backup of this selection")
    parent = same[-1]
    if contents.histories:
        raise NeedsFullBackup("two servers wrote to the vault")
    if parent.cluster_id != request.cluster_id:
        raise NeedsFullBackup(FOREIGN_PARENT)
    if len(parent.ancestors) >= max_incrementals:
        raise NeedsFullBackup(
            f"the chain has {plural(len(parent.ancestors), 'incremental backup')}, which is the limit"
        )
    for damaged in (one.image for one in parent.chain if one.image in contents.damage):
        raise NeedsFullBackup(f"the previous backup is damaged: {contents.damage[damaged]}")
    name, keyring = manifest_name(parent.image), vault.keyring
    if key_for(name, vault.get_stored(name), keyring) != (keyring.current()[1] if keyring.encrypts else None):
        raise NeedsFullBackup("the vault's key has changed")  # otherwise the old key could not be retired
    return parent


def _incremental_tables(
    image: CheckpointReader, parent: ImageManifest, tables: Mapping[int, TableImage], changed: Mapping[int, int]
) -> dict[int, TableImage]:
    """Returns those of `tables` that are worth storing incrementally. Raises NeedsFullBackup if the chain is not.

    A chain ends when its obsolete rows would exceed half of the data, which bounds both its size and its restore time.
    """
    chosen, data_bytes, reused_bytes = {}, 0, 0
    for table_id, table in tables.items():
        rows, row_size = image.count(table_id), table.row_bytes / max(table.rows, 1)
        if abs(rows - table.rows) > changed[table_id]:
            raise NeedsFullBackup(f"the log does not explain the row count of {table.database}.{table.name}")
        data_bytes += round(rows * row_size)
        if changed[table_id] <= max(rows // 2, SMALL_CHANGE_ROWS):
            chosen[table_id] = table
            reused_bytes += round(max(max(rows, table.rows) - changed[table_id], 0) * row_size)
    obsolete_bytes = sum(block.row_bytes for one in parent.chain for block in one.blocks) - reused_bytes
    if not chosen or obsolete_bytes > max(data_bytes // 2, SMALL_OBSOLETE_BYTES):
        raise NeedsFullBackup("much of the data has changed since the last full backup")
    return chosen
