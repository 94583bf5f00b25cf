"""Plans a restore: which base backup to install and which archived log segments to replay.

Planning does no I/O. Every gap in the log is reported here, with its position, before anything is written.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from rewinddb.backup.vaults.format.base_state import LOG_START, BaseState
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.model.errors import RewindError

LATEST: Final = "latest"

ReadEntries = Callable[["ReplayPlan"], Iterable[LogEntry]]
"""Yields (log_index, raft_term, time_ms or 0, payload) for a plan. See `recovery.reading.log_entries.iter_entries`."""


class NoBaseImage(RewindError):
    """There is no base backup at or before the recovery target."""

    is_of_source = True


class LogGap(RewindError):
    """Required log entries are missing from the vault."""

    is_of_source = True


class LogEndsEarly(RewindError):
    """The archived log ends before the recovery target."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class StopPoint:
    """A resolved recovery target. Exactly one field is set."""

    index: int | None = None
    time_ms: int | None = None
    newest: bool = False


@dataclass(frozen=True, slots=True)
class ReplayStep:
    """A step that applies the entries `first_index` to `last_index` of a segment."""

    segment: SliceName
    first_index: int
    last_index: int


@dataclass(frozen=True, slots=True)
class ReplayPlan:
    """Install `image`, then apply `replays`, stopping before the first entry later than `until_ms`.

    With `only`, a reader may omit the row writes that it does not select.
    """

    image: BaseState
    replays: tuple[ReplayStep, ...]
    until_ms: int | None
    only: RowFilter | None = None

    @property
    def last_index(self) -> int:
        """The last entry that may be applied."""
        return self.replays[-1].last_index if self.replays else self.image.log_index

    @property
    def stored_bytes(self) -> int:
        """The number of bytes to read from the vault."""
        return self.image.restore_bytes + sum(replay.segment.stored_bytes for replay in self.replays)

    def describe(self) -> list[str]:
        """Returns one line of text per step."""
        image = self.image
        lines = [f"install base backup {image.image} (log index {image.log_index}, {image.rows} rows)"]
        if image.image == LOG_START:
            lines = ["start at the beginning of this server's log"]
        elif image.ancestors:
            lines[0] += f", with the base backups that it depends on: {', '.join(one.image for one in image.ancestors)}"
        for replay in self.replays:
            lines.append(f"replay {replay.segment.name}: entries {replay.first_index} to {replay.last_index}")
        if self.until_ms is not None:
            lines.append("stop before the first entry that is later than the target time")
        return lines


@dataclass(frozen=True, slots=True)
class IdleMark:
    """A heartbeat of an idle log: at `time_ms`, the last entry was `index`."""

    index: int
    time_ms: int


def covers(selection: Collection[str], requested: Collection[str]) -> bool:
    """Whether `selection` includes all of `requested`. Both hold "db" and "db.table" names; empty means everything."""
    if not selection:
        return True
    return bool(requested) and all(name in selection or name.partition(".")[0] in selection for name in requested)


def plan_restore(
    images: Iterable[BaseState],
    segments: Sequence[SliceName],
    stop: StopPoint,
    marks: Iterable[IdleMark] = (),
    requested: Collection[str] = (),
) -> ReplayPlan:
    """Returns the shortest plan that reaches `stop`. Raises NoBaseImage, LogGap or LogEndsEarly.

    `requested` limits the restore to some "db" and "db.table" names, so that partial backups qualify too.
    """
    known = list(images)
    eligible = [image for image in known if covers(image.selection, requested)]
    if known and not eligible:
        names = sorted({name for image in known for name in image.selection})
        raise NoBaseImage(
            "The vault holds no base backup of the whole server or of all requested tables, only of "
            f"{', '.join(names)}.",
            "Select only those, or back up the whole server with `rewinddb backup`.",
        )
    base = _choose_base(eligible, stop)
    chain, end = _chain(segments, base.log_index, stop)
    if stop.index is not None and end < stop.index:
        raise _missing_entries_error(segments, end, stop.index)
    if stop.newest:
        _check_newest(segments, marks, end)
    if stop.time_ms is not None and not _reaches(chain, base, stop.time_ms):
        idle_until_ms = max((mark.time_ms for mark in marks if mark.index == end), default=0)
        if idle_until_ms < stop.time_ms:
            _check_time(segments, end)
    return ReplayPlan(base, tuple(chain), stop.time_ms)


def _choose_base(images: Sequence[BaseState], stop: StopPoint) -> BaseState:
    eligible = [
        image
        for image in images
        if stop.newest
        or (stop.index is not None and image.log_index <= stop.index)
        or (stop.time_ms is not None and image.time_ms <= stop.time_ms)
    ]
    if eligible:
        return max(eligible, key=lambda image: (image.log_index, -len(image.ancestors)))
    if not images:
        raise NoBaseImage(
            "The vault holds no base backup of the whole server or of all requested tables.",
            "Take one with `rewinddb backup`.",
        )
    oldest = min(images, key=lambda image: image.log_index)
    raise NoBaseImage(
        f"The oldest base backup is at log index {oldest.log_index}, which is after the recovery target.",
        "`rewinddb backups` lists the restorable ranges.",
    )


def _chain(segments: Iterable[SliceName], position: int, stop: StopPoint) -> tuple[list[ReplayStep], int]:
    """Returns the replays that follow entry `position` without a gap, and the last entry that they reach."""
    steps: list[ReplayStep] = []
    for segment in sorted(segments, key=lambda segment: (segment.first_index, -segment.last_index)):
        if segment.last_index <= position:
            continue
        if segment.first_index > position + 1:
            break
        if stop.index is not None and position >= stop.index:
            break
        if stop.time_ms is not None and segment.first_ms > stop.time_ms and segment.first_index == position + 1:
            break
        last = segment.last_index if stop.index is None else min(segment.last_index, stop.index)
        steps.append(ReplayStep(segment, position + 1, last))
        position = last
    return steps, position


def _reaches(chain: Sequence[ReplayStep], base: BaseState, time_ms: int) -> bool:
    last_ms = chain[-1].segment.last_ms if chain else base.time_ms
    return last_ms >= time_ms


def _check_time(segments: Iterable[SliceName], end: int) -> None:
    """Checks a chain that ends before the target time. It is complete only if the next entry is archived too."""
    later = [segment for segment in segments if segment.first_index > end]
    if not later:
        raise LogEndsEarly(
            f"The log is known up to entry {end}; changes between it and the target time may be missing.",
            "Restore to `latest`, or wait until the log is archived.",
        )
    following = min(later, key=lambda segment: segment.first_index)
    if following.first_index != end + 1:
        raise LogGap(
            f"The vault lacks the log entries {end + 1} to {following.first_index - 1}, which the target time needs.",
            "`rewinddb backups` lists the restorable ranges.",
        )


def _check_newest(segments: Iterable[SliceName], marks: Iterable[IdleMark], end: int) -> None:
    """Raises LogGap if the vault has evidence of entries beyond the reachable ones."""
    later = [segment.first_index for segment in segments if segment.first_index > end + 1]
    known = max((mark.index for mark in marks), default=0)
    if later or known > end:
        last = min(later) - 1 if later else known
        raise LogGap(
            f"The vault lacks the log entries {end + 1} to {last}, so the latest state cannot be restored.",
            f"The state before them can: `--to index:{end}`.",
        )


def _missing_entries_error(segments: Iterable[SliceName], end: int, target_index: int) -> RewindError:
    later = [segment.first_index for segment in segments if segment.first_index > end]
    if later:
        return LogGap(f"The vault lacks the log entries {end + 1} to {min(later) - 1}.")
    return LogEndsEarly(
        f"The log is known up to entry {end}; entry {target_index} is not there.",
        "`rewinddb backups` lists the restorable ranges.",
    )


def oldest_restorable_times(images: Iterable[BaseState], segments: Iterable[SliceName]) -> dict[tuple[str, ...], int]:
    """Maps each selection to the time of its oldest base backup from which the log is complete to its end."""
    known, all_segments = sorted(images, key=lambda image: -image.log_index), list(segments)
    last = max([*(image.log_index for image in known), *(segment.last_index for segment in all_segments)], default=0)
    found: dict[tuple[str, ...], int] = {}
    for image in known:
        if _chain(all_segments, image.log_index, StopPoint(newest=True))[1] == last:
            found[image.selection] = image.time_ms
    return found


@dataclass(frozen=True, slots=True)
class RestorableRange:
    """A range of recovery targets: a base backup and the contiguous log after it."""

    first_index: int
    last_index: int
    first_ms: int
    last_ms: int


def restorable_ranges(images: Iterable[BaseState], segments: Iterable[SliceName]) -> list[RestorableRange]:
    """Returns all targets that `plan_restore` can reach, as disjoint ranges."""
    all_segments = list(segments)
    found: list[RestorableRange] = []
    for image in sorted((image for image in images if image.is_whole_server), key=lambda image: image.log_index):
        if found and found[-1].last_index >= image.log_index:
            continue  # already covered by the previous range
        chain, end = _chain(all_segments, image.log_index, StopPoint(newest=True))
        last_ms = max((replay.segment.last_ms for replay in chain), default=image.time_ms)
        found.append(RestorableRange(image.log_index, end, image.time_ms, max(last_ms, image.time_ms)))
    return found
