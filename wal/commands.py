"""The items in the log writer's queue: plain values that the writer executes in order."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rewinddb.wal.record import Record

Done = Callable[[], None]


class Roll:
    """Begin a new segment."""


class Release:
    """Entries before `index` are no longer needed."""

    def __init__(self, index: int) -> None:
        self.index = index


class Close:
    """Write everything queued earlier, then stop the thread."""


@dataclass(slots=True)
class WrittenGroup:
    """Records that have been written and still have to be synced."""

    end: int
    positions: list[tuple[int, int]]
    """Index and offset of each entry in it."""
    size: int
    """Payload bytes."""
    callbacks: list[Done]


QueueItem = tuple[Sequence[Record], Done | None] | Roll | Release | Close | WrittenGroup
"""Records to append with their callback, or a command."""
