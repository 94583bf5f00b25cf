"""Compares a vault's listing with what its retention policy and its holds promise. Does no I/O.

A vault from which whole backups were deleted is consistent in itself. So the policy is applied to what it should have:
the listed backups, and those that the rows of `backups` or `promised_images` record.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from rewinddb.backup.service.documents import BackupJob, StoredImage
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.backup.vaults.format.vault_contents import HOLDS, describe_lost_hold
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy, protected_images
from rewinddb.backup.vaults.planning.inventory import ImageOutline, VaultListing


class Loss(NamedTuple):
    """Something that a vault should restore, but cannot. `image` is "" for a part of the log."""

    image: str
    description: str


def find_losses(
    listing: VaultListing, lost: Sequence[ImageOutline], policy: RetentionPolicy, now_ms: int
) -> Iterator[Loss]:
    """Yields what the vault lacks of its promise. `lost` are the recorded backups that the listing lacks."""
    held = {one.name.removeprefix(f"{HOLDS}/") for one in listing.damaged if one.name.startswith(f"{HOLDS}/")}
    held |= {one.image for one in lost if one.held}
    yield from (Loss(image, describe_lost_hold(image)) for image in sorted(held))
    listed = listing.outlines()
    problems = {one.image: f"cannot be restored ({one.damage})" for one in listed if one.damage}
    problems |= {one.image: "is missing" for one in lost if one.image not in held}
    if not problems and not listing.log.missing:
        return
    images = list(map(_as_manifest, (*listed, *lost)))
    covered = {} if policy.is_empty else protected_images(images, (), policy, now_ms)
    reasons = {one.image: "it is held" for one in listed if one.held} | covered
    for name in sorted(problems.keys() & reasons.keys()):
        yield Loss(name, f"the base backup {name} {problems[name]}, although {reasons[name]}")
    starts = [one.log_index for one in images if one.is_whole_server and one.image in covered]
    for first, last in listing.log.missing or ():
        if starts and min(starts) < last <= max(starts):  # a later gap has an issue of its own
            yield Loss("", f"the log entries {first} to {last} cannot be restored")


def job_outline(job: BackupJob, image: StoredImage) -> ImageOutline:
    """Describes a base backup by its row of `backups`."""
    return ImageOutline(
        image=image.image,
        log_index=job.log_index or 0,
        time_ms=int(1000 * (job.started or job.requested).epoch_time),
        selection=[*job.databases, *job.tables],
        depends_on=image.depends_on,
        held=job.holds(image),
    )


def _as_manifest(one: ImageOutline) -> ImageManifest:
    """Returns a manifest with only what a policy considers."""
    selection = tuple(one.selection)
    return ImageManifest(
        one.image, "", one.log_index, 0, one.time_ms, 0, 0, "", selection, (), (), depends_on=one.depends_on
    )
