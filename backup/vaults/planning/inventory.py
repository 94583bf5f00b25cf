"""Summarizes a vault: base backups, restorable ranges, sizes and damage.

System tables and `--json` show these structs, so their field names are public. Times are in Unix milliseconds.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from msgspec import UNSET, Struct, UnsetType, structs

from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.manifest import ImageManifest, ImageSummary, summarize_image
from rewinddb.backup.vaults.format.plan import IdleMark, RestorableRange, missing_entries
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import DamagedLabel, Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents, lost_holds
from rewinddb.backup.vaults.planning.forks import lost_inherited_entries, with_predecessors
from rewinddb.backup.vaults.planning.restorable import Restorable, survey
from rewinddb.model.documents import Document
from rewinddb.server.host.disks import Lifetime, Storage, storage_of


class ListedImage(ImageSummary, frozen=True, kw_only=True):
    """`damage` says why the backup cannot be restored, if that is known."""

    held: bool = False
    damage: str | None = None


class ImageOutline(Document, frozen=True, kw_only=True):
    """What a retention policy considers of a base backup. `url` is set if it is at a predecessor's location."""

    image: str
    log_index: int
    time_ms: int
    selection: list[str] = []
    depends_on: str | None = None
    held: bool = False
    damage: str | None = None
    url: str | None = None


class ListedHistory(Struct, frozen=True):
    """One branch of a forked log, with the base backups that were taken after the fork."""

    history: str
    after_index: int
    last_index: int
    last_ms: int
    images: list[str]


class SelectionWindow(Struct, frozen=True):
    """The oldest time from which a selection can be restored up to the end of the log."""

    selection: list[str]
    since_ms: int


class ListedLog(Struct, frozen=True):
    """`missing` has the first and last entry of each gap that retention has not made, if there are any."""

    slices: int = 0
    bytes: int = 0
    first_index: int | None = None
    last_index: int | None = None
    missing: list[tuple[int, int]] | UnsetType = UNSET


class DamagedManifest(Struct, frozen=True):
    """A manifest, a segment or the erasure list that cannot be read, or a hold whose base backup is gone."""

    name: str
    why: str


class VaultListing(Struct, frozen=True, kw_only=True):
    url: str
    cluster_id: str | None = None
    encrypted: bool = False
    histories: list[ListedHistory] = []
    images: list[ListedImage] = []
    ranges: list[RestorableRange] = []
    reaches: list[SelectionWindow] = []
    log: ListedLog = ListedLog()
    stored_bytes: int = 0
    damaged: list[DamagedManifest] = []
    disks: list[str] | None = None  # those of the listing machine that hold the vault
    lifetime: Lifetime = Lifetime.PERMANENT  # of that storage
    inherited: list[ImageOutline] | UnsetType = UNSET  # the predecessors' backups from which its history continues

    def outlines(self) -> list[ImageOutline]:
        """Returns the base backups of the whole history, oldest first."""
        return [*(self.inherited or ()), *(_outline(one, one.held, one.damage) for one in self.images)]


def list_vault(vault: Vault, known_mark: IdleMark | None = None) -> VaultListing:
    """Summarizes a cluster's location. For `known_mark`, see `list_marks`. Raises VaultUnavailable."""
    restorable = survey(vault, list_contents(vault, known_mark))
    contents, label = restorable.contents, None
    with suppress(DamagedLabel):  # the backups may still be intact; `verify` reports the label
        label = vault.label()
    directory, joined = local_directory(vault.url), restorable
    if label is not None and "fork_index" in label:
        with suppress(UnknownKey):
            joined = replace(restorable, contents=with_predecessors(vault, contents))
    readable = (one for one in contents.segments if one.name not in contents.archived)
    missing = lost_inherited_entries(vault, joined.contents)
    missing += missing_entries(contents.images, readable, (), contents.expired_index)
    log = ListedLog(
        len(contents.segments),
        sum(segment.stored_bytes for segment in contents.segments),
        min((segment.first_index for segment in contents.segments), default=None),
        max((segment.last_index for segment in contents.segments), default=None),
        missing or UNSET,
    )
    damaged = [*restorable.unreadable_objects(), *lost_holds(vault, contents)]
    for part in joined.contents.inherited:
        damaged += lost_holds(part.vault, replace(joined.contents, held=part.held))
    storage = Storage([]) if directory is None else storage_of(Path(directory))
    return VaultListing(
        url=vault.url,
        cluster_id=None if label is None else label["cluster_id"],
        encrypted=vault.keyring.encrypts,
        histories=[
            ListedHistory(
                history.history,
                history.after_index,
                history.last_index,
                history.last_ms,
                [image.image for image in history.images if image.log_index > history.after_index],
            )
            for history in contents.histories
        ],
        images=[
            ListedImage(
                **structs.asdict(summarize_image(image)),
                held=image.image in contents.held,
                damage=restorable.obstacle(image.image) or None,
            )
            for image in contents.images
        ],
        ranges=joined.ranges(),
        reaches=[SelectionWindow(list(selection), since_ms) for selection, since_ms in joined.oldest_times().items()],
        log=log,
        stored_bytes=log.bytes + sum(image.stored_bytes for image in contents.images),
        damaged=[DamagedManifest(name, reason) for name, reason in damaged],
        disks=storage.disks,
        lifetime=storage.lifetime,
        inherited=list(_inherited_images(joined)) or UNSET,
    )


def _inherited_images(joined: Restorable) -> Iterator[ImageOutline]:
    for part in joined.contents.inherited:
        for one in joined.contents.images:
            if one.cluster_id == part.cluster_id:
                yield _outline(one, one.image in part.held, joined.contents.damage.get(one.image), part.vault.url)


def _outline(
    image: ImageManifest | ImageSummary, held: bool, damage: str | None, url: str | None = None
) -> ImageOutline:
    return ImageOutline(
        image=image.image,
        log_index=image.log_index,
        time_ms=image.time_ms,
        selection=list(image.selection),
        depends_on=image.depends_on,
        held=held,
        damage=damage,
        url=url,
    )
