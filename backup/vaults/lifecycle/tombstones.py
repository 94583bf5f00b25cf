"""Records which base backups were deleted on purpose, so that a server can distinguish them from lost ones.

    deleted/<image>    an empty object

The record is in the vault, because the job that deletes may be interrupted, or may run without a server.

It also orders a deletion and a concurrent hold: each writes its own object and then checks for the other's.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import HOLDS, manifest_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.retention import StillRequired

TOMBSTONES: Final = "deleted"
MAX_TOMBSTONES: Final = 1000  # more than the backup jobs that a server keeps


@contextmanager
def recording_deletion(vault: WritableVault, image: str) -> Iterator[None]:
    """Writes a tombstone before the block, or after it if that fails: a full vault must allow deletions.

    Raises StillRequired if the base backup is held.
    """
    is_recorded = True
    try:
        vault.put_marker(f"{TOMBSTONES}/{image}")
    except VaultUnavailable:
        is_recorded = False
    if vault.exists(f"{HOLDS}/{image}") and vault.exists(manifest_name(image)):
        vault.delete(f"{TOMBSTONES}/{image}")
        raise StillRequired(f"The base backup {image} was about to be deleted, but is held now.", "Try again.")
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
