"""The workers that write the erasure list to a vault, and that purge one."""

from __future__ import annotations

import time
from pathlib import Path

from rewinddb.backup.images.purge import purge_before
from rewinddb.backup.vaults.access import VaultRef, check_still_mounted, prepare_for_writing
from rewinddb.backup.vaults.erasure_list import add_erasures
from rewinddb.backup.vaults.lease import check_lease
from rewinddb.model.erasure import Erasure
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe


class StoreErasures(SimpleRequest[None], tag="store_erasures", frozen=True, kw_only=True):
    """Makes sure that a vault has all erasures of the cluster `vault.cluster_id`."""

    vault: VaultRef
    erasures: list[Erasure]


class PurgeVault(SimpleRequest[list[str]], tag="purge_vault", frozen=True, kw_only=True):
    """Deletes everything before the full backup `image`. Returns the names of the deleted base backups."""

    vault: VaultRef
    data_dir: Path
    image: str


def store_erasures(request: StoreErasures, pipe: SimplePipe) -> None:
    ref = request.vault
    assert ref.cluster_id is not None
    vault = ref.open()
    prepare_for_writing(vault, ref.cluster_id, ref.is_known, time.time_ns() // 1_000_000)
    with check_still_mounted(vault):
        add_erasures(vault, request.erasures, is_complete=True)


def purge_vault(request: PurgeVault, pipe: SimplePipe) -> list[str]:
    vault = request.vault.open()
    check_lease(vault, request.data_dir)
    with check_still_mounted(vault):
        return purge_before(vault, request.image, pipe.step)
