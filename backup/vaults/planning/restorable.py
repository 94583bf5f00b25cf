"""Decides what can be restored from a vault, given all the damage that is known without reading rows.

Invariant: listings, restores, checks, retention and copies all ask this module, so they agree. `plan` does the
arithmetic on base backups and segments, and knows nothing of damage.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.erasure_list import ERASURES, read_erasures
from rewinddb.backup.vaults.format.manifest import BaseState, ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import (
    LogEndsEarly,
    LogGap,
    ReplayPlan,
    RestorableRange,
    StopPoint,
    covers,
    oldest_restorable_times,
    plan_between,
    plan_restore,
    restorable_ranges,
)
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.errors import UnfitArchive


class NotRestorable(UnfitArchive):
    """A base backup that was just written lacks objects, or a backup that it depends on."""


def plan_target(
    contents: vault_contents.HistoryListing, stop: StopPoint, requested: Collection[str] = ()
) -> ReplayPlan:
    """Plans a restore from an intact base backup if one reaches as far. Raises the errors of `plan_restore`.

    Otherwise the damaged one is tried. Its blocks are checked as they are read, and the restore may not need them all.
    """
    plan = plan_restore(contents.images, contents.segments, stop, contents.marks, requested)
    if plan.image.image in contents.damage and (older := older_base(contents, plan, contents.damage)) is not None:
        with suppress(LogGap, LogEndsEarly):
            return plan_restore([older], contents.segments, stop, contents.marks, requested)
    return plan


def older_base(contents: vault_contents.HistoryListing, plan: ReplayPlan, without: Collection[str]) -> BaseState | None:
    """Returns the newest base backup that has a plan's tables and reaches its end without the named backups."""
    segments = _intact_segments(contents, contents.segments)
    for image in reversed(contents.without(without).images):
        is_older = covers(image.selection, plan.image.selection) and image.log_index <= plan.image.log_index
        if is_older and plan_between(image, segments, plan.last_index):
            return image
    return None


def skipped_images(contents: vault_contents.HistoryListing, plan: ReplayPlan) -> dict[str, str]:
    """Returns the damaged base backups from which a plan would otherwise have started, with reasons."""
    return {
        image.image: contents.damage[image.image]
        for image in contents.images
        if image.image in contents.damage
        and plan.image.log_index < image.log_index <= plan.last_index
        and covers(image.selection, plan.image.selection)
    }


def _intact_segments(contents: vault_contents.HistoryListing, segments: Iterable[SliceName]) -> list[SliceName]:
    unreadable = contents.damaged_segments | contents.archived
    return [segment for segment in segments if segment.name not in unreadable]


@dataclass(frozen=True, slots=True)
class Restorable:
    """What a listing promises. `refusal` is the error that stops every restore: the erasure list is unreadable."""

    contents: vault_contents.VaultContents
    refusal: UnfitArchive | None

    def ranges(self) -> list[RestorableRange]:
        """Returns the recovery targets of the whole server, for each history of a forked log."""
        contents = self.contents
        logs = [(history.images, history.segments) for history in contents.histories]
        return [
            self._extend_to_idle_mark(found)
            for images, segments in logs or [(contents.images, contents.segments)]
            for found in restorable_ranges(self._intact(images), _intact_segments(contents, segments))
        ]

    def oldest_times(self) -> dict[tuple[str, ...], int]:
        """Maps each selection to the oldest time from which it can be restored up to the end of the log."""
        contents = self.contents
        return oldest_restorable_times(self._intact(contents.images), _intact_segments(contents, contents.segments))

    def plan_latest(self) -> ReplayPlan:
        """Plans the restore of the latest state. Raises `refusal` or the errors of `plan_restore`."""
        if self.refusal is not None:
            raise self.refusal
        return plan_target(vault_contents.without_wrong_rows(self.contents), StopPoint(newest=True))

    def obstacle(self, image: str) -> str:
        """Returns the reason why a base backup cannot be restored, or ""."""
        contents = self.contents
        if self.refusal is not None:
            return self.refusal.message
        if any(one.image == image for one in contents.images):
            return contents.damage.get(image, "")
        return dict(contents.damaged).get(vault_contents.manifest_name(image), "it is not in the vault")

    def unreadable_objects(self) -> Iterator[tuple[str, str]]:
        """Yields (name, reason) for the known damage, except in the blocks of base backups."""
        contents = self.contents
        if self.refusal is not None:
            yield ERASURES, str(self.refusal)
        yield from contents.damaged
        for segment in contents.segments:
            if segment.name in contents.damaged_segments:
                yield segment.name, "it failed a check; `rewinddb verify` reports the details"
        if archived := [one.name for one in contents.segments if one.name in contents.archived]:
            yield archived[-1], f"{archived[-1]} {vault_contents.IS_ARCHIVED}"

    def after_deleting(self, images: Collection[str], segments: Collection[SliceName] = ()) -> Restorable:
        gone, contents = set(segments), self.contents.without(images)
        return replace(self, contents=replace(contents, segments=tuple(s for s in contents.segments if s not in gone)))

    def lacking_in(self, other: Restorable, since_index: int = 0) -> Iterator[tuple[int, int]]:
        """Yields the (first, last) log indexes from `since_index` on that are restorable here, but not in `other`."""
        others = IndexRanges((found.first_index, found.last_index) for found in other.ranges())
        return (gap for own in self.ranges() for gap in others.gaps(max(own.first_index, since_index), own.last_index))

    def _intact(self, images: Iterable[ImageManifest]) -> list[ImageManifest]:
        return [] if self.refusal else [image for image in images if image.image not in self.contents.damage]

    def _extend_to_idle_mark(self, found: RestorableRange) -> RestorableRange:
        """Extends a range to the latest time at which its last entry is known to have been the last."""
        idle_times = (mark.time_ms for mark in self.contents.marks if mark.index == found.last_index)
        return replace(found, last_ms=max([found.last_ms, *idle_times]))


def survey(vault: Vault, contents: vault_contents.VaultContents | None = None) -> Restorable:
    """Lists a vault, unless `contents` are given, and reads its erasure list. Raises the errors of `list_contents`."""
    contents = contents or vault_contents.list_contents(vault)
    try:
        read_erasures(vault)
    except UnfitArchive as error:
        return Restorable(contents, error)
    return Restorable(contents, None)


def has_backup_since(vault: Vault, log_index: int) -> bool:
    """Whether an intact backup of the whole server includes that entry, so that later targets need no earlier log."""
    contents = vault_contents.list_contents(vault)
    intact = (image for image in contents.images if image.image not in contents.damage)
    return any(image.is_whole_server and image.log_index >= log_index for image in intact)


def confirm_written(vault: Vault, image: ImageManifest) -> None:
    """Raises NotRestorable unless the vault has a base backup and its chain in full. Lists nothing else."""
    if reason := Restorable(vault_contents.list_chain(vault, image), None).obstacle(image.image):
        raise NotRestorable(
            f"The new base backup {image.image} cannot be restored from {vault.url}: {reason}.",
            "Its objects may have been deleted meanwhile. Run the command again.",
        )
