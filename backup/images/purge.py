"""Deletes all of a vault's history before one full backup, whatever its retention policy says.

Invariant: nothing is deleted before that backup has been read in full. Holds are honored.
"""

import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from rewinddb.backup.images.expire import retire_images
from rewinddb.backup.images.integrity import Progress, find_damaged
from rewinddb.backup.vaults.format.key_filters import FILTERS, QUERIES_SUFFIX
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment, parse_segment_name
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import HOLDS, IMAGES, LOG, list_segments, read_manifest, read_segment
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.retention import StillRequired
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.effect import time_of

MAX_ROUNDS: Final = 5  # a merge that is under way stores deleted entries again, and then their key filter


def purge_before(vault: WritableVault, image: str, progress: Progress) -> list[str]:
    """Deletes the other base backups and the log up to the log index of `image`. Returns the backups' names.

    The archiver must be stopped for the result to last, since it merges segments. Raises RewindError.
    """
    manifest = read_manifest(vault, image)
    if not manifest.is_whole_server or manifest.depends_on is not None:
        raise UnfitArchive(f"{image} in {vault.url} is not a full backup.")
    for reason in find_damaged(vault, [manifest], progress).values():
        raise UnfitArchive(f"The new backup {image} in {vault.url} is damaged: {reason}")
    return _delete_through(vault, image, manifest.log_index, manifest.time_ms, progress)


def purge_all(vault: WritableVault, progress: Progress) -> list[str]:
    """Deletes all base backups and log of a predecessor, once its successor is purged. Returns the backups' names."""
    return _delete_through(vault, "", sys.maxsize, 0, progress)


def _delete_through(vault: WritableVault, image: str, log_index: int, time_ms: int, progress: Progress) -> list[str]:
    older = _older_images(vault, image, log_index)
    for name in older:
        if vault.exists(f"{HOLDS}/{name}"):
            raise StillRequired(f"The backup {name} in {vault.url} is held.", "Release it, and purge again.")
    retire_images(vault, older[::-1], progress)  # a backup goes before those that it depends on
    for _ in range(MAX_ROUNDS):
        _delete_log(vault, log_index, time_ms, progress)
        left = [name for name in _older_images(vault, image, log_index) if vault.files(f"{IMAGES}/{name}")]
        left += _older_filters(vault, log_index)
        left += [segment.name for segment in list_segments(vault) if segment.first_index <= log_index]
        if not left:
            return older
    raise RewindError(f"The vault {vault.url} still has {left[0]} after it was deleted.")


def _delete_log(vault: WritableVault, log_index: int, time_ms: int, progress: Progress) -> None:
    """Deletes the entries up to `log_index`, whose time is `time_ms`, and their key filters."""
    segments = [segment for segment in list_segments(vault) if segment.first_index <= log_index]
    for done, segment in enumerate(segments):  # oldest first, since the archiver would repair a gap
        progress("log", done, len(segments))
        if segment.last_index > log_index:
            _keep_tail(vault, segment, log_index, time_ms)
        vault.delete(segment.name)
    for name in list(_older_filters(vault, log_index)):
        vault.delete(name)
    for directory in (LOG, FILTERS):
        vault.sweep(directory)


def _older_images(vault: Vault, image: str, log_index: int) -> list[str]:
    """Returns the backups to delete, oldest first, with any later ones that depend on them.

    The log index is taken from the name, so that damaged, unfinished and renamed backups are included.
    """
    names = {name.split("/")[1] for name in vault.files(IMAGES) if name.count("/") > 1}
    names.update(vault.directories(IMAGES))
    indexes = ((int(parts[1]), name) for name in names if len(parts := name.split("-")) > 1 and parts[1].isdigit())
    older: list[str] = []
    for index, name in sorted(indexes):
        with suppress(NotInVault):  # a later backup that is still running
            if name != image and (index <= log_index or read_manifest(vault, name).depends_on in older):
                older.append(name)
    return older


def _older_filters(vault: Vault, log_index: int) -> Iterator[str]:
    for name, _ in vault.names(FILTERS):
        segment = parse_segment_name(name.replace(FILTERS, LOG, 1).removesuffix(QUERIES_SUFFIX))
        if segment is None or segment.first_index <= log_index:
            yield name


def _keep_tail(vault: WritableVault, segment: SliceName, log_index: int, time_ms: int) -> None:
    """Stores a segment's entries after `log_index`, whose time is `time_ms`, as a segment of their own."""
    try:
        part = read_segment(vault, segment)
    except NotInVault:  # merged since it was listed
        return
    entries = [entry for entry in part.entries if entry[0] > log_index]
    times = [time_of(data) for _, _, kind, data in entries if kind == EntryKind.NORMAL and data] or [time_ms]
    tail = SliceName(log_index + 1, segment.last_index, times[0], max(times))
    if not vault.exists(tail.name):
        vault.put(tail.name, encode_segment(ArchivedSegment(part.cluster_id, entries)))
    if read_segment(vault, tail).entries != entries:
        raise UnfitArchive(f"{tail.name} in {vault.url} does not read back as it was written.")
