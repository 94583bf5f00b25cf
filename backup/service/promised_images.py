"""Remembers which base backups a vault has had, so that the server notices when one vanishes.

The rows of `backups` do not suffice: they are trimmed, and no row describes a consolidated, copied or inherited backup.
So the leader records each listed backup in the catalog, which outlasts restarts and failovers. A record ends when its
backup is deleted on purpose, or is gone and no longer covered. Without a retention policy, only holds are promised.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.vaults.planning.inventory import ImageOutline
from rewinddb.model import documents
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Document, replace
from rewinddb.model.log.effect import Effect


class PromisedImage(Document, frozen=True, kw_only=True):
    """A base backup that a listing has shown.

    Attributes:
        place: Identifies the vault and its location at that time.
        is_lost: A later listing lacked it, and the vault had no record of its deletion.
    """

    place: str
    outline: ImageOutline
    is_lost: bool = False


PROMISED_IMAGES: Final = documents.Collection("promised_images", PromisedImage)


def promised_images(vault: VaultDocument, catalog: Catalog) -> list[PromisedImage]:
    """Returns the records of a vault at its current location."""
    place = _place(vault)
    return [one for one in PROMISED_IMAGES.all(catalog).values() if one.place == place]


def record_images(
    vault: VaultDocument, listed: Iterable[ImageOutline], lost: Iterable[ImageOutline], catalog: Catalog
) -> list[Effect]:
    """Returns the effects that replace a vault's records. They also delete those of moved or removed vaults."""
    place, current = _place(vault), set(map(_place, VAULTS.all(catalog).values()))
    records = {key: one for key, one in PROMISED_IMAGES.all(catalog).items() if one.place in current - {place}}
    for outlines, is_lost in ((lost, True), (listed, False)) if place in current else ():
        for one in (one for one in outlines if vault.retention or one.held):
            records[_key(vault, one.image)] = PromisedImage(place=place, outline=one, is_lost=is_lost)
    return PROMISED_IMAGES.changes(catalog, records)


def forget_images(vault: VaultDocument, images: Collection[str], catalog: Catalog) -> Iterator[Effect]:
    """Yields the effects that delete the records of backups that were deleted on purpose."""
    for one in promised_images(vault, catalog):
        if one.outline.image in images:
            yield PROMISED_IMAGES.delete(_key(vault, one.outline.image))


def change_holds(vault: VaultDocument, held: Mapping[str, bool], catalog: Catalog) -> Iterator[Effect]:
    """Yields the effects that record which of the named backups are held."""
    for one in promised_images(vault, catalog):
        if (is_held := held.get(one.outline.image, one.outline.held)) != one.outline.held:
            changed = replace(one, outline=replace(one.outline, held=is_held))
            yield PROMISED_IMAGES.put(catalog, _key(vault, one.outline.image), changed)


def _place(vault: VaultDocument) -> str:
    return f"{vault.id} {vault.added_s:.3f} {vault.url}"


def _key(vault: VaultDocument, image: str) -> str:
    return f"{vault.id}/{image}"
