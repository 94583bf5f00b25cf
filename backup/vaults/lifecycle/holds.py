"""Holds, which exempt base backups from retention. Each hold is one object, so changing it is atomic."""

from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import HOLDS, IMAGES
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.tombstones import TOMBSTONES
from rewinddb.model.errors import UnfitArchive


def hold(vault: WritableVault, image: str) -> None:
    """Holds a base backup, but not the log after it. Raises UnfitArchive if the backup does not exist."""
    if not image_exists(vault, image):
        raise UnfitArchive(f"There is no base backup {image} in {vault.url}.")
    if not vault.exists(f"{HOLDS}/{image}"):
        vault.put_marker(f"{HOLDS}/{image}")
        if vault.exists(tombstone := f"{TOMBSTONES}/{image}"):
            vault.delete(f"{HOLDS}/{image}")
            raise UnfitArchive(
                f"The base backup {image} is being deleted from {vault.url}.",
                f"If that was interrupted and the backup is still listed, remove {tombstone} there and hold it again.",
            )


def image_exists(vault: Vault, image: str) -> bool:
    """Whether the vault contains the base backup."""
    return vault.exists(f"{IMAGES}/{image}/manifest")


def has_traces(vault: Vault, image: str) -> bool:
    """Whether the vault has any object of a base backup, or its hold."""
    return bool(vault.names(f"{IMAGES}/{image}")) or vault.exists(f"{HOLDS}/{image}")


def release(vault: WritableVault, image: str) -> None:
    """Releases the hold on a base backup, even a lost one. Raises UnfitArchive if neither exists."""
    if not image_exists(vault, image) and not vault.exists(f"{HOLDS}/{image}"):
        raise UnfitArchive(f"There is no base backup {image} in {vault.url}.")
    vault.delete(f"{HOLDS}/{image}")
