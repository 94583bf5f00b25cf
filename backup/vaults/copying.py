"""Copies base backups and the archived log from one vault to another.

Objects are verified and copied in their stored, encrypted form, so both vaults need the same keys. A backup's manifest
is copied after its blocks, and after the backups that it depends on.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from rewinddb.backup.vaults.access import check_still_mounted
from rewinddb.backup.vaults.erasure_list import add_erasures, read_erasures
from rewinddb.backup.vaults.manifest import ImageBlock, ImageManifest, SliceName
from rewinddb.backup.vaults.sealing import digest, key_for
from rewinddb.backup.vaults.segment_ranges import covered_segments
from rewinddb.backup.vaults.vault import LABEL, NotInVault, Vault
from rewinddb.backup.vaults.vault_contents import (
    HOLDS,
    IMAGES,
    LOG,
    MARKS,
    VaultContents,
    known_damage,
    list_contents,
    list_segments,
    mark_name,
    record_expired_index,
    without_wrong_rows,
)
from rewinddb.backup.vaults.writable import WritableVault
from rewinddb.model.errors import UnfitArchive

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
) -> CopyResult:
    """Copies what the target lacks: the log, and all base backups or those in `images` with their chains.

    `running_since_ms` is the start time of a running backup. That one is left out, since the server may be writing it
    to the target. Raises UnfitArchive for a damaged object.
    """
    label = source.label()
    if label is None:
        raise UnfitArchive(f"{source.url} holds no {LABEL}: it is not a vault.")
    target.claim(label["cluster_id"], label.get("created_ms", 0))
    with check_still_mounted(target):
        add_erasures(target, read_erasures(source))  # first, so that no row is ever there without its erasure
        contents = without_wrong_rows(list_contents(source))
        requested = [
            image
            for image in contents.images
            if (images is None or image.image in images)
            and (running_since_ms is None or image.time_ms < running_since_ms)
        ]
        return _copy(source, target, progress, contents, requested)


def _copy(
    source: Vault,
    target: WritableVault,
    progress: Progress,
    contents: VaultContents,
    requested: Sequence[ImageManifest],
) -> CopyResult:
    existing = {name for directory in (IMAGES, LOG, MARKS, HOLDS) for name, _ in target.names(directory)}
    needed = {one.image: one for image in requested for one in image.chain}  # parents first
    chosen = [image for image in needed.values() if f"{IMAGES}/{image.image}/manifest" not in existing]
    names = [*map(mark_name, contents.marks), *(f"{HOLDS}/{image}" for image in contents.held)]
    names = [name for name in names if name not in existing]
    blocks = [block for image in chosen for block in image.blocks]
    existing -= _delete_differing(target, [block for block in blocks if block.name in existing], progress)
    total = sum(block.name not in existing for block in blocks) + len(chosen) + len(names)
    total += sum(segment.name not in existing for segment in contents.segments)
    objects = size = 0

    def copy(name: str, sha256: str | None = None) -> None:
        nonlocal objects, size
        stored = source.get_stored(name, sha256)
        content = source.get(name) if sha256 is None else b""  # unsealed so that damage is not copied
        key_for(name, stored, target.keyring)  # it must be readable with the target's keys
        try:
            target.put_stored(name, stored)
        except UnfitArchive:
            if sha256 is None and target.get(name) == content:
                return  # the target's own archiver stored the same content first, sealed differently
            raise
        target.read_back(name, stored)
        objects += 1
        size += len(stored)
        progress("objects", objects, total)

    for image in chosen:
        for block in image.blocks:
            if block.name not in existing:
                copy(block.name, block.sha256)
        copy(f"{IMAGES}/{image.image}/manifest")
    _copy_log(source, contents.segments, existing, copy)
    for name in names:
        with suppress(NotInVault):  # the mark was replaced, or the hold released, after the listing
            copy(name)
    if contents.expired_index and not any(name.startswith(f"{LOG}/") for name in existing):
        record_expired_index(target, contents.expired_index)  # a target that already had log follows its own retention
    problems = [f"{name} is not copied: {reason}" for name, reason in contents.damaged]
    return CopyResult(len(chosen), objects, size, (*problems, *_broken_chains(target, chosen)))


def _delete_differing(target: WritableVault, blocks: Sequence[ImageBlock], progress: Progress) -> set[str]:
    """Deletes those of the blocks that have other content in the target, and returns their names.

    A backup has the same name in every vault, but not the same blocks. One that failed in the target left its own.
    """
    deleted = set()
    for done, block in enumerate(blocks, 1):
        if digest(target.get_stored(block.name)) != block.sha256:
            target.delete(block.name)
            deleted.add(block.name)
        progress("files", done, len(blocks))
    return deleted


def _broken_chains(target: WritableVault, copied: Sequence[ImageManifest]) -> list[str]:
    """Describes the copied backups that depend on one which the target already had, but damaged."""
    names = {image.image for image in copied}
    if all(image.depends_on in names for image in copied if image.depends_on):
        return []
    contents = list_contents(target)
    damage = {name.split("/")[1]: reason for name, reason in contents.damaged}
    damage |= known_damage(target, contents, contents.images)
    return [f"{name} cannot be restored from {target.url}: {damage[name]}" for name in sorted(names & damage.keys())]


def _copy_log(
    source: Vault, segments: Sequence[SliceName], existing: Collection[str], copy: Callable[[str], None]
) -> None:
    """Copies the segments that the target lacks, or the merged ones that have replaced them since the listing."""
    done = set(existing)
    while segments:
        gone: dict[SliceName, NotInVault] = {}
        for segment in segments:
            if segment.name not in done:
                done.add(segment.name)
                try:
                    copy(segment.name)
                except NotInVault as error:
                    gone[segment] = error
        covers = covered_segments([*list_segments(source), *gone]) if gone else {}
        for segment, reason in gone.items():
            if segment.name not in covers or covers[segment.name].name == segment.name:
                raise reason
        segments = [covers[segment.name] for segment in gone]
