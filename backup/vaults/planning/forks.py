"""Extends a cluster's listing across the forks that its label and those of its predecessors record.

A successor's log continues its predecessor's after `fork_index`, so that it can be restored before its first base
backup. The result is only for reading: retention, copies and repairs work on one location.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, StopPoint
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import InheritedLog, VaultContents, list_contents
from rewinddb.backup.vaults.planning.history_choice import common_prefix
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.backup.vaults.planning.relatives import erasing_archives
from rewinddb.backup.vaults.planning.successors import (
    is_successor_location,
    list_cluster_archives,
    log_parts,
    nested_locations,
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
    if not any(map(is_successor_location, nested_locations(vault.url, vault.at))):
        return contents
    archives = list_cluster_archives(vault.url, vault.at)
    own = next((one for one in archives if one.url == vault.url.rstrip("/")), None)
    if own is None:
        return contents
    erasing = erasing_archives(own, archives, vault.successors)
    contents = replace(contents, erasing={one.cluster_id: vault.at(one.url) for one in erasing})
    for archive, _, fork_index in log_parts(own, archives)[-2::-1]:
        assert fork_index is not None
        if (usable := _count_backups(contents, target)) >= ENOUGH_BACKUPS and target is not None:
            break
        try:
            older = common_prefix(list_contents(location := vault.at(archive.url)))
        except UnknownKey:
            if usable:  # the key has been replaced since
                break
            raise
        part = InheritedLog(location, archive.cluster_id, older.segments, fork_index)
        contents = replace(_joined(older, contents, part), cluster_id=own.cluster_id)
    return contents


def _count_backups(contents: VaultContents, target: RecoveryTarget | None) -> int:
    """Counts the intact backups of the whole server that are known to precede a target."""
    if target is not None and target.image is not None:
        return ENOUGH_BACKUPS * any(image.image == target.image for image in contents.images)
    stop = StopPoint(newest=True) if target is None else StopPoint(target.index, target.time_ms)
    intact = (image for image in contents.images if image.is_whole_server and image.image not in contents.damage)
    count = sum(stop.includes(image.log_index, image.time_ms) for image in intact)
    return min(count, 1) if target is not None and target.before_drop is not None else count


def _joined(older: VaultContents, newer: VaultContents, part: InheritedLog) -> VaultContents:
    """The predecessor's marks say nothing of its successor, but the fork shows that its log must reach that far."""
    return replace(
        newer,
        images=(*(image for image in older.images if image.log_index <= part.last_index), *newer.images),
        segments=(*cut_segments(older.segments, part.last_index), *newer.segments),
        marks=(IdleMark(part.last_index, 0), *newer.marks),
        damaged=(*newer.damaged, *older.damaged),
        damage={**older.damage, **newer.damage},
        damaged_segments=older.damaged_segments | newer.damaged_segments,
        sizes={**older.sizes, **newer.sizes},
        inherited=(part, *newer.inherited),
    )


def cut_segments(segments: Iterable[SliceName], last: int) -> list[SliceName]:
    """Returns the segments without the entries after `last`."""
    return [
        one
        if one.last_index <= last
        else CutSegment(one.first_index, last, one.first_ms, one.last_ms, one.stored_bytes, one.name)
        for one in segments
        if one.first_index <= last
    ]
