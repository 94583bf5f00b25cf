"""Verifies that base backups are readable before retention relies on them to delete others.

    checks/<image>                  the backup's own blocks have been read once
    images/<image>/damaged-<kind>   it failed a check

A backup counts for retention only after all blocks of its chain have been read and their hashes checked. This is done
once per block. If a later check finds damage, the backup stops counting, and no new backup builds on it.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from rewinddb.backup.images.blocks import read_ahead, read_block
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.manifest import BaseState, ImageBlock, ImageManifest
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import RewindError, UnfitArchive

CHECKS: Final = "checks"

Progress = Callable[[str, int, int], None]


def first_damage(vault: Vault, image: ImageManifest, progress: Progress) -> str:
    """Describes the first damage in a backup's own blocks, or returns "". Raises VaultUnavailable or UnknownKey."""
    blocks = image.blocks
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
    vault: WritableVault, images: Iterable[ImageManifest], progress: Progress, record_checks: bool = True
) -> dict[str, str]:
    """Returns the base backups that cannot be restored, with reasons. Skips those that were verified before.

    The result includes their damaged ancestors. With `record_checks`, the outcomes are recorded in the vault.
    """
    known = {name.removeprefix(f"{CHECKS}/") for name, _ in vault.names(CHECKS)}
    damaged = {}
    chains = {one.image: one for image in images for one in image.chain}.values()
    for image in chains:
        if image.image in known:
            continue
        if reason := first_damage(vault, image, progress):
            damaged[image.image] = reason
        elif record_checks:
            vault.put_marker(f"{CHECKS}/{image.image}")
    if record_checks:
        record_damage(vault, damaged)
    return vault_contents.with_dependants(chains, damaged)


def record_damage(vault: WritableVault, images: Collection[str], mark: str = vault_contents.DAMAGED_FILES) -> None:
    """Marks base backups as damaged, until a verification finds them intact."""
    clear_checks(vault, images)
    for image in images:
        if vault.exists(vault_contents.manifest_name(image)):  # or its objects are missing because it was deleted
            vault.put_marker(f"{vault_contents.IMAGES}/{image}/{mark}")


def record_segments(vault: WritableVault, marked: Collection[str], damaged: Collection[str]) -> None:
    """Changes the set of segments that are marked as damaged."""
    for name in sorted({*damaged} - {*marked}):
        vault.put_marker(f"{vault_contents.DAMAGED}/{name}")
    vault.delete_many(f"{vault_contents.DAMAGED}/{name}" for name in marked if name not in damaged)


def damaged_ancestor(image: BaseState, error: RewindError) -> str | None:
    """Returns the backup in the chain of `image`, possibly itself, whose object an error is about."""
    name = vault_contents.image_of(error.object_name)
    return name if name and image.needs([name]) else None


@contextmanager
def recording_damage(vault: WritableVault, image: BaseState) -> Iterator[None]:
    """Records the damage that reading the chain of `image` runs into."""
    try:
        yield
    except UnfitArchive as error:
        cause = error if error.object_name else error.__cause__  # a restore wraps it to suggest another backup
        damaged = damaged_ancestor(image, cause) if isinstance(cause, UnfitArchive) else None
        if damaged and not isinstance(cause, UnknownKey):
            with suppress(VaultUnavailable):  # the vault may be read-only; keep the original error
                record_damage(vault, [damaged])
        raise


def clear_checks(vault: WritableVault, images: Collection[str]) -> None:
    """Removes the check records of damaged or deleted base backups, so that they must be verified again."""
    for name, _ in vault.names(CHECKS) if images else ():
        if name.removeprefix(f"{CHECKS}/") in images:
            vault.discard(name)
