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
from rewinddb.backup.vaults.manifest import SliceName
from rewinddb.backup.vaults.sealing import key_for
from rewinddb.backup.vaults.segment_ranges import covered_segments
from rewinddb.backup.vaults.vault import LABEL, NotInVault, Vault
from rewinddb.backup.vaults.vault_contents import (
    HOLDS,
    IMAGES,
    LOG,
    MARKS,
    list_contents,
    list_segments,
    mark_name,
    record_expired_index,
)
from rewinddb.model.errors import UnfitArchive

Progress = Callable[[str, int, int], None]


@dataclass(frozen=True, slots=True)
class CopyResult:
    """What one run copied, not counting existing objects. `problems` describes what could not be copied."""

    images: int
    objects: int
    bytes: int
    problems: tuple[str, ...] = ()


def copy_vault(source: Vault, target: Vault, progress: Progress, images: Collection[str] | None = None) -> CopyResult:
    """Copies what the target lacks: the log, and all base backups or those in `images` with their chains.

    Raises UnfitArchive for a damaged object.
    """
    label = source.label()
    if label is None:
        raise UnfitArchive(f"{source.url} holds no {LABEL}: it is not a vault.")
    target.claim(label["cluster_id"], label.get("created_ms", 0))
    with check_still_mounted(target):
        add_erasures(target, read_erasures(source))  # first, so that no row is ever there without its erasure
        return _copy(source, target, progress, images)


def _copy(source: Vault, target: Vault, progress: Progress, images: Collection[str] | None) -> CopyResult:
    contents = list_contents(source)
    existing = {name for directory in (IMAGES, LOG, MARKS, HOLDS) for name, _ in target.names(directory)}
    requested = [image for image in contents.images if images is None or image.image in images]
    needed = {one.image: one for image in requested for one in image.chain}  # parents first
    chosen = [image for image in needed.values() if f"{IMAGES}/{image.image}/manifest" not in existing]
    names = [*map(mark_name, contents.marks), *(f"{HOLDS}/{image}" for image in contents.held)]
    names = [name for name in names if name not in existing]
    blocks = [block for image in chosen for block in image.blocks]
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
    problems = tuple(f"{name} is not copied: {reason}" for name, reason in contents.damaged)
    return CopyResult(len(chosen), objects, size, problems)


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
