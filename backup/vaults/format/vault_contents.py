"""Lists the contents of a vault: base backups, archived log segments, marks and holds."""

import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple, Self

from rewinddb.backup.stores.store import ArchivedSize
from rewinddb.backup.vaults.format.chains import dependants, link_chains
from rewinddb.backup.vaults.format.histories import LogHistory, find_histories
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    BaseState,
    ImageManifest,
    SliceName,
    decode,
    decode_segment,
    parse_segment_name,
)
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.prefetch import ListedObject, prefetching
from rewinddb.backup.vaults.format.sealing import MAGIC, MIN_OBJECT_BYTES, UnknownKey, digest, key_for, unseal
from rewinddb.backup.vaults.format.vault import NotInVault, ObjectArchived, Vault, reading
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.clock_steps import ClockStep
from rewinddb.operating_system.os_calls import wall_seconds

IMAGES = "images"
LOG = "log"
HOLDS = "holds"
MARKS = "marks"
EXPIRED = "expired"
DAMAGED = "damaged"  # holds an empty object under the name of each segment that failed a check
FINISHED = "finished"  # an empty object written after a manifest and deleted before it, so that its loss shows
BEGUN = "begun-"  # likewise, with the time in hex, while a backup is written that is named after an earlier time
DAMAGED_FILES = "damaged-files"  # an empty object beside a manifest: one of the backup's blocks failed a check
DAMAGED_ROWS = "damaged-rows"  # likewise: its blocks are intact, but do not yield the right rows
MAX_MARKS = 100  # only the newest counts, but a store that refuses deletions keeps them all
IS_ARCHIVED = "is in a storage class that needs a restore request"

_IS_INDEX = re.compile(r"[0-9a-f]{16}\Z")
_BEGUN = re.compile(rf"{IMAGES}/([^/]+)/{BEGUN}([0-9a-f]{{12}})\Z")


@dataclass(frozen=True, slots=True)
class HistoryListing:
    """What the planner knows of a vault or of a server's local history.

    Attributes:
        damaged: (name, reason) of each manifest that is unreadable, lost or an orphan.
        damage: name -> reason, for those of `images` that lack blocks, failed a check, or depend on such a one.
        damaged_segments: names of the segments that failed a check.
        archived: names of the blocks and segments whose storage class needs a restore request. Their backups are in
            `damage`, so that nothing relies on them, but restores still try them.
        archived_images: the backups in `damage` that have no other fault.
    """

    images: tuple[BaseState, ...]
    segments: tuple[SliceName, ...]
    marks: tuple[IdleMark, ...] = ()
    damaged: tuple[tuple[str, str], ...] = ()
    damage: Mapping[str, str] = field(default_factory=dict)
    damaged_segments: frozenset[str] = frozenset()
    clock_steps: tuple[ClockStep, ...] = ()  # in addition to those recorded in base backups (see `clock_jumps`)
    has_all_clock_steps: bool = False  # whether the known clock steps are complete
    archived: frozenset[str] = field(default=frozenset(), kw_only=True)
    archived_images: frozenset[str] = field(default=frozenset(), kw_only=True)

    def without(self, images: Collection[str]) -> Self:
        """Returns the listing without the named base states and those that depend on them."""
        return replace(self, images=tuple(image for image in self.images if not image.needs(images)))


class InheritedLog(NamedTuple):
    """A predecessor's location. Its entries up to `last_index` are also those of its successor."""

    vault: Vault
    cluster_id: str
    segments: tuple[SliceName, ...]
    last_index: int
    held: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class VaultContents(HistoryListing):
    """One listing of a vault. `restorable` says what it promises.

    Attributes:
        images: the base backups whose chain is complete, linked (see `chains`).
        orphans: incremental backups that depend on one that is missing or unreadable.
        truncated: segments whose objects are too small to be valid.
        sizes: object name -> size, for all blocks and manifests.
        expired_index: retention has deleted the log after held backups up to this index.
        cluster_id, inherited, erasing: see `planning/forks`.
    """

    images: tuple[ImageManifest, ...]
    held: frozenset[str] = frozenset()
    truncated: tuple[SliceName, ...] = ()
    sizes: Mapping[str, int] = field(default_factory=dict)
    expired_index: int = 0
    histories: tuple[LogHistory, ...] = ()  # empty unless the log has forked
    orphans: tuple[ImageManifest, ...] = ()
    cluster_id: str = ""
    inherited: tuple[InheritedLog, ...] = ()
    erasing: Mapping[str, Vault] = field(default_factory=dict)

    def holder(self, image: BaseState, own: Vault) -> Vault:
        """Returns the location of a base backup."""
        return next((part.vault for part in self.inherited if part.cluster_id == image.cluster_id), own)


def list_contents(vault: Vault, known_mark: IdleMark | None = None) -> VaultContents:
    """Reads all manifests and lists the log. Raises VaultUnavailable, or UnknownKey if no manifest can be decrypted.

    The order of the reads matters because of concurrent writes. Marks are read before the log, so they never point past
    its end. The expiry index is read after it, so it accounts for any deleted segments.
    """
    backups = _read_backups(vault, dict(vault.names(IMAGES)))
    marks, log = list_marks(vault, known_mark), vault.names(LOG)
    found = _parse_segments(log)
    segments = tuple(segment for segment in found if not is_truncated(segment))
    return replace(
        backups,
        segments=segments,
        held=frozenset(name.split("/")[1] for name, _ in vault.names(HOLDS)),
        marks=marks,
        archived=backups.archived | _archived(log),
        truncated=tuple(segment for segment in found if is_truncated(segment)),
        expired_index=expired_index(vault),
        histories=find_histories(backups.images, segments, partial(read_segment, vault)),
        damaged_segments=frozenset(name.removeprefix(f"{DAMAGED}/") for name, _ in vault.names(DAMAGED)),
    )


def list_chain(vault: Vault, image: ImageManifest) -> VaultContents:
    """Like `list_contents`, but lists only one base backup and those that it depends on."""
    return _read_backups(
        vault, {name: size for one in image.chain for name, size in vault.names(f"{IMAGES}/{one.image}")}
    )


def _read_backups(vault: Vault, sizes: Mapping[str, int]) -> VaultContents:
    manifests = (ListedObject(name, size) for name, size in sizes.items() if name.endswith("/manifest"))
    with prefetching(vault, manifests) as ahead:
        images, orphans, damaged = _read_chains(ahead, sizes)
    contents = VaultContents(
        tuple(images), (), (), tuple(damaged), sizes=sizes, orphans=tuple(orphans), archived=_archived(sizes.items())
    )
    blocks = ((image.image, block.name) for image in images if contents.archived for block in image.blocks)
    archived = with_dependants(
        images, {image: f"{name} {IS_ARCHIVED}" for image, name in blocks if name in contents.archived}
    )
    damage = _known_damage(vault, contents)
    return replace(contents, damage=archived | damage, archived_images=frozenset(archived.keys() - damage.keys()))


def _archived(listed: Iterable[tuple[str, int]]) -> frozenset[str]:
    return frozenset(name for name, size in listed if isinstance(size, ArchivedSize))


def _read_chains(
    vault: Vault, names: Collection[str]
) -> tuple[list[ImageManifest], list[ImageManifest], list[tuple[str, str]]]:
    """Reads the manifests among `names`. Returns the `images`, `orphans` and `damaged` of `VaultContents`."""
    manifests: dict[str, ImageManifest] = {}
    errors: dict[str, UnfitArchive | ObjectArchived] = {}
    waiting = list(dict.fromkeys(name.split("/")[1] for name in names if name.endswith(("/manifest", f"/{FINISHED}"))))
    seen = set(waiting)
    for image in waiting:  # grows during the loop
        try:
            manifests[image] = manifest = read_manifest(vault, image)
        except NotInVault:
            if finished_name(image) in names and vault.exists(finished_name(image)):
                errors[image] = UnfitArchive(f"The manifest {manifest_name(image)} is missing.")
            continue  # otherwise it was deleted since it was listed
        except (UnfitArchive, ObjectArchived) as error:
            errors[image] = error
            continue
        if manifest.depends_on is not None and manifest.depends_on not in seen:  # listings are not atomic
            seen.add(manifest.depends_on)
            waiting.append(manifest.depends_on)
    locked = [error for error in errors.values() if isinstance(error, UnknownKey)]
    if locked and not manifests:
        raise locked[-1]
    images = sorted(link_chains(manifests.values()), key=lambda image: image.order)
    linked = {image.image for image in images}
    # Expiry deletes a backup before its parent, so one that no longer exists was not left behind by it.
    orphans = [one for name, one in manifests.items() if name not in linked and vault.exists(manifest_name(name))]
    damaged = [(manifest_name(image), str(error)) for image, error in errors.items()]
    for orphan in orphans:
        parent = str(orphan.depends_on)
        state = "damaged" if parent in errors or parent in manifests else "missing"
        damaged.append((manifest_name(orphan.image), dependency_problem(orphan.image, parent, state)))
    return images, orphans, damaged


def dependency_problem(image: str, ancestor: str, state: str = "damaged") -> str:
    return f"the base backup {image} depends on {ancestor}, which is {state}"


def with_dependants(images: Iterable[ImageManifest], damage: Mapping[str, str]) -> dict[str, str]:
    """Extends a map from damaged base backups to reasons by the backups that depend on them."""
    return {**damage, **{image: dependency_problem(image, root) for image, root in dependants(images, damage)}}


def _known_damage(vault: Vault, contents: VaultContents) -> dict[str, str]:
    """Returns `VaultContents.damage`. Reads no blocks."""
    damage = {}
    for image in contents.images:
        if missing := next(missing_blocks(vault, contents, image), None):
            damage[image.image] = missing
        elif any(f"{IMAGES}/{image.image}/{mark}" in contents.sizes for mark in (DAMAGED_FILES, DAMAGED_ROWS)):
            damage[image.image] = _failed_check(image)
    return with_dependants(contents.images, damage)


def wrong_row_images(contents: VaultContents) -> dict[str, str]:
    """Returns the base backups in which a verification found wrong rows, and their dependants, with reasons.

    Their blocks are intact, so a reader cannot notice this damage by itself.
    """
    marked = (image for image in contents.images if f"{IMAGES}/{image.image}/{DAMAGED_ROWS}" in contents.sizes)
    return with_dependants(contents.images, {image.image: _failed_check(image) for image in marked})


def without_wrong_rows(contents: VaultContents) -> VaultContents:
    """Returns the contents with the `wrong_row_images` moved from `images` to `damaged`."""
    wrong = wrong_row_images(contents)
    damaged = (*contents.damaged, *((manifest_name(image), reason) for image, reason in wrong.items()))
    return replace(contents.without(wrong), damaged=damaged)


def _failed_check(image: ImageManifest) -> str:
    return f"the base backup {image.image} failed a check; `rewinddb verify` reports the details"


def missing_blocks(vault: Vault, contents: VaultContents, image: ImageManifest) -> Iterator[str]:
    """Yields a message for each of a base backup's own blocks that is missing or has the wrong size."""
    for block in image.blocks:
        size = contents.sizes.get(block.name)
        if size is None:
            if not vault.exists(block.name):  # listings are not atomic: the block may have been added during this one
                yield f"{block.name} is missing, which the base backup {image.image} needs"
        elif size != block.stored_bytes:
            yield f"{block.name} has {size} bytes; its manifest says {block.stored_bytes}"


def lost_holds(vault: Vault, contents: VaultContents) -> Iterator[tuple[str, str]]:
    """Yields (the hold's object, a description) for each held base backup that is gone."""
    for image in sorted(contents.held - {one.image for one in contents.images}):
        with suppress(NotInVault):  # released meanwhile
            is_hold = vault.get_stored(name := f"{HOLDS}/{image}").startswith(MAGIC)
            if is_hold and not vault.exists(manifest_name(image)):
                yield name, describe_lost_hold(image)


def describe_lost_hold(image: str) -> str:
    return f"the held base backup {image} is missing; put it back, or give it up with `rewinddb hold --release {image}`"


def limit_advice(problem: str, vault_name: str) -> str:
    """Makes the command of `describe_lost_hold` name its vault. Otherwise it would release the intact copies too."""
    return problem.replace("`rewinddb hold --release ", f"`rewinddb hold --vault {shlex.quote(vault_name)} --release ")


def unfinished_images(contents: VaultContents) -> list[str]:
    """Returns the base backups that have blocks but no manifest, because they are running or were interrupted."""
    begun = {name.split("/")[1] for name in contents.sizes if name.count("/") > 1}
    return sorted(image for image in begun if not {manifest_name(image), finished_name(image)} & contents.sizes.keys())


@contextmanager
def noting_start(vault: WritableVault, image: str) -> Iterator[None]:
    """Records when the writing of a base backup began, so that `expire` does not take it for an abandoned one."""
    vault.put_marker(name := f"{IMAGES}/{image}/{BEGUN}{int(1000 * wall_seconds()):012x}")
    yield
    vault.discard(name)


def start_times(contents: VaultContents) -> dict[str, int]:
    """Returns the latest time that `noting_start` has recorded, by base backup."""
    found = filter(None, map(_BEGUN.match, contents.sizes))
    return dict(sorted((one[1], int(one[2], 16)) for one in found))


def list_marks(vault: Vault, known: IdleMark | None = None) -> tuple[IdleMark, ...]:
    """Lists the newest marks (marks/<index>-<time>, in hex), oldest first. It need not look before a `known` one."""
    found = []
    for name, _ in vault.names(MARKS) if known is None else vault.names_from(mark_name(known)):
        index, _, time_ms = name.removeprefix(f"{MARKS}/").partition("-")
        try:
            found.append(IdleMark(int(index, 16), int(time_ms, 16)))
        except ValueError:
            continue  # a foreign file
    return tuple(found[-MAX_MARKS:])


def expired_index(vault: Vault) -> int:
    """Returns the index up to which retention deleted the log after held backups (expired/<index in hex>)."""
    numbers = (name.removeprefix(f"{EXPIRED}/") for name, _ in vault.names(EXPIRED))
    return max((int(number, 16) for number in numbers if _IS_INDEX.match(number)), default=0)


def record_expired_index(vault: WritableVault, index: int) -> None:
    """Records a new `expired_index` and removes lower ones."""
    before = [name for name, _ in vault.names(EXPIRED)]
    vault.put_marker(name := f"{EXPIRED}/{index:016x}")
    for old in before:
        if old < name:
            vault.discard(old)


def mark_name(mark: IdleMark) -> str:
    return f"{MARKS}/{mark.index:016x}-{mark.time_ms:012x}"


def list_segments(vault: Vault, first_index: int = 0) -> tuple[SliceName, ...]:
    """Lists the archived segments in log order, or those that begin at or after an entry."""
    return _parse_segments(vault.names_after(f"{LOG}/{first_index:016x}") if first_index else vault.names(LOG))


def _parse_segments(listed: Iterable[tuple[str, int]]) -> tuple[SliceName, ...]:
    found = (parse_segment_name(name, int(size)) for name, size in listed)
    return tuple(sorted((segment for segment in found if segment is not None), key=lambda segment: segment.first_index))


def is_truncated(segment: SliceName) -> bool:
    """Whether a segment's object is too small to be valid, as after an interrupted copy."""
    return segment.stored_bytes < MIN_OBJECT_BYTES


def check_keys(vault: Vault, segments: Collection[SliceName] | None = None) -> None:
    """Raises UnknownKey if the vault's newest object is encrypted with a key that is not in the keyring.

    Called before writing, because the holder of the vault's key could not read the new objects. `segments` saves a
    listing.
    """
    newest = sorted(
        list_segments(vault) if segments is None else segments, key=lambda segment: segment.last_index, reverse=True
    )
    names = [segment.name for segment in newest if not is_truncated(segment)]
    for name in names or sorted((name for name, _ in vault.names(IMAGES) if name.endswith("/manifest")), reverse=True):
        with suppress(NotInVault, ObjectArchived):  # the next one shows the key too
            stored = vault.get_stored(name)
            if stored.startswith(MAGIC) and len(stored) >= MIN_OBJECT_BYTES:
                key_for(name, stored, vault.keyring)
                return


def image_of(name: str) -> str | None:
    """Returns the base backup to which an object belongs, if any."""
    return name.split("/")[1] if name.startswith(f"{IMAGES}/") else None


def manifest_name(image: str) -> str:
    return f"{IMAGES}/{image}/manifest"


def wrong_entries_name(image: str) -> str:
    return f"{IMAGES}/{image}/damaged-indexes"


def finished_name(image: str) -> str:
    return f"{IMAGES}/{image}/{FINISHED}"


def read_manifest(vault: Vault, image: str) -> ImageManifest:
    name = manifest_name(image)
    with reading(name):
        manifest = decode(vault.get(name), name)
        if manifest.image != image:
            raise UnfitArchive(f"The manifest {name} belongs to the base backup {manifest.image}.")
    return manifest


def is_stored_as(vault: Vault, manifest: BaseState, sha256: str) -> bool:
    """Whether the stored manifest has the hash `sha256` and equals `manifest`."""
    name = manifest_name(manifest.image)
    stored = vault.get_stored(name)
    return digest(stored) == sha256 and decode(unseal(name, stored, vault.keyring), name) == manifest


def read_segment(vault: Vault, segment: SliceName) -> ArchivedSegment:
    with reading(segment.name):
        return decode_segment(vault.get(segment.name), segment)
