"""Creates a synthetic base backup from an older one and the archived log, without reading the server's data.

It uses the ordinary restore and backup code, and records the older backup as its parent.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

from rewinddb.backup.images.capture import CaptureRequest, capture
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.rebuild import rebuild
from rewinddb.backup.past.sources import source_of
from rewinddb.backup.past.verify import need_room
from rewinddb.backup.vaults.history_choice import only_history
from rewinddb.backup.vaults.manifest import ImageManifest
from rewinddb.backup.vaults.plan import Stop, plan_restore
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import look
from rewinddb.model.errors import RewindError
from rewinddb.storage.image import Image


def synthesise(
    vault: Vault, scratch: Path, name: Callable[[int, int], str], version: str, progress: Progress
) -> ImageManifest:
    """Creates a base backup of the vault's latest state, named by `name(time_ms, log_index)`.

    Raises RewindError if there is no log after the newest backup.
    """
    contents = only_history(look(vault))
    plan = plan_restore(contents.images, contents.slices, Stop(newest=True), contents.marks)
    if not plan.replays:
        raise RewindError(f"The newest image {plan.image.image} is the newest moment that {vault.url} holds.")
    need_room(scratch, plan.image.row_bytes)
    scratch.parent.mkdir(parents=True, exist_ok=True)
    try:
        rebuilt = rebuild(source_of(vault, plan), scratch, progress)
        order = CaptureRequest(
            name(rebuilt.time_ms, rebuilt.log_index),
            plan.image.cluster_id,
            rebuilt.raft_term,
            rebuilt.time_ms,
            version,
            parent=plan.image.image,
        )
        with Image(scratch) as image:
            return capture(image, vault, order, lambda what, rows, size: progress(what, rows, rebuilt.rows)).manifest
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
