"""Derives the current time and the age of backups from a vault, for machines whose clock may be wrong.

It uses the timestamp at the end of the log, not the highest one, which may come from a clock that was ahead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import list_marks, list_segments, read_segment
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.clock_steps import ClockStep, corrected_ms, merge_steps, skewed_ranges
from rewinddb.model.effect import time_of
from rewinddb.model.errors import UnfitArchive


def log_end_ms(vault: Vault) -> int:
    """Returns the timestamp at the end of the vault's log, or 0 if it has no log."""
    return listing_end_ms(vault, list_marks(vault), list_segments(vault))


def listing_end_ms(
    vault: Vault, marks: Iterable[IdleMark], segments: Iterable[SliceName], images: Iterable[ImageManifest] = ()
) -> int:
    """Like `log_end_ms`, for an existing listing. A base backup that is newer than the log supplies the time."""
    known = [(mark.index, mark.time_ms) for mark in marks] + [(image.log_index, image.time_ms) for image in images]
    last_index, time_ms = max(known, default=(0, 0))
    last = max(segments, key=lambda segment: segment.last_index, default=None)
    if last is None or last.last_index <= last_index:
        return time_ms
    try:
        entries = read_segment(vault, last).entries
    except (UnfitArchive, NotInVault):  # merged meanwhile, or damaged: use the time in its name
        return last.first_ms
    return next((time_of(data) for _, _, kind, data in reversed(entries) if kind == EntryKind.NORMAL and data), time_ms)


def with_corrected_times(images: Sequence[ImageManifest], steps: Iterable[ClockStep] = ()) -> list[ImageManifest]:
    """Returns the base backups with the timestamps that retention uses: corrected, and in log order.

    Otherwise a backup taken while the clock was behind would expire at once. `steps` are clock steps in addition to
    those that the newest backup records.
    """
    newest = max(images, key=lambda image: (image.is_whole_server, image.log_index), default=None)
    corrections = [] if newest is None else skewed_ranges(merge_steps(newest.catalog, steps))
    corrected = [
        replace(image, time_ms=corrected_ms(corrections, image.log_index, image.time_ms))
        for image in sorted(images, key=lambda image: image.log_index)
    ]
    earliest_ms, found = 0, []
    for image in corrected:
        if image.time_ms <= corrected[-1].time_ms:  # otherwise the clock was ahead
            earliest_ms = max(earliest_ms, image.time_ms)
        found.append(replace(image, time_ms=max(image.time_ms, earliest_ms)))
    return found
