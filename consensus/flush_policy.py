"""The flush policy: when to flush the applied state, and how much log may be released afterwards.

Invariant: an entry is released only when the durable state covers it and no consumer still needs it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

DEFAULT_FLUSH_BYTES: Final = 256 << 20
DEFAULT_FLUSH_S: Final = 300.0
DEFAULT_KEEP_ENTRIES: Final = 100_000
SPACE_RETRY_S: Final = 5.0  # after a flush that found no free space


@dataclass(slots=True)
class FlushPolicy:
    """Decides when a flush is due and which entries to keep.

    Attributes:
        every_bytes: Flush after this many bytes of applied entries.
        every_s: Flush this long after the previous flush, if any entry was applied.
        keep_entries: The most entries kept for lagging members. One that lags further gets a snapshot.
        keep_from: Returns the first entry still needed by log archiving or another consumer, or None.
    """

    every_bytes: int = DEFAULT_FLUSH_BYTES
    every_s: float = DEFAULT_FLUSH_S
    keep_entries: int = DEFAULT_KEEP_ENTRIES
    keep_from: Callable[[], int | None] = lambda: None
    durable_index: int = 0
    _bytes: int = 0
    _last_s: float = 0.0

    def begin(self, durable_index: int, now_s: float) -> None:
        """Sets the durable index at startup."""
        self.durable_index = durable_index
        self._last_s = now_s

    def add(self, size: int) -> None:
        """Counts `size` bytes of applied entries."""
        self._bytes += size

    def is_due(self, applied_index: int, now_s: float) -> bool:
        return applied_index > self.durable_index and (
            self._bytes >= self.every_bytes or now_s - self._last_s >= self.every_s
        )

    def started(self) -> None:
        """Records the start of a flush. Entries applied from now on count towards the next one."""
        self._bytes = 0

    def postponed(self, now_s: float) -> None:
        """Schedules a retry in `SPACE_RETRY_S` after a failed flush."""
        self._last_s = now_s - self.every_s + SPACE_RETRY_S

    def flushed(self, durable_index: int, now_s: float) -> None:
        self.durable_index = durable_index
        self._last_s = now_s

    def release_point(self, covered_index: int, slowest_match: int | None) -> int:
        """The first entry to keep. On the leader, `slowest_match` is the last entry that every other member has."""
        keep = covered_index + 1
        if slowest_match is not None and slowest_match < covered_index:
            keep = max(slowest_match + 1, keep - self.keep_entries)
        needed = self.keep_from()
        return keep if needed is None else min(keep, needed)
