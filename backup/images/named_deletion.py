"""Deletes base backups by name. The incremental backups that depend on them are made full first."""

from collections.abc import Collection, Sequence

from rewinddb.backup.images import expire
from rewinddb.backup.images.consolidation import make_full
from rewinddb.backup.images.integrity import Progress, find_damaged
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import VaultContents, read_manifest
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle import retention
from rewinddb.model.errors import UnfitArchive


def delete_images(
    vault: WritableVault,
    chosen: Collection[str],
    policy: retention.RetentionPolicy,
    now_ms: int,
    dry_run: bool = False,
    progress: Progress = lambda what, done, total: None,
) -> list[str]:
    """Deletes the named base backups, and returns those that were consolidated to allow it.

    A damaged backup cannot be restored, so retention neither protects it nor counts it.

    Raises:
        StillRequired: retention or a hold covers a backup, a damaged one depends on it, or it does not exist.
        UnknownKey: a backup cannot be decrypted here, and may be intact.
    """
    contents, manifests = expire.list_checked(vault)
    children = [image for image in contents.images if image.depends_on in chosen and image.image not in chosen]
    unreadable = find_damaged(vault, children, progress, record_checks=False)
    independent = {image.image for image in children if image.image not in unreadable}
    retention.check_no_dependants(chosen, (image for image in manifests if image.image not in independent))
    damaged = {name.split("/")[1] for name, _ in contents.damaged}.intersection(chosen)
    for name in damaged:
        _check_damaged(vault, name, manifests)
    now_ms = expire.cap_at_log_end(vault, contents, now_ms)
    _check_policy(vault, contents, chosen, damaged, policy, now_ms, dry_run, progress)
    for image in () if dry_run else reversed(children):  # newest first: each may read the blocks of earlier ones
        make_full(vault, image, progress)
    retention.check_no_dependants(chosen, expire.unlisted_images(vault, contents))
    if not dry_run:
        expire.retire_images(vault, expire.dependants_first(chosen, manifests))
    return [image.image for image in children]


def _check_policy(
    vault: WritableVault,
    contents: VaultContents,
    chosen: Collection[str],
    damaged: set[str],
    policy: retention.RetentionPolicy,
    now_ms: int,
    dry_run: bool,
    progress: Progress,
) -> None:
    """Raises StillRequired unless the policy is satisfied by intact backups that remain."""
    protected = retention.protected_images(contents.images, contents.held, policy, now_ms)
    requested = [image for image in contents.images if image.image in chosen and image.image in protected]
    damaged = damaged | (find_damaged(vault, requested, progress, record_checks=False).keys() & chosen)
    for name in damaged & contents.held:
        raise retention.StillRequired(
            f"The base backup {name} cannot be deleted: it is held.", f"Release it: `rewinddb hold {name} --release`."
        )
    others = [image for image in contents.images if image.image not in damaged]
    selections = {frozenset(image.selection) for image in others if image.image in chosen}
    uncounted: dict[str, str] = {}
    while found := find_damaged(
        vault, expire.justifying_images(others, chosen, selections, policy, now_ms), progress, record_checks=not dry_run
    ):
        uncounted |= found
        others = [image for image in others if image.image not in found]
    intact = [name for name in chosen if name not in damaged]
    try:
        retention.check_deletion(intact, others, contents.held, policy, now_ms)
    except retention.StillRequired as error:
        error.message = " ".join(
            [error.message, *(f"{name} does not count: {reason}" for name, reason in uncounted.items())]
        )
        raise


def _check_damaged(vault: Vault, image: str, manifests: Sequence[ImageManifest]) -> None:
    """Raises UnknownKey if the backup's chain ends at a manifest that is unreadable only because its key is missing."""
    parents = {manifest.image: manifest.depends_on for manifest in manifests}
    while parent := parents.pop(image, None):
        image = parent
    try:
        read_manifest(vault, image)
    except UnknownKey:
        raise
    except UnfitArchive, NotInVault:
        return
