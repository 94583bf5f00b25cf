"""Records which base backups were deleted on purpose, so that a server can distinguish them from lost ones.

    deleted/<image>    an empty object

The record is in the vault, because the job that deletes may be interrupted, or may run without a server.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import manifest_name
from rewinddb.backup.vaults.writable import WritableVault

TOMBSTONES: Final = "deleted"
MAX_TOMBSTONES: Final = 1000  # more than the backup jobs that a server keeps


@contextmanager
def recording_deletion(vault: WritableVault, image: str) -> Iterator[None]:
    """Writes a tombstone before the block, or after it if that fails: a full vault must allow deletions."""
    is_recorded = True
    try:
        vault.put_marker(f"{TOMBSTONES}/{image}")
    except VaultUnavailable:
        is_recorded = False
    yield
    if not is_recorded:
        vault.put_marker(f"{TOMBSTONES}/{image}")


def trim_tombstones(vault: WritableVault) -> None:
    """Keeps those of the newest base backups, whose names sort by time."""
    vault.delete_many(name for name, _ in vault.names(TOMBSTONES)[:-MAX_TOMBSTONES])


def deleted_images(vault: Vault, images: Iterable[str]) -> list[str]:
    """Returns those of the base backups that were deleted on purpose."""
    recorded = {name.removeprefix(f"{TOMBSTONES}/") for name, _ in vault.names(TOMBSTONES)}
    return [image for image in images if image in recorded and not vault.exists(manifest_name(image))]
