"""Derives the current time and the age of backups from a vault, for machines whose clock may be wrong.

It uses the timestamp at the end of the log, not the highest one, which may come from a clock that was ahead.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import accumulate

from rewinddb.backup.vaults.format.manifest import BaseState, ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import NotInVault, ObjectArchived, Vault
from rewinddb.backup.vaults.format.vault_contents import list_marks, list_segments, read_segment
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.clock_steps import ClockStep, corrected_ms, merge_steps, skewed_ranges
from rewinddb.model.log.effect import time_of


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
    except UnfitArchive, NotInVault, ObjectArchived:  # merged meanwhile, or unreadable: use the time in its name
        return last.first_ms
    return next((time_of(data) for _, _, kind, data in reversed(entries) if kind == EntryKind.NORMAL and data), time_ms)


def with_corrected_times(images: Sequence[ImageManifest], steps: Iterable[ClockStep] = ()) -> list[ImageManifest]:
    """Returns the base backups in log order, with the `corrected_times`, which retention uses."""
    images = sorted(images, key=lambda image: image.log_index)
    return [replace(one, time_ms=time_ms) for one, time_ms in zip(images, corrected_times(images, steps), strict=True)]


def corrected_times(states: Sequence[BaseState], steps: Iterable[ClockStep]) -> list[int]:
    """Returns the times of base states that are in log order, corrected by the `known_steps` and never decreasing.

    Otherwise a backup taken while the clock was behind would expire at once.
    """
    corrections = skewed_ranges(known_steps(states, steps))
    times = [corrected_ms(corrections, state.log_index, state.time_ms) for state in states]
    floors = accumulate((time_ms if time_ms <= times[-1] else 0 for time_ms in times), max)  # or the clock was ahead
    return list(map(max, times, floors, strict=True))


def known_steps(states: Iterable[BaseState], steps: Iterable[ClockStep]) -> list[ClockStep]:
    """Returns `steps` and the clock steps that the newest base backup records."""
    images = (state for state in states if isinstance(state, ImageManifest))
    newest = max(images, key=lambda image: (image.is_whole_server, image.log_index), default=None)
    return merge_steps(() if newest is None else newest.catalog, steps)
