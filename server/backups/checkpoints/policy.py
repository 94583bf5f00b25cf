"""Decides when a checkpoint is due and which to delete. Does no I/O.

A recovery target is reached by replaying the log from the previous checkpoint, so checkpoints are spaced by replay
time, which should be a few seconds. The first to be deleted is one between two close neighbors, with wider gaps allowed
further back. The oldest goes last, since that shortens the recovery window.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from rewinddb.backup.past.checkpoints import Checkpoint

MOST_APART_S: Final = 3600.0
LEAST_APART_S: Final = 20.0  # more frequent flushes would cost too much
ENTRY_S: Final = 8e-6  # estimated replay time per log entry
BYTE_S: Final = 20e-9  # and per byte
MOST_LINKS: Final = 100_000  # more files would make the periodic measurement too slow
WORK_S: Final = 2.0  # replay time that justifies a new checkpoint
MOST_WORK_S: Final = 120.0  # the window is shortened rather than allowing a longer replay between checkpoints
LEAST_AGE_MS: Final = 60_000


class Position(NamedTuple):
    """A position in the log, in entries and in bytes."""

    entries: int
    size: int

    def work_until(self, other: Position) -> float:
        """Estimates the seconds needed to replay the log from here to `other`."""
        return ENTRY_S * (other.entries - self.entries) + BYTE_S * (other.size - self.size)


@dataclass(frozen=True, slots=True)
class Kept:
    """A checkpoint and its position in the log."""

    checkpoint: Checkpoint
    position: Position


class Held(NamedTuple):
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


def is_due(newest: Kept | None, now: Position, apart_s: float) -> bool:
    """Whether to take a checkpoint now, `apart_s` after the last one."""
    if newest is None:
        return apart_s >= LEAST_APART_S
    if now.entries <= newest.position.entries:
        return False
    return apart_s >= MOST_APART_S or (apart_s >= LEAST_APART_S and newest.position.work_until(now) >= WORK_S)


def remaining(
    kept: Sequence[Kept], now_ms: int, keep_ms: int, most_bytes: int, measure: Callable[[Sequence[Kept]], Held]
) -> list[Kept]:
    """Returns the checkpoints to keep. Both `kept` and the result are oldest first.

    `keep_ms` limits how far back they reach, and `measure` returns the disk usage of a subset.
    """
    left = list(kept)
    while len(left) > 1 and left[1].checkpoint.time_ms <= now_ms - keep_ms:
        del left[0]
    while left and most_bytes > 0 and ((held := measure(left)).size > most_bytes or held.links > MOST_LINKS):
        del left[_least(left, now_ms, held)]
    return left if most_bytes > 0 else []


def _least(kept: Sequence[Kept], now_ms: int, held: Held) -> int:
    """Returns the position of the checkpoint to delete next."""
    if held.log_bytes > held.row_bytes:
        return 0  # only deleting the oldest releases log

    def work(at: int) -> float:
        return kept[at - 1].position.work_until(kept[at + 1].position)

    between = [at for at in range(1, len(kept) - 1) if work(at) <= MOST_WORK_S]
    return min(between, key=lambda at: work(at) / max(now_ms - kept[at].checkpoint.time_ms, LEAST_AGE_MS), default=0)
