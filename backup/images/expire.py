"""Deletes expired base backups and archived log segments from a vault.

Invariant: nothing is deleted merely because a listing omitted something. An object is deleted on the basis of a
manifest that was read or of the time at which its backup began, and only after a direct check for each object that
would protect it. A manifest is deleted before its blocks, and a backup before those that it depends on, so a listed
backup is always complete. The next run cleans up after an interrupted deletion or backup.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from typing import Final

from rewinddb.backup.images.integrity import CHECKS, Progress, find_damaged
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.chains import dependants
from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable, is_object_name
from rewinddb.backup.vaults.format.vault_contents import (
    HOLDS,
    IMAGES,
    VaultContents,
    finished_name,
    is_truncated,
    list_contents,
    manifest_name,
    missing_blocks,
    read_manifest,
    record_expired_index,
    start_times,
    unfinished_images,
    with_dependants,
    wrong_row_images,
)
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.retention import (
    DAY_MS,
    ExpiryPlan,
    RetentionPolicy,
    plan_expiry,
    qualifying_images,
)
from rewinddb.backup.vaults.lifecycle.tombstones import TOMBSTONES, recording_deletion, trim_tombstones
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.restorable import Restorable, survey
from rewinddb.backup.vaults.planning.vault_time import listing_end_ms, with_corrected_times
from rewinddb.model.errors import UnfitArchive

ABANDONED_AFTER_MS: Final = 2 * DAY_MS  # age at which a backup without a manifest counts as abandoned
_STAMP: Final = re.compile(r"(\d{8}T\d{6}Z)-")


@dataclass(frozen=True, slots=True)
class ExpiryResult:
    """What was deleted, or would be in a dry run. `leftovers` are base backups that were never finished.

    `notes` and `consolidated` concern predecessors: see `DeletionReport`.
    """

    expiry: ExpiryPlan
    leftovers: tuple[str, ...]
    notes: tuple[str, ...] = ()
    consolidated: tuple[str, ...] = ()


def expire(
    vault: WritableVault,
    policy: RetentionPolicy,
    now_ms: int,
    dry_run: bool = False,
    running_since_ms: int | None = None,
    progress: Progress = lambda what, done, total: None,
    *,
    keeps_log: bool = False,
    is_successor: bool = False,
) -> ExpiryResult:
    """Applies a retention policy. Raises VaultUnavailable, or UnfitArchive while a base backup is damaged.

    Args:
        now_ms: the current time; capped at the end of the vault's log.
        running_since_ms: start time of the oldest running backup, if any. A backup may take days.
        keeps_log: the policy keeps a predecessor's backup, from which the whole log continues.
        is_successor: predecessors may have older backups, so the deletion of log is recorded.
    """
    contents, manifests = list_checked(vault)
    now_ms = cap_at_log_end(vault, contents, now_ms)
    begun_before_ms = now_ms - ABANDONED_AFTER_MS
    if running_since_ms is not None:
        begun_before_ms = min(begun_before_ms, running_since_ms - 1000)  # backup names have a resolution of 1 s
    if contents.damaged:
        manifest, reason = contents.damaged[0]
        raise damage_error(vault, manifest.split("/")[1], reason)
    select_history(contents)
    segments = [] if keeps_log else _deletable_segments(contents)
    plan = partial(plan_expiry, contents.images, segments, is_backup_running=running_since_ms is not None)
    expiry = plan(contents.held, policy, now_ms)
    if expiry.images or expiry.segments:
        selections = {frozenset(image.selection) for image in contents.images if image.image in expiry.images}
        selections |= {frozenset()} if expiry.segments else set()
        justifying = justifying_images(contents.images, expiry.images, selections, policy, now_ms)
        for image, reason in find_damaged(vault, justifying, progress, record_checks=not dry_run).items():
            raise damage_error(vault, image, reason)
        _check_afterwards(vault, survey(vault, contents), expiry, justifying)
    if expiry.images:  # reading took time, during which backups may have been held or taken
        held = {image for image in expiry.images if vault.exists(f"{HOLDS}/{image}")}
        expiry = plan(contents.held | held, policy, now_ms, unlisted_images(vault, contents))
    leftovers = _leftovers(vault, contents, begun_before_ms)
    if not dry_run:
        retire_images(vault, dependants_first(expiry.images, manifests))
        for image in leftovers:
            delete_image(vault, image)
        gap_until = expiry.promised_index if is_successor and expiry.segments else expiry.gap_until
        if gap_until > contents.expired_index and not keeps_log:
            record_expired_index(vault, gap_until)
        for segment in expiry.segments:
            vault.delete(segment.name)
    return ExpiryResult(expiry, leftovers)


def _deletable_segments(contents: VaultContents) -> list[SliceName]:
    """Leaves out the end of the log, if it is intact: the archiver checks its history there, and resumes after it."""
    segments = (*contents.segments, *contents.truncated)
    end = max((segment.last_index for segment in segments), default=0)
    return [
        one for one in segments if one.last_index < end or is_truncated(one) or one.name in contents.damaged_segments
    ]


def _check_afterwards(
    vault: Vault, before: Restorable, expiry: ExpiryPlan, justifying: Iterable[ImageManifest]
) -> None:
    """Raises UnfitArchive unless the vault would still restore all that the policy promises and that it does now."""
    if before.refusal is not None:
        raise UnfitArchive(f"Nothing is deleted from {vault.url}. {before.refusal.message}", before.refusal.hint)
    after = before.after_deleting(expiry.images, expiry.segments)
    for image in justifying:
        if reason := after.obstacle(image.image):
            raise damage_error(vault, image.image, reason)
    for first, last in before.lacking_in(after, expiry.promised_index):
        raise UnfitArchive(
            f"Nothing is deleted from {vault.url}: the log indexes {first} to {last} could no longer be restored.",
            "Check it with `rewinddb verify`.",
        )


def cap_at_log_end(vault: Vault, contents: VaultContents, now_ms: int) -> int:
    """Caps `now_ms` at the end of the vault's log, because this machine's clock may be ahead."""
    return min(now_ms, listing_end_ms(vault, contents.marks, contents.segments, contents.images))


def damage_error(vault: Vault, image: str, reason: str) -> UnfitArchive:
    return UnfitArchive(
        f"Nothing is deleted from {vault.url} while it has a damaged base backup: {image} ({reason}).",
        f"Check it with `rewinddb verify`. If it is not needed, delete it: `rewinddb expire --image {image}`.",
    )


def list_checked(vault: Vault) -> tuple[VaultContents, list[ImageManifest]]:
    """Lists the vault, counting backups with missing blocks or wrong rows as damaged, so that they satisfy no rule.

    Also returns all readable manifests, damaged or not. Raises VaultMissing if the vault disappeared meanwhile.
    """
    label = vault.label()
    contents = list_contents(vault)
    missing = ((image.image, next(missing_blocks(vault, contents, image), None)) for image in contents.images)
    incomplete = with_dependants(contents.images, {image: reason for image, reason in missing if reason})
    incomplete = wrong_row_images(contents) | incomplete
    if vault.label() != label:
        raise VaultMissing(vault)
    complete = with_corrected_times([image for image in contents.images if image.image not in incomplete])
    damaged = (*contents.damaged, *((manifest_name(image), reason) for image, reason in incomplete.items()))
    return replace(contents, images=tuple(complete), damaged=damaged), [*contents.images, *contents.orphans]


def unlisted_images(vault: Vault, contents: VaultContents) -> list[ImageManifest]:
    """Returns the base backups that were completed after the listing `contents`, or that it omitted."""
    files = set(vault.files(IMAGES))
    names = {name.split("/")[1] for name in (*contents.sizes, *filter(is_object_name, files))}
    names |= {image for image in contents.held if f"{IMAGES}/{image}" not in files}  # else both are stray files
    names -= {image.image for image in contents.images} | {name.split("/")[1] for name, _ in contents.damaged}
    found = []
    for image in sorted(names):
        with suppress(NotInVault):
            found.append(read_manifest(vault, image))
    return found


def dependants_first(names: Collection[str], manifests: Sequence[ImageManifest]) -> list[str]:
    """Orders base backups for deletion."""
    chosen = [image for image in manifests if image.image in names]
    roots = set(names) - {image.image for image in chosen if image.depends_on in names}
    later = [image for image, _ in dependants(chosen, roots)]  # parents first
    return [*reversed(later), *(name for name in names if name not in later)]


def justifying_images(
    images: Sequence[ImageManifest],
    expiring: Collection[str],
    selections: Collection[frozenset[str]],
    policy: RetentionPolicy,
    now_ms: int,
) -> list[ImageManifest]:
    """Returns the remaining base backups of some selections on whose strength older history is deleted."""
    remaining = [image for image in images if image.image not in expiring]
    return [image for image in qualifying_images(remaining, policy, now_ms) if frozenset(image.selection) in selections]


def _leftovers(vault: Vault, contents: VaultContents, begun_before_ms: int) -> tuple[str, ...]:
    """Returns the base backups that have blocks but no manifest and are too old to be still running."""
    started = start_times(contents)
    old = [one for one in unfinished_images(contents) if max(_time_of(one), started.get(one, 0)) < begun_before_ms]
    return tuple(image for image in old if not vault.exists(manifest_name(image)))


def _time_of(image: str) -> float:
    """Returns the start time in a base backup's name, or infinity if it has none, so that it is kept."""
    stamp = _STAMP.match(image)
    if not stamp:
        return float("inf")
    return datetime.strptime(stamp[1], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp() * 1000


def retire_images(
    vault: WritableVault, images: Sequence[str], progress: Progress = lambda what, done, total: None
) -> None:
    """Deletes base backups that a server may know of, in this order, and leaves tombstones."""
    if images:
        trim_tombstones(vault)
        if not vault.traits.is_local:  # a store that refuses deletions must fail before a tombstone is written
            vault.delete(f"{CHECKS}/{images[0]}")
    for done, image in enumerate(images):
        progress("files", done, len(images))
        with recording_deletion(vault, image):
            delete_image(vault, image)


def delete_failed_image(vault: WritableVault, image: str) -> None:
    """Deletes the backup of a failed job. It gets a tombstone if it has a manifest, since a server may have seen it."""
    with suppress(VaultUnavailable):  # a full vault needs the deletion most
        if vault.exists(manifest_name(image)):
            vault.put_marker(f"{TOMBSTONES}/{image}")
    delete_image(vault, image)


def delete_image(vault: WritableVault, image: str) -> None:
    """Deletes all objects of a base backup. After VaultUnavailable, a later `expire` removes the rest."""
    vault.delete(finished_name(image))
    vault.delete(manifest_name(image))
    vault.delete_directory(f"{IMAGES}/{image}")
    vault.delete(f"{HOLDS}/{image}")
    vault.delete(f"{CHECKS}/{image}")
