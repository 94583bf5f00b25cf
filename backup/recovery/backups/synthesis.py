"""Creates a synthetic base backup from an older one and the archived log, without reading the server's data.

It uses the ordinary restore and backup code, and records the older backup as its parent.
"""

from collections.abc import Callable
from pathlib import Path

from rewinddb.backup.images.capture import capture
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.index_entries import ENTRIES_PHASE
from rewinddb.backup.images.integrity import recording_damage
from rewinddb.backup.recovery.checks.verify import check_free_space
from rewinddb.backup.recovery.restore.raw_source import RawSource
from rewinddb.backup.recovery.restore.rebuild import scratch_directory
from rewinddb.backup.vaults.format.manifest import CaptureRequest, ImageManifest
from rewinddb.backup.vaults.format.vault_contents import list_contents, noting_start
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.restorable import survey
from rewinddb.model.errors import RewindError
from rewinddb.storage.checkpoint_reader import CheckpointReader


def synthesise(
    vault: WritableVault, scratch: Path, name: Callable[[int, int], str], version: str, progress: Progress
) -> ImageManifest:
    """Creates a base backup of the vault's latest state, named by `name(time_ms, log_index)`.

    Raises RewindError if there is no log after the newest backup.
    """
    plan = survey(vault, select_history(list_contents(vault))).plan_latest()
    if not plan.replays:
        raise RewindError(f"{vault.url} has no log after its newest base backup, {plan.image.image}.")
    check_free_space(scratch, plan.image.row_bytes)
    with scratch_directory(scratch):
        with recording_damage(vault, plan.image):
            if vault.index_entries:
                rebuilt, _ = RawSource(vault, plan).rebuild_with_indexes(scratch, progress)
            else:
                rebuilt = RawSource(vault, plan).rebuild(scratch, progress)
        made, base = name(rebuilt.time_ms, rebuilt.log_index), plan.image
        request = CaptureRequest(made, base.cluster_id, rebuilt.raft_term, rebuilt.time_ms, version, parent=base.image)

        def report(what: str, rows: int, size: int) -> None:
            what, rows = ("indexes", rebuilt.rows) if what == ENTRIES_PHASE else (what, rows)
            progress(what, rows, rebuilt.rows)

        with CheckpointReader(scratch) as image, noting_start(vault, request.image):
            return capture(image, vault, request, report).manifest
