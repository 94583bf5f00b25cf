"""The workers that write the erasure list to a vault, and that purge one."""

from __future__ import annotations

import time

from rewinddb.backup.images.purge import purge_before
from rewinddb.backup.vault_requests import WriteRequest
from rewinddb.backup.vaults.archiving.writers import writing_to
from rewinddb.backup.vaults.format.access import claim_if_new
from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.model.erasure import Erasure
from rewinddb.model.succession import Ancestry
from rewinddb.server.jobs.pipe import SimplePipe


class StoreErasures(WriteRequest[None], tag="store_erasures", frozen=True, kw_only=True):
    """Makes sure that a vault has all erasures of the cluster `vault.cluster_id`."""

    erasures: list[Erasure]
    ancestry: Ancestry | None = None


class PurgeVault(WriteRequest[list[str]], tag="purge_vault", frozen=True, kw_only=True):
    """Deletes everything before the full backup `image`. Returns the names of the deleted base backups."""

    image: str


def store_erasures(request: StoreErasures, pipe: SimplePipe) -> None:
    ref = request.vault
    assert ref.cluster_id is not None
    opened = ref.open()
    claim_if_new(
        request.writer.attach(opened), ref.cluster_id, ref.is_known, time.time_ns() // 1_000_000, request.ancestry
    )
    with writing_to(opened, request.writer) as vault:
        add_erasures(vault, request.erasures, is_complete=True)


def purge_vault(request: PurgeVault, pipe: SimplePipe) -> list[str]:
    with writing_to(request.vault.open(), request.writer) as vault:
        return purge_before(vault, request.image, pipe.step)
