"""Verifies that base backups are readable before retention relies on them to delete others.

    checks/<image>      the backup has been read in full once

A backup counts for retention only after all its blocks have been read and their hashes checked. This is done once per
backup. If `verify` finds damage later, the backup stops counting.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

from rewinddb.backup.images.blocks import read_ahead, read_block
from rewinddb.backup.vaults.manifest import ImageBlock, ImageManifest
from rewinddb.backup.vaults.sealing import UnknownKey
from rewinddb.backup.vaults.vault import NotInVault, Vault
from rewinddb.model.errors import UnfitArchive

CHECKS: Final = "checks"

Progress = Callable[[str, int, int], None]


def first_damage(vault: Vault, image: ImageManifest, progress: Progress) -> str:
    """Describes the first damage in a base backup, or returns "". Raises VaultUnavailable or UnknownKey."""
    blocks = [block for table in image.tables for block in table.blocks]
    try:
        for done, _ in enumerate(read_ahead(_read, vault, blocks), 1):
            progress("files", done, len(blocks))
    except UnknownKey:
        raise
    except (NotInVault, UnfitArchive) as error:
        return str(error)
    return ""


def _read(vault: Vault, block: ImageBlock) -> int:
    return len(read_block(vault, block)[0])


def find_damaged(
    vault: Vault, images: Iterable[ImageManifest], progress: Progress, record_checks: bool = True
) -> dict[str, str]:
    """Returns the base backups that cannot be restored, with reasons. Skips those that were verified before.

    With `record_checks`, successful checks are recorded in the vault.
    """
    known = {name.removeprefix(f"{CHECKS}/") for name, _ in vault.names(CHECKS)}
    damaged = {}
    for image in images:
        if image.image in known:
            continue
        if reason := first_damage(vault, image, progress):
            damaged[image.image] = reason
        elif record_checks:
            vault.put(f"{CHECKS}/{image.image}", b"")
    return damaged


def clear_checks(vault: Vault, images: Collection[str]) -> None:
    """Removes the check records of damaged or deleted base backups, so that they must be verified again."""
    for name, _ in vault.names(CHECKS) if images else ():
        if name.removeprefix(f"{CHECKS}/") in images:
            vault.delete(name)
