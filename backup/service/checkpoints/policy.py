"""Decides when a checkpoint is due and which to delete. Does no I/O.

A recovery target is reached by replaying the log from the previous checkpoint, so checkpoints are spaced by replay
time, which should be a few seconds. The first to be deleted is one between two close neighbors, with wider gaps allowed
further back. The oldest goes last, since that shortens the recovery window.

A checkpoint that the repair of an accident needs is *protected*. It does not count against the history's share of the
disk, and goes only when the disk has no room for it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.window_start import Reason

MAX_INTERVAL_S: Final = 3600.0
MIN_INTERVAL_S: Final = 20.0  # more frequent flushes would cost too much
REPLAY_ENTRY_S: Final = 8e-6  # estimated replay time per log entry
REPLAY_BYTE_S: Final = 20e-9  # and per byte
MAX_LINKS: Final = 100_000  # more files would make the periodic measurement too slow
TARGET_REPLAY_S: Final = 2.0  # replay time that justifies a new checkpoint
MAX_REPLAY_S: Final = 120.0  # the window is shortened rather than allowing a longer replay between checkpoints
MIN_AGE_MS: Final = 60_000


class ReplayPosition(NamedTuple):
    """A position in the log, in entries and in bytes."""

    entries: int
    size: int

    def replay_s_until(self, other: ReplayPosition) -> float:
        """Estimates the seconds needed to replay the log from here to `other`."""
        return REPLAY_ENTRY_S * (other.entries - self.entries) + REPLAY_BYTE_S * (other.size - self.size)


class PositionedCheckpoint(Struct, frozen=True):
    checkpoint: Checkpoint
    position: ReplayPosition


class LogPositions:
    """Estimates the positions of entries, assuming that those of a segment have equal sizes.

    `segments` has the (first entry, bytes) of each segment, in order. Bytes are counted from the first of them.
    """

    def __init__(self, segments: Sequence[tuple[int, int]], last_index: int) -> None:
        self._starts = [first for first, _ in segments] + [last_index + 1]
        self._offsets = list(accumulate((size for _, size in segments), initial=0))

    def of(self, log_index: int) -> ReplayPosition:
        """The position just after an entry."""
        starts, offsets = self._starts, self._offsets
        at = bisect_right(starts, log_index + 1) - 1
        if not 0 <= at < len(starts) - 1:
            return ReplayPosition(log_index, offsets[max(at, 0)])
        within = (offsets[at + 1] - offsets[at]) * (log_index + 1 - starts[at]) // (starts[at + 1] - starts[at])
        return ReplayPosition(log_index, offsets[at] + within)

    def place(self, checkpoint: Checkpoint) -> PositionedCheckpoint:
        return PositionedCheckpoint(checkpoint, self.of(checkpoint.log_index))


class CheckpointUsage(NamedTuple):
    """The disk usage of checkpoints.

    Attributes:
        row_bytes: files that only checkpoints link.
        log_bytes: the log retained for them.
        links: number of storage files in all checkpoints, shared or not.
    """

    row_bytes: int
    log_bytes: int
    links: int = 0

    @property
    def size(self) -> int:
        return self.row_bytes + self.log_bytes


Measure = Callable[[Sequence[PositionedCheckpoint]], CheckpointUsage]
"""Returns the disk usage of some checkpoints."""


def is_due(newest: PositionedCheckpoint | None, now: ReplayPosition, elapsed_s: float) -> bool:
    """Whether to take a checkpoint now, `elapsed_s` after the last one."""
    if newest is None:
        return elapsed_s >= MIN_INTERVAL_S
    if now.entries <= newest.position.entries:
        return False
    return elapsed_s >= MAX_INTERVAL_S or (
        elapsed_s >= MIN_INTERVAL_S and newest.position.replay_s_until(now) >= TARGET_REPLAY_S
    )


class RetentionLimits(NamedTuple):
    """`share_bytes` is the history's share of the disk, and `room_bytes` the most for which the disk has room."""

    now_ms: int
    keep_ms: int
    share_bytes: int
    room_bytes: int


class Retention(NamedTuple):
    """The checkpoints to keep, the size of the protected ones, and why there are no older ones."""

    retained: list[PositionedCheckpoint]
    protected_bytes: int
    reason: Reason


def plan_retention(
    checkpoints: Sequence[PositionedCheckpoint], entries: Collection[int], limits: RetentionLimits, measure: Measure
) -> Retention:
    """Applies all limits. `entries` are the log indexes at which the accidents began."""
    now_ms, keep_ms, share_bytes, room_bytes = limits
    needed = _last_before(checkpoints, entries) if share_bytes else []
    protected = _fitting(needed, room_bytes, measure)
    protected_bytes = measure(protected).size if protected else 0
    max_bytes = min(share_bytes + protected_bytes, room_bytes)
    retained = select_retained(checkpoints, now_ms, keep_ms, max_bytes, measure, protected)
    if retained and retained[0] == _recent(checkpoints, now_ms - keep_ms)[0]:
        return Retention(retained, protected_bytes, Reason.AGE)
    is_short = max_bytes == room_bytes or protected[:1] != needed[:1]
    return Retention(retained, protected_bytes, Reason.SHORTAGE if is_short else Reason.SHARE)


def _last_before(checkpoints: Sequence[PositionedCheckpoint], entries: Iterable[int]) -> list[PositionedCheckpoint]:
    """Returns the last checkpoint before each of these log entries, oldest first."""
    indexes = [one.checkpoint.log_index for one in checkpoints]
    return [checkpoints[at - 1] for at in sorted({bisect_left(indexes, entry) for entry in entries}) if at]


def _fitting(needed: Sequence[PositionedCheckpoint], room_bytes: int, measure: Measure) -> list[PositionedCheckpoint]:
    """The oldest checkpoint that fits by itself has priority: with its log, it also repairs all later accidents."""
    left = list(needed)
    while left and measure(left[:1]).size > room_bytes:
        del left[0]
    while len(left) > 1 and ((usage := measure(left)).size > room_bytes or usage.links > MAX_LINKS):
        del left[-1]
    return left


def select_retained(
    checkpoints: Sequence[PositionedCheckpoint],
    now_ms: int,
    keep_ms: int,
    max_bytes: int,
    measure: Measure,
    protected: Collection[PositionedCheckpoint] = (),
) -> list[PositionedCheckpoint]:
    """Returns the checkpoints to keep. Both `checkpoints` and the result are oldest first.

    `keep_ms` limits how far back they reach, and `measure` returns the disk usage of a subset. The `protected` ones
    are deleted only for their age, so `max_bytes` must allow for them.
    """
    left = _recent(checkpoints, now_ms - keep_ms)
    while max_bytes > 0 and (deletable := [at for at, one in enumerate(left) if one not in protected]):
        if (usage := measure(left)).size <= max_bytes and usage.links <= MAX_LINKS:
            break
        del left[_next_to_delete(left, deletable, now_ms, usage, usage.size > max_bytes)]
    return left if max_bytes > 0 else []


def _recent(checkpoints: Sequence[PositionedCheckpoint], since_ms: int) -> list[PositionedCheckpoint]:
    """Returns the checkpoints that are needed to reach back to a time."""
    left = list(checkpoints)
    while len(left) > 1 and left[1].checkpoint.time_ms <= since_ms:
        del left[0]
    return left


def _next_to_delete(
    checkpoints: Sequence[PositionedCheckpoint],
    deletable: Sequence[int],
    now_ms: int,
    usage: CheckpointUsage,
    is_too_large: bool,
) -> int:
    """Returns the position of the checkpoint to delete next. Too many links alone do not shorten the window."""
    if is_too_large and usage.log_bytes > usage.row_bytes and deletable[0] == 0:
        return 0  # only deleting the oldest releases log

    def work(at: int) -> float:
        return checkpoints[at - 1].position.replay_s_until(checkpoints[at + 1].position)

    between = [
        at for at in deletable if 0 < at < len(checkpoints) - 1 and (not is_too_large or work(at) <= MAX_REPLAY_S)
    ]
    return min(
        between,
        key=lambda at: work(at) / max(now_ms - checkpoints[at].checkpoint.time_ms, MIN_AGE_MS),
        default=deletable[0],
    )
