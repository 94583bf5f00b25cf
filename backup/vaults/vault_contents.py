"""Lists the contents of a vault: base backups, archived log segments, marks and holds."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from rewinddb.backup.vaults.histories import LogHistory, find_histories
from rewinddb.backup.vaults.manifest import (
    ArchivedSegment,
    ImageManifest,
    SliceName,
    decode,
    decode_segment,
    parse_segment_name,
)
from rewinddb.backup.vaults.plan import IdleMark
from rewinddb.backup.vaults.sealing import MAGIC, MIN_OBJECT_BYTES, UnknownKey, digest, key_for, unseal
from rewinddb.backup.vaults.vault import NotInVault, Vault
from rewinddb.model.clock_steps import ClockStep
from rewinddb.model.errors import UnfitArchive

IMAGES = "images"
LOG = "log"
HOLDS = "holds"
MARKS = "marks"
EXPIRED = "expired"

_IS_INDEX = re.compile(r"[0-9a-f]{16}\Z")


def _identity(image: ImageManifest) -> ImageManifest:
    return image


@dataclass(frozen=True, slots=True)
class VaultContents:
    """One listing of a vault.

    Attributes:
        damaged: (name, reason) of each unreadable manifest.
        truncated: segments whose objects are too small to be valid.
        sizes: object name -> size, for all blocks and manifests.
        expired_index: retention has deleted the log after held backups up to this index.
    """

    images: tuple[ImageManifest, ...]
    segments: tuple[SliceName, ...]
    held: frozenset[str]
    marks: tuple[IdleMark, ...]
    damaged: tuple[tuple[str, str], ...]
    truncated: tuple[SliceName, ...] = ()
    sizes: Mapping[str, int] = field(default_factory=dict)
    expired_index: int = 0
    histories: tuple[LogHistory, ...] = ()  # empty unless the log has forked
    clock_steps: tuple[ClockStep, ...] = ()  # in addition to those recorded in base backups (see `clock_jumps`)
    has_all_clock_steps: bool = False  # whether the known clock steps are complete
    describe: Callable[[ImageManifest], ImageManifest] = _identity
    """Fills in a manifest's catalog and tables, which the listing of a server's checkpoints omits."""

    def without(self, images: Collection[str]) -> VaultContents:
        """Returns the contents without the named base backups."""
        return replace(self, images=tuple(image for image in self.images if image.image not in images))


def list_contents(vault: Vault) -> VaultContents:
    """Reads all manifests and lists the log. Raises VaultUnavailable, or UnknownKey if no manifest can be decrypted.

    The order of the reads matters because of concurrent writes. Marks are read before the log, so they never point past
    its end. The expiry index is read after it, so it accounts for any deleted segments.
    """
    images, damaged = [], []
    locked: UnknownKey | None = None
    sizes = dict(vault.names(IMAGES))
    for name in sizes:
        if name.endswith("/manifest"):
            try:
                images.append(read_manifest(vault, name.split("/")[1]))
            except NotInVault:
                continue  # deleted since it was listed
            except UnfitArchive as error:
                damaged.append((name, str(error)))
                locked = error if isinstance(error, UnknownKey) else locked
    if locked is not None and not images:
        raise locked
    marks = list_marks(vault)
    images.sort(key=lambda image: (image.log_index, image.image))
    found = list_segments(vault)
    segments = tuple(segment for segment in found if not is_truncated(segment))
    return VaultContents(
        tuple(images),
        segments,
        frozenset(name.split("/")[1] for name, _ in vault.names(HOLDS)),
        marks,
        tuple(damaged),
        tuple(segment for segment in found if is_truncated(segment)),
        sizes,
        expired_index(vault),
        find_histories(images, segments, partial(read_segment, vault)),
    )


def missing_blocks(vault: Vault, contents: VaultContents, image: ImageManifest) -> Iterator[str]:
    """Yields a message for each block of a base backup that is missing or has the wrong size."""
    for block in (block for table in image.tables for block in table.blocks):
        size = contents.sizes.get(block.name)
        if size is None:
            if not vault.exists(block.name):  # listings are not atomic: the block may have been added during this one
                yield f"{block.name} is missing, which the image {image.image} needs"
        elif size != block.stored_bytes:
            yield f"{block.name} has {size} bytes; its manifest says {block.stored_bytes}"


def unfinished_images(contents: VaultContents) -> list[str]:
    """Returns the base backups that have blocks but no manifest, because they are running or were interrupted."""
    begun = {name.split("/")[1] for name in contents.sizes if name.count("/") > 1}
    return sorted(image for image in begun if manifest_name(image) not in contents.sizes)


def list_marks(vault: Vault) -> tuple[IdleMark, ...]:
    """Lists the marks in a vault: objects named marks/<index>-<time>, both in hex."""
    found = []
    for name, _ in vault.names(MARKS):
        index, _, time_ms = name.removeprefix(f"{MARKS}/").partition("-")
        try:
            found.append(IdleMark(int(index, 16), int(time_ms, 16)))
        except ValueError:
            continue  # a foreign file
    return tuple(found)


def expired_index(vault: Vault) -> int:
    """Returns the index up to which retention deleted the log after held backups (expired/<index in hex>)."""
    numbers = (name.removeprefix(f"{EXPIRED}/") for name, _ in vault.names(EXPIRED))
    return max((int(number, 16) for number in numbers if _IS_INDEX.match(number)), default=0)


def record_expired_index(vault: Vault, index: int) -> None:
    """Records a new `expired_index` and removes lower ones."""
    before = [name for name, _ in vault.names(EXPIRED)]
    name = f"{EXPIRED}/{index:016x}"
    if name not in before:
        vault.put(name, b"")
    for old in before:
        if old < name:
            vault.delete(old)


def mark_name(mark: IdleMark) -> str:
    return f"{MARKS}/{mark.index:016x}-{mark.time_ms:012x}"


def list_segments(vault: Vault) -> tuple[SliceName, ...]:
    """Lists the archived segments in log order."""
    found = (parse_segment_name(name, size) for name, size in vault.names(LOG))
    return tuple(sorted((segment for segment in found if segment is not None), key=lambda segment: segment.first_index))


def is_truncated(segment: SliceName) -> bool:
    """Whether a segment's object is too small to be valid, as after an interrupted copy."""
    return segment.stored_bytes < MIN_OBJECT_BYTES


def check_keys(vault: Vault) -> None:
    """Raises UnknownKey if the vault's newest object is encrypted with a key that is not in the keyring.

    Called before writing, because the holder of the vault's key could not read the new objects.
    """
    newest = sorted(list_segments(vault), key=lambda segment: segment.last_index, reverse=True)
    names = [segment.name for segment in newest if not is_truncated(segment)]
    for name in names or sorted((name for name, _ in vault.names(IMAGES) if name.endswith("/manifest")), reverse=True):
        with suppress(NotInVault):  # merged or deleted since it was listed
            stored = vault.get_stored(name)
            if stored.startswith(MAGIC) and len(stored) >= MIN_OBJECT_BYTES:
                key_for(name, stored, vault.keyring)
                return


def manifest_name(image: str) -> str:
    return f"{IMAGES}/{image}/manifest"


def read_manifest(vault: Vault, image: str) -> ImageManifest:
    name = manifest_name(image)
    manifest = decode(vault.get(name), name)
    if manifest.image != image:
        raise UnfitArchive(f"The manifest {name} belongs to the image {manifest.image}.")
    return manifest


def is_stored_as(vault: Vault, manifest: ImageManifest, sha256: str) -> bool:
    """Whether the stored manifest has the hash `sha256` and equals `manifest`."""
    name = manifest_name(manifest.image)
    stored = vault.get_stored(name)
    return digest(stored) == sha256 and decode(unseal(name, stored, vault.keyring), name) == manifest


def read_segment(vault: Vault, segment: SliceName) -> ArchivedSegment:
    return decode_segment(vault.get(segment.name), segment)
