"""Joins the listings of a cluster and its predecessors, so that a restore can read them as one history.

A successor's log continues its predecessor's after `fork_index`, so that it can be restored before its first base
backup. The result is only for reading: whatever writes or deletes works on one location at a time.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile, pairwise
from typing import Final

from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, StopPoint, missing_entries
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import InheritedLog, VaultContents, expired_index, list_contents
from rewinddb.backup.vaults.planning.history_choice import common_prefix
from rewinddb.backup.vaults.planning.lineage import Inherited, LogPart
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.backup.vaults.planning.successors import (
    base_url,
    has_predecessor,
    is_successor_location,
    nested_locations,
    read_lineage,
)

ENOUGH_BACKUPS: Final = 2  # before a target, so that a restore can be retried with another one


@dataclass(frozen=True, slots=True)
class CutSegment(SliceName):
    """The entries of a predecessor's segment up to the fork."""

    stored_name: str = ""

    @property
    def name(self) -> str:
        return self.stored_name


def with_predecessors(vault: Vault, contents: VaultContents, target: RecoveryTarget | None = None) -> VaultContents:
    """Adds the base backups and the log that a cluster inherits, as far back as `target` may need them.

    Also sets `erasing`: the locations, by cluster ID, whose erasures hide all versions of a row here. Raises
    VaultUnavailable, or UnknownKey if a predecessor that cannot be decrypted is needed.
    """
    nested = nested_locations(vault.url, vault.at)
    if not any(map(is_successor_location, nested)) and not (nested and has_predecessor(vault.at(base_url(vault.url)))):
        return contents
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.at(vault.url)) is None:
        return contents
    erasing = lineage.erasing(own, vault.successors)
    contents = replace(contents, erasing={one.cluster_id: vault.at(one.url) for one in erasing})
    parts = list(dropwhile(lambda part: not part.archive.has_data, lineage.log_parts(own)[:-1]))
    for archive, _, fork_index in reversed(parts):
        assert fork_index is not None
        if (usable := _count_backups(contents, target)) >= ENOUGH_BACKUPS and target is not None:
            break
        try:
            older = common_prefix(list_contents(location := vault.at(archive.url)))
        except UnknownKey:
            if usable:  # the key has been replaced since
                break
            raise
        part = InheritedLog(location, archive.cluster_id, older.segments, fork_index, older.held)
        contents = replace(_joined(older, contents, part), cluster_id=own.cluster_id)
    return contents


def _count_backups(contents: VaultContents, target: RecoveryTarget | None) -> int:
    """Counts the intact backups of the whole server that are known to precede a target."""
    if target is not None and target.image is not None:
        return ENOUGH_BACKUPS if any(image.image == target.image for image in contents.images) else 0
    stop = StopPoint(newest=True) if target is None else StopPoint(target.index, target.time_ms)
    intact = (image for image in contents.images if image.is_whole_server and image.image not in contents.damage)
    count = sum(stop.includes(image.log_index, image.time_ms) for image in intact)
    return min(count, 1) if target is not None and target.before_drop is not None else count


def _joined(older: VaultContents, newer: VaultContents, part: InheritedLog) -> VaultContents:
    """Puts a predecessor's backups and log, up to the fork, in front of a successor's listing.

    The predecessor's idle marks say nothing about the successor. One mark at the fork replaces them, so that a log
    which ends earlier is seen to be incomplete.
    """
    return replace(
        newer,
        images=(*(image for image in older.images if image.log_index <= part.last_index), *newer.images),
        segments=(*cut_segments(older.segments, part.last_index), *newer.segments),
        marks=(IdleMark(part.last_index, 0), *newer.marks),
        damaged=(*newer.damaged, *older.damaged),
        damage={**older.damage, **newer.damage},
        damaged_segments=older.damaged_segments | newer.damaged_segments,
        archived=older.archived | newer.archived,
        archived_images=older.archived_images | newer.archived_images,
        sizes={**older.sizes, **newer.sizes},
        inherited=(part, *newer.inherited),
    )


def history_gaps(vault: Vault, joined: VaultContents, parts: Sequence[LogPart]) -> Iterator[tuple[int, int, bool]]:
    """Yields (first, last, is_lost) for each gap in a joined log that retention does not explain.

    A gap is no loss if this vault never had those entries, and a base backup follows it.
    """
    full = [one.log_index for one in joined.images if one.is_whole_server]
    expired, never_kept = [], []
    for archive, _, last_index in parts:
        index = expired_index(vault.at(archive.url))
        expired.append(index if last_index is None else min(index, last_index))
    for _, (newer, first_index, _) in pairwise(parts):
        if newer.predecessor_index is not None:  # this vault was behind when the predecessor was lost
            never_kept.append((newer.predecessor_index + 1, first_index - 1))
        else:  # without that record, the log up to the first base backup may never have been here
            never_kept.append((first_index, min((one for one in full if one >= first_index), default=0)))
    for first, last in missing_entries(joined.images, joined.segments, joined.marks, max(expired)):
        yield first, last, max(full) < last or bool(IndexRanges(never_kept).gaps(first, last))


def lost_inherited_entries(vault: Vault, joined: VaultContents) -> list[tuple[int, int]]:
    """Returns the lost ranges of a joined log that begin at a predecessor's location."""
    if not joined.inherited:
        return []
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.at(vault.url)) is None:
        raise VaultMissing(vault)
    gaps = history_gaps(vault, joined, lineage.log_parts(own))
    return [(first, last) for first, last, is_lost in gaps if is_lost and first <= joined.inherited[-1].last_index]


def cut_segments(segments: Iterable[SliceName], last: int) -> list[SliceName]:
    """Returns the segments without the entries after `last`."""
    return [
        one
        if one.last_index <= last
        else CutSegment(one.first_index, last, one.first_ms, one.last_ms, one.stored_bytes, one.name)
        for one in segments
        if one.first_index <= last
    ]


def list_inherited(location: Vault, inherited: Inherited) -> VaultContents:
    """Lists what a successor has inherited at a predecessor's location. Raises the errors of `list_contents`."""
    contents, last = list_contents(location), inherited.last_index
    if last is None or not inherited.is_independent:
        return contents
    return replace(
        contents,
        images=tuple(one for one in contents.images if one.log_index <= last),
        segments=tuple(one for one in contents.segments if one.first_index <= last),
        marks=tuple(one for one in contents.marks if one.index <= last),
    )
