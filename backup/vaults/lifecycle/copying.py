"""Copies base backups and the archived log from one vault to another.

Objects are verified and copied in their stored form, so the target needs the source's keys. Unencrypted ones are sealed
with the target's key, if it has one. A backup's manifest is copied after its blocks, and after the backups that it
depends on. Damage in the source is reported, and stops only the copying of what needs the damaged object.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from rewinddb.backup.vaults.format.access import check_still_mounted
from rewinddb.backup.vaults.format.erasure_list import add_erasures, read_erasures
from rewinddb.backup.vaults.format.manifest import ImageBlock, ImageManifest, SliceName, decode, encode
from rewinddb.backup.vaults.format.sealing import MIN_OBJECT_BYTES, UnknownKey, digest, key_for, reseal, seal, unseal
from rewinddb.backup.vaults.format.segment_ranges import covered_segments
from rewinddb.backup.vaults.format.vault import LABEL, NotInVault, ObjectArchived, Vault
from rewinddb.backup.vaults.format.vault_contents import (
    HOLDS,
    IMAGES,
    LOG,
    MARKS,
    VaultContents,
    dependency_problem,
    finished_name,
    list_contents,
    list_segments,
    manifest_name,
    mark_name,
    noting_start,
    record_expired_index,
    without_wrong_rows,
    wrong_entries_name,
)
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.tombstones import TOMBSTONES
from rewinddb.backup.vaults.planning.restorable import Restorable, survey
from rewinddb.backup.vaults.planning.successors import parse_ancestry
from rewinddb.model.errors import UnfitArchive

log = logging.getLogger("rewinddb.backup")

Progress = Callable[[str, int, int], None]


@dataclass(frozen=True, slots=True)
class CopyResult:
    """What one run copied, not counting existing objects. `problems` describes what could not be copied."""

    images: int
    objects: int
    bytes: int
    problems: tuple[str, ...] = ()


def copy_vault(
    source: Vault,
    target: WritableVault,
    progress: Progress,
    images: Collection[str] | None = None,
    running_since_ms: int | None = None,
    list_source: Callable[[Vault], VaultContents] = list_contents,
) -> CopyResult:
    """Copies what the target lacks: the log, and all base backups or those in `images` with their chains.

    `running_since_ms` is the start time of a running backup. That one is left out, since the server may be writing it
    to the target. Raises UnfitArchive if the source's erasure list is damaged, or if the target is unreliable.
    """
    label = source.label()
    if label is None:
        raise UnfitArchive(f"{source.url} holds no {LABEL}: it is not a vault.")
    target.claim(label["cluster_id"], label.get("created_ms", 0), parse_ancestry(label))
    with check_still_mounted(target):
        add_erasures(target, read_erasures(source))  # first, so that no row is ever there without its erasure
        contents = without_wrong_rows(list_source(source))
        named = (image for image in contents.images if images is None or image.image in images)
        requested = [image for image in named if running_since_ms is None or image.time_ms < running_since_ms]
        needed = {one.image: one for image in requested for one in image.chain}  # parents first
        return _Copier(source, target, progress).run(replace(contents, images=tuple(needed.values())))


class _Unreadable(Exception):
    """An object of the source is damaged or missing."""


class _Copier:
    def __init__(self, source: Vault, target: WritableVault, progress: Progress) -> None:
        self._source = source
        self._target = target
        self._progress = progress
        self._existing = {name: size for one in (IMAGES, LOG, MARKS, HOLDS) for name, size in target.names(one)}
        self._left_out: dict[str, str] = {}  # object name -> reason
        self._objects = self._bytes = self._total = 0

    def run(self, contents: VaultContents) -> CopyResult:
        existing, had_log = self._existing, any(name.startswith(f"{LOG}/") for name in self._existing)
        chosen = [image for image in contents.images if manifest_name(image.image) not in existing]
        blocks = [block for image in chosen for block in (*image.blocks, *image.index_blocks)]
        for segment in contents.segments:
            if existing.get(segment.name, MIN_OBJECT_BYTES) < MIN_OBJECT_BYTES:  # truncated, and so of no use
                self._target.delete(segment.name)
                del existing[segment.name]
        markers = [*map(mark_name, contents.marks), *(f"{HOLDS}/{image}" for image in contents.held)]
        markers += [name for one in contents.images if (name := wrong_entries_name(one.image)) in contents.sizes]
        markers = [name for name in markers if name not in existing]
        self._total = len(chosen) + len(markers) + sum(block.name not in existing for block in blocks)
        self._total += sum(segment.name not in existing for segment in contents.segments)
        self._copy_log(contents.segments)  # first: a backup without the log after it would look like a loss
        copied = sum([self._copy_image(image, finished_name(image.image) in contents.sizes) for image in chosen])
        for name in markers:
            image = name.removeprefix(f"{HOLDS}/")
            if image == name or self._target.exists(manifest_name(image)):  # a hold alone would report a loss
                self._copy_marker(name)
        if contents.expired_index and not had_log:  # a target that already had log follows its own retention
            record_expired_index(self._target, contents.expired_index)
        return CopyResult(copied, self._objects, self._bytes, tuple(self._problems(contents)))

    def _copy_image(self, image: ImageManifest, is_marked_finished: bool) -> bool:
        """Returns False if the base backup is left out."""
        name = manifest_name(image.image)
        if image.depends_on is not None and manifest_name(image.depends_on) in self._left_out:
            self._left_out[name] = dependency_problem(image.image, image.depends_on)
            return False
        with noting_start(self._target, image.image):
            try:
                copies = {block.name: self._copy_block(block) for block in image.blocks}
                stored = self._read(name)
                if decode(unseal(name, stored, self._source.keyring), name) != image:
                    raise _Unreadable("it was consolidated meanwhile")
            except _Unreadable as error:
                self._left_out[name] = str(error)
                self._target.discard(*(block.name for block in image.blocks))
                return False
            for block in image.index_blocks:
                try:
                    copies[block.name] = self._copy_block(block)
                except _Unreadable as error:
                    log.warning("%s is not copied, so a restore rebuilds that index: %s", block.name, error)
            if (copy := _with_blocks(image, copies)) != image:
                stored = seal(name, encode(copy), self._target.keyring, self._target.level).stored
            self._target.discard(f"{TOMBSTONES}/{image.image}")  # the target may have had it before
            self._store(name, stored)
            if is_marked_finished:
                self._target.put_marker(finished_name(image.image))
        return True

    def _copy_block(self, block: ImageBlock) -> ImageBlock:
        """Returns the block as the target stores it.

        The target may have an object of that name from an interrupted copy. It may also have other rows there: a backup
        has the same name in every vault, but not the same blocks, and one that failed in the target left its own.
        """
        target, name = self._target, block.name
        found = target.get_stored(name) if name in self._existing else None
        if found is not None:
            self._progress("objects", self._objects, self._total)
            if target.accepts(found) and digest(found) == block.sha256:
                return block
        original = self._read(name, block.sha256)
        if found is not None:
            with suppress(UnfitArchive):
                is_resealed = target.accepts(found) and not target.accepts(original)
                if is_resealed and unseal(name, found, target.keyring) == unseal(name, original, target.keyring):
                    return replace(block, stored_bytes=len(found), sha256=digest(found))
            target.delete(name)
            self._total += 1
        stored = self._store(name, original)
        return block if stored is original else replace(block, stored_bytes=len(stored), sha256=digest(stored))

    def _copy_log(self, segments: Sequence[SliceName]) -> None:
        """Copies the segments that the target lacks, or the merged ones that have replaced them since the listing."""
        done = set(self._existing)
        while segments:
            unreadable: dict[SliceName, str] = {}
            for segment in segments:
                if segment.name not in done:
                    done.add(segment.name)
                    try:
                        self._store(segment.name, self._read(segment.name))
                    except _Unreadable as error:
                        unreadable[segment] = str(error)
            listed = {one.name: one for one in (*list_segments(self._source), *unreadable)} if unreadable else {}
            covers = covered_segments(listed.values())
            self._left_out |= {one.name: reason for one, reason in unreadable.items() if one.name not in covers}
            segments = [covers[one.name] for one in unreadable if one.name in covers]

    def _copy_marker(self, name: str) -> None:
        """Copies a mark or a hold. Only its name counts, so a damaged one is written again."""
        try:
            self._store(name, self._read(name))
        except _Unreadable:
            if self._source.exists(name):  # otherwise it was replaced or released after the listing
                self._store(name, seal(name, b"", self._target.keyring).stored)

    def _read(self, name: str, sha256: str | None = None) -> bytes:
        """Returns the verified bytes of an object in the source."""
        try:
            stored = self._source.get_stored(name, sha256)
            if sha256 is None:
                unseal(name, stored, self._source.keyring)
        except (NotInVault, ObjectArchived, UnfitArchive) as error:
            raise _Unreadable(str(error)) from error
        return stored

    def _store(self, name: str, stored: bytes) -> bytes:
        """Stores an object of the source, and returns its bytes as they were sent to the target."""
        target = self._target
        if not target.accepts(stored):
            stored = reseal(name, stored, target.keyring).stored
        try:
            key_for(name, stored, target.keyring)
        except UnknownKey as error:
            raise UnknownKey(
                f"The destination {target.url} lacks the key with which the source has encrypted {name}.",
                "A copy is never decrypted, so give the destination a key file or passphrase with the source's keys.",
            ) from error
        try:
            target.put_stored(name, stored)
        except UnfitArchive:
            if not name.startswith(f"{IMAGES}/") and target.get(name) == unseal(name, stored, target.keyring):
                return stored  # the target's own archiver stored the same content first, sealed differently
            raise
        target.read_back(name, stored)
        self._objects += 1
        self._bytes += len(stored)
        self._progress("objects", self._objects, self._total)
        return stored

    def _problems(self, contents: VaultContents) -> Iterator[str]:
        """Describes what was left out, and what else the source restores but the target does not."""
        url, copy = self._target.url, survey(self._target)
        truncated = {one.name: "it is truncated" for one in contents.truncated if one.name not in self._existing}
        for name, reason in (dict(contents.damaged) | truncated | self._left_out).items():
            if not name.startswith(f"{IMAGES}/") or copy.obstacle(name.split("/")[1]):
                yield f"{name} is not copied: {reason}"
        left_out = [image.image for image in contents.images if manifest_name(image.image) in self._left_out]
        segments = [segment for segment in contents.segments if segment.name in self._left_out]
        original = Restorable(replace(contents, histories=()), None).after_deleting(left_out, segments)
        damaged = {one.image: reason for one in original.contents.images if (reason := copy.obstacle(one.image))}
        for name, reason in damaged.items():
            yield f"{name} cannot be restored from {url}: {reason}; delete it there, and copy again"
        for first, last in () if damaged else original.lacking_in(copy):
            yield f"the log indexes {first} to {last} cannot be restored from {url}"


def _with_blocks(image: ImageManifest, copies: Mapping[str, ImageBlock]) -> ImageManifest:
    """Returns a manifest that describes the copies of its blocks."""

    def copied(blocks: Sequence[ImageBlock]) -> tuple[ImageBlock, ...]:
        return tuple(copies.get(block.name, block) for block in blocks)

    tables = []
    for table in image.tables:
        indexes = tuple(replace(index, blocks=copied(index.blocks)) for index in table.indexes)
        tables.append(replace(table, blocks=copied(table.blocks), indexes=indexes))
    return replace(image, tables=tuple(tables), receipts=copied(image.receipts))
