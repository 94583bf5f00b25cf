"""Tracks which base backups each vault holds, from its latest listing and the backups taken since.

A backup counts only while a vault has it; a successful job does not prove that it still exists.
"""

from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import Struct, structs

from rewinddb.backup.service.documents import BACKUPS, VAULTS, BackupJob, StoredImage, VaultDocument
from rewinddb.backup.service.last_checks import MAX_AHEAD_S, LastCheck
from rewinddb.backup.service.promised_images import PromisedImage, promised_images, record_images
from rewinddb.backup.service.promises import Loss, find_losses, job_outline
from rewinddb.backup.service.vault_storage import Protection, judge_storage
from rewinddb.backup.vaults.format.vault_contents import limit_advice
from rewinddb.backup.vaults.lifecycle.retention import parse_policy
from rewinddb.backup.vaults.planning.inventory import ImageOutline, VaultListing
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row
from rewinddb.model.log.effect import Effect
from rewinddb.server.host.disks import Storage, storage_of
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp

LIST_INTERVAL_S: Final = 900.0
LIST_INTERVAL_PER_OBJECT_S: Final = 0.5
LIST_INTERVAL_PER_IMAGE_S: Final = 60.0  # each manifest is fetched
BLOCK_BYTES: Final = 1 << 20  # a typical block of a base backup, as stored


def listing_interval_s(listing: VaultListing | None) -> float:
    """Returns the time until a vault is listed again. It grows with the vault, so that the cost per hour does not."""
    if listing is None:
        return LIST_INTERVAL_S
    objects = listing.log.slices + (listing.stored_bytes - listing.log.bytes) / BLOCK_BYTES
    return max(LIST_INTERVAL_S, objects * LIST_INTERVAL_PER_OBJECT_S + len(listing.images) * LIST_INTERVAL_PER_IMAGE_S)


class Inventory(VaultListing, frozen=True, kw_only=True):
    """The field `inventory` of a row of `vaults`. A vault that is gone from its location has an empty listing."""

    seen: Timestamp


class VaultStatus(Struct, frozen=True, kw_only=True):
    """The read-only fields of a row of `vaults`. `gap` is the archive lag in seconds."""

    state: str
    error: str | None
    gap: float | None
    shipped_index: int | None
    inventory: Inventory | None
    servers: dict[str, str]
    storage: str | None
    storage_warning: str | None
    last_drill: LastCheck | None
    last_verification: LastCheck | None
    restore_problem: str | None


class _Entry(NamedTuple):
    """A listing and the time at which it started."""

    listing: VaultListing
    seen_ms: int
    is_missing: bool


class VaultInventory:
    """The contents of all vaults, as far as the leader knows them."""

    def __init__(self, documents: SystemDocuments) -> None:
        self._documents = documents
        self._entries: dict[str, _Entry] = {}  # by vault ID

    def record(self, vault: VaultDocument, listing: VaultListing | None, began_ms: int) -> None:
        """Caches a listing, unless one that started later is already cached. None means that the vault is gone."""
        known = self._entries.get(vault.id)
        if known is None or known.seen_ms <= began_ms:
            self._entries[vault.id] = _Entry(listing or VaultListing(url=vault.url), began_ms, listing is None)

    def clear(self) -> None:
        self._entries.clear()

    def listing(self, vault: VaultDocument) -> VaultListing | None:
        """Returns a vault's latest listing, or None if it has not been listed at its current location."""
        entry = self._current(vault)
        return None if entry is None else entry.listing

    def is_missing(self, vault: VaultDocument) -> bool:
        """Whether the last listing did not find the vault. It may only be unmounted, so its backups are not lost."""
        entry = self._current(vault)
        return entry is not None and entry.is_missing

    def of(self, vault_id: str) -> Inventory | None:
        """Returns None until the vault has been listed."""
        entry = self._entries.get(vault_id)
        return None if entry is None else Inventory(**structs.asdict(entry.listing), seen=Timestamp.at(entry.seen_ms))

    def protection(self, vault_id: str, data_dir: Path) -> Protection:
        """Judges a vault's storage, which is unknown until the vault has been listed."""
        vault = self._documents.all(VAULTS).get(vault_id)
        listing = None if vault is None else self.listing(vault)
        if vault is None or listing is None or listing.disks is None:
            return Protection()
        return judge_storage(vault.name, Storage(listing.disks, listing.lifetime), storage_of(data_dir))

    def newest_s(self, vault: VaultDocument) -> float | None:
        """Returns the time of a vault's newest intact backup of the whole server, or None."""
        since_s, times = vault.added_s, []
        if (entry := self._current(vault)) is not None:
            since_s = entry.seen_ms / 1000
            times = [image.time_ms / 1000 for image in entry.listing.images if not (image.selection or image.damage)]
        times += [
            finished_s for job, _, finished_s in self._stored(vault) if job.is_whole_server and finished_s >= since_s
        ]
        latest_s = self._documents.now_ms() / 1000 + MAX_AHEAD_S
        return max((time_s for time_s in times if time_s <= latest_s), default=None)

    def restorable_until(self, vault: VaultDocument) -> int | None:
        """Returns the entry after which a vault has lost part of its log, unless a later backup has made up for it."""
        entry = self._current(vault)
        if entry is None or not entry.listing.ranges or vault.missing:
            return None
        restorable = max(found.last_index for found in entry.listing.ranges)
        is_repaired = any(job.is_whole_server and at_s >= entry.seen_ms / 1000 for job, _, at_s in self._stored(vault))
        return restorable if restorable < (entry.listing.log.last_index or 0) and not is_repaired else None

    def lacks_base(self, vault: VaultDocument) -> bool:
        """Whether a vault is not known to have a whole-server backup from which its log leads to the present."""
        return bool(vault.missing) or self.newest_s(vault) is None or self.restorable_until(vault) is not None

    def age_s(self) -> float | None:
        """Returns the age of the newest whole-server backup in any vault, or None."""
        times = [self.newest_s(vault) for vault in self._documents.all(VAULTS).values()]
        newest_s = max((time_s for time_s in times if time_s is not None), default=None)
        return None if newest_s is None else max(self._documents.now_ms() / 1000 - newest_s, 0.0)

    def lost(self, vault: VaultDocument) -> list[tuple[BackupJob, StoredImage]]:
        """Returns the backups that are missing from a vault although they were not expired."""
        entry = self._current(vault)
        return [] if entry is None or entry.is_missing else self.absent(vault, entry.listing, entry.seen_ms)

    def absent(self, vault: VaultDocument, listing: VaultListing, began_ms: int) -> list[tuple[BackupJob, StoredImage]]:
        """Returns the backups that would count as lost if this listing were recorded."""
        listed = {image.image for image in listing.images}
        return [
            (job, image)
            for job, image, finished_s in self._stored(vault)
            if finished_s < began_ms / 1000 and image.image not in listed
        ]

    def vanished(self, vault: VaultDocument) -> list[ImageOutline]:
        """Returns the missing backups that a vault has had since it was added, with or without a row of `backups`."""
        if (listing := self.listing(vault)) is None or self.is_missing(vault):
            return []
        found = {
            image.image: job_outline(job, image)
            for job, image in self.lost(vault)
            if job.finished and job.finished.epoch_time >= vault.added_s
        }
        found |= {one.outline.image: one.outline for one in self.unlisted(vault, listing) if one.is_lost}
        return list(found.values())

    def unlisted(self, vault: VaultDocument, listing: VaultListing) -> list[PromisedImage]:
        """Returns the backups that an earlier listing has shown, and that this one lacks."""
        listed = {one.image for one in (*listing.images, *(listing.inherited or ()))}
        return [one for one in promised_images(vault, self._documents.catalog()) if one.outline.image not in listed]

    def promise_effects(
        self, vault_id: str, listing: VaultListing, checked: Collection[str], catalog: Catalog
    ) -> list[Effect]:
        """Returns the effects that record a listing's backups, if it is still the latest.

        `checked` names the `unlisted` backups whose records would be gone by now had they been deleted on purpose.
        """
        if (vault := VAULTS.get(catalog, vault_id)) is None or self.listing(vault) is not listing:
            return []
        present, lost = listing.outlines(), list[ImageOutline]()
        for one in self.unlisted(vault, listing):
            (lost if one.is_lost or one.outline.image in checked else present).append(one.outline)
        covered = {one.image for one in self._find_losses(vault, listing, lost)}
        return record_images(vault, present, (one for one in lost if one.image in covered), catalog)

    def losses(self, vault: VaultDocument) -> list[Loss]:
        """Returns what a vault cannot restore although its policy or a hold covers it."""
        if (listing := self.listing(vault)) is None:
            return []
        losses = self._find_losses(vault, listing, self.vanished(vault))
        return [Loss(one.image, limit_advice(one.description, vault.name)) for one in losses]

    def has_lost_all(self, vault: VaultDocument) -> bool:
        """Whether a vault had whole-server backups and has none now."""
        return self.newest_s(vault) is None and any(job.is_whole_server for job, _ in self.lost(vault))

    def mark_lost(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Yields the rows of `backups`, with `lost` set on the images that are missing from their vault."""
        vaults = self._documents.all(VAULTS).values()
        lost = {(image.vault, image.image) for vault in vaults for _, image in self.lost(vault)}
        for row in rows:
            images = [{**one, "lost": True} if (one["vault"], one["image"]) in lost else one for one in row["images"]]
            yield {**row, "images": images}

    def _find_losses(self, vault: VaultDocument, listing: VaultListing, lost: list[ImageOutline]) -> Iterator[Loss]:
        return find_losses(listing, lost, parse_policy(vault.retention or {}), self._documents.now_ms())

    def _current(self, vault: VaultDocument) -> _Entry | None:
        entry = self._entries.get(vault.id)
        return entry if entry is not None and entry.seen_ms / 1000 >= vault.added_s else None

    def _stored(self, vault: VaultDocument) -> Iterator[tuple[BackupJob, StoredImage, float]]:
        """Yields (job, image, time of completion) for each backup stored at this location and not expired since."""
        for job in self._documents.all(BACKUPS).values():
            for image in job.images:
                if job.finished and (image.vault, image.url) == (vault.name, vault.url) and not image.expired:
                    yield job, image, job.finished.epoch_time
