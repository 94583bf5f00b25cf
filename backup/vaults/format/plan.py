"""Plans a restore: which base backup to install and which archived log segments to replay.

Planning does no I/O. Every gap in the log is reported here, with its position, before anything is written.
"""

import sys
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from msgspec import Struct

from rewinddb.backup.vaults.format.manifest import LOG_START, BaseState, SliceName
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges, outermost
from rewinddb.model.errors import RewindError
from rewinddb.model.text.formatting import format_time

LATEST: Final = "latest"


class NoBaseImage(RewindError):
    """There is no base backup at or before the recovery target. `earliest_ms` is the time of the oldest one, if any."""

    is_of_source = True

    def __init__(self, message: str, hint: str = "", earliest_ms: int | None = None) -> None:
        super().__init__(message, hint)
        self.earliest_ms = earliest_ms

    def as_plain(self) -> dict[str, Any]:
        return {**super().as_plain(), "earliest_ms": self.earliest_ms}


class LogGap(RewindError):
    """Required log entries are missing from the vault."""

    is_of_source = True


class LogEndsEarly(RewindError):
    """The archived log ends before the recovery target."""

    is_of_source = True


class StopPoint(Struct, frozen=True):
    """A resolved recovery target. Exactly one field is set."""

    index: int | None = None
    time_ms: int | None = None
    newest: bool = False

    def includes(self, log_index: int, time_ms: int) -> bool:
        """Whether an entry is at or before this point."""
        if self.index is not None:
            return log_index <= self.index
        return self.time_ms is None or time_ms <= self.time_ms


class ReplayStep(Struct, frozen=True):
    """A step that applies the entries `first_index` to `last_index` of a segment."""

    segment: SliceName
    first_index: int
    last_index: int


@dataclass(frozen=True, slots=True)
class ReplayPlan:
    """Install `image`, then apply `replays`, stopping before the first entry later than `until_ms`."""

    image: BaseState
    replays: tuple[ReplayStep, ...]
    until_ms: int | None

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


class IdleMark(Struct, frozen=True):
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
    held = IndexRanges.of(segments)
    last = min(held.reach(base.log_index), sys.maxsize if stop.index is None else stop.index)
    steps = replay_steps(outermost(segments), base.log_index + 1, last)
    plan = ReplayPlan(base, tuple(takewhile(lambda step: not _begins_after(step, stop), steps)), stop.time_ms)
    try:
        _check_complete(plan, stop, held.after(plan.last_index), list(marks))
    except (LogGap, LogEndsEarly) as error:
        if later := [image.time_ms for image in eligible if image.log_index > plan.last_index]:
            error.message += f" The earliest restorable time after that is {format_time(min(later))}."
        raise
    return plan


def plan_between(base: BaseState, segments: Sequence[SliceName], last_index: int) -> ReplayPlan | None:
    """Returns the plan from a base state to a later entry, or None if the log does not connect them."""
    is_connected = base.log_index <= last_index <= IndexRanges.of(segments).reach(base.log_index)
    return plan_restore([base], segments, StopPoint(index=last_index), (), base.selection) if is_connected else None


def replay_steps(segments: Sequence[SliceName], first: int, last: int) -> Iterator[ReplayStep]:
    """Divides a range of entries among `outermost` segments, which must have all of them."""
    at = bisect_left(segments, first, key=lambda segment: segment.last_index)
    while first <= last:
        yield ReplayStep(segments[at], first, min(segments[at].last_index, last))
        first, at = segments[at].last_index + 1, at + 1


def _begins_after(step: ReplayStep, stop: StopPoint) -> bool:
    is_whole = step.first_index == step.segment.first_index
    return is_whole and stop.time_ms is not None and step.segment.first_ms > stop.time_ms


def _choose_base(images: Sequence[BaseState], stop: StopPoint) -> BaseState:
    eligible = [image for image in images if stop.includes(image.log_index, image.time_ms)]
    if eligible:
        return max(eligible, key=lambda image: (image.log_index, -len(image.ancestors)))
    if not images:
        raise NoBaseImage(
            "The vault holds no base backup of the whole server or of all requested tables.",
            "Take one with `rewinddb backup`.",
        )
    oldest = min(images, key=lambda image: (not image.knows_tables, image.log_index))
    raise NoBaseImage(
        f"The oldest base backup is at log index {oldest.log_index}, which is after the recovery target. "
        f"The earliest restorable time is {format_time(oldest.time_ms)}.",
        "`rewinddb backups` lists the restorable ranges.",
        oldest.time_ms,
    )


def _check_complete(plan: ReplayPlan, stop: StopPoint, following: int | None, marks: Sequence[IdleMark]) -> None:
    """Raises LogGap or LogEndsEarly if a plan may end before `stop`. `following` is the next entry that the log has."""
    end, hint = plan.last_index, "`rewinddb backups` lists the restorable ranges."
    last_missing = max((mark.index for mark in marks), default=0) if following is None else following - 1
    lacking = f"The vault lacks the log entries {end + 1} to {last_missing}"
    if stop.newest and last_missing > end:
        hint = f"The state before them can: `--to index:{end}`."
        raise LogGap(f"{lacking}, so the latest state cannot be restored.", hint)
    if stop.index is not None and end < stop.index:
        if following is None:
            raise LogEndsEarly(f"The log is known up to entry {end}; entry {stop.index} is not there.", hint)
        raise LogGap(f"{lacking}.")
    end_ms = plan.replays[-1].segment.last_ms if plan.replays else plan.image.time_ms
    if stop.time_ms is not None and is_unknown_at(stop.time_ms, end, end_ms, marks):
        if following is None:
            raise ends_before_time(end)
        if last_missing > end:
            raise LogGap(f"{lacking}, which the target time needs.", hint)


def is_unknown_at(time_ms: int, end: int, end_ms: int, marks: Iterable[IdleMark]) -> bool:
    """Whether the entry `end`, written at `end_ms`, may have had a successor by `time_ms`."""
    return max([end_ms, *(mark.time_ms for mark in marks if mark.index == end)]) < time_ms


def ends_before_time(end: int) -> LogEndsEarly:
    return LogEndsEarly(
        f"The log is known up to entry {end}; changes between it and the target time may be missing.",
        "Restore to `latest`, or wait until the log is archived.",
    )


def missing_entries(
    images: Iterable[BaseState], segments: Iterable[SliceName], marks: Iterable[IdleMark], expired_index: int
) -> list[tuple[int, int]]:
    """Returns the (first, last) ranges missing from the log after the oldest whole-server backup, unless expired.

    `expired_index` is the highest `ExpiryPlan.gap_until` applied so far.
    """
    full = [image.log_index for image in images if image.is_whole_server]
    if not full:
        return []
    held, newest = IndexRanges.of(segments), max((mark.index for mark in marks), default=0)
    at_end = held.gaps(max(held.last, expired_index, *full) + 1, newest)
    return held.gaps(max(min(full), expired_index) + 1, held.last) + at_end


def oldest_restorable_times(images: Iterable[BaseState], segments: Iterable[SliceName]) -> dict[tuple[str, ...], int]:
    """Maps each selection to the time of its oldest base backup from which the log is complete to its end."""
    known, held = sorted(images, key=lambda image: -image.log_index), IndexRanges.of(segments)
    last = max([held.last, *(image.log_index for image in known)])
    return {image.selection: image.time_ms for image in known if held.reach(image.log_index) == last}


@dataclass(frozen=True, slots=True)
class RestorableRange:
    """A range of recovery targets: a base backup and the contiguous log after it."""

    first_index: int
    last_index: int
    first_ms: int
    last_ms: int


def restorable_ranges(images: Iterable[BaseState], segments: Iterable[SliceName]) -> list[RestorableRange]:
    """Returns all targets that `plan_restore` can reach, as disjoint ranges."""
    held = IndexRanges.of(segments := outermost(segments))
    found: list[RestorableRange] = []
    for image in sorted((image for image in images if image.is_whole_server), key=lambda image: image.log_index):
        if found and found[-1].last_index >= image.log_index:
            continue  # already covered by the previous range
        end = held.reach(image.log_index)
        times = (step.segment.last_ms for step in replay_steps(segments, image.log_index + 1, end))
        found.append(RestorableRange(image.log_index, end, image.time_ms, max([image.time_ms, *times])))
    return found
