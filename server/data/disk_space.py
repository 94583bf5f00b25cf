"""Measures a disk, and defines the order in which its space is reclaimed.

No other module asks the file system for free space. The levels are, from the top:

    `warning`       the issue `disk_low` appears, the kept tables of routine drops are released, and idle cursors
                    lose the replaced files that they keep
    `history`       the history is deleted from its oldest end
    `nearly_full`   no history is left. Branches stop, the leader steps down, and the kept tables of accidents go
    `margin`        jobs and other maintenance stop
    `reserve`       writes are refused, except for deletions and drops

Scratch files count as free space for the first three levels, since a job must not cost the history that it reads.
`disk_monitor` acts on the last one.
"""

import logging
import os
import sys
from collections import deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.issue import Issue
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.data.scratch_files import SCRATCH_DIR, scratch_bytes

log = logging.getLogger("rewinddb.server")

MAX_WARNING_BYTES: Final = 8 << 30
MAX_HISTORY_BYTES: Final = 4 << 30
MAX_NEARLY_FULL_BYTES: Final = 256 << 20
MAX_RESERVED_BYTES: Final = 64 << 20
MIN_INODES: Final = 16  # a failed flush or checkpoint deletes its files again
SMALL_JOB_DIVISOR: Final = 8  # a job may always use 1/N of the free space, so that small repairs work on a full disk
CURSOR_DIVISOR: Final = 8  # cursors may always keep 1/N of the free space above `nearly_full`
DELETION_S: Final = 5.0  # a deleted file may lose its name this long before its space is free
DISK_LOW: Final = "disk_low"


class Levels(NamedTuple):
    """The thresholds of one disk in bytes of free space, highest first. All are 0 if it reports no size."""

    warning: int
    history: int
    nearly_full: int
    margin: int
    reserve: int

    @staticmethod
    @lru_cache(maxsize=16)
    def of(disk_bytes: int) -> Levels:
        reserve = min(MAX_RESERVED_BYTES, disk_bytes // 10)
        history = max(min(MAX_HISTORY_BYTES, disk_bytes // 20), 2 * reserve)
        return Levels(
            warning=max(min(MAX_WARNING_BYTES, disk_bytes // 10), 3 * reserve),
            history=history,
            nearly_full=min(MAX_NEARLY_FULL_BYTES, history * 7 // 8),
            margin=reserve * 3 // 2,
            reserve=reserve,
        )


class Space(NamedTuple):
    """One measurement of a disk."""

    free_bytes: int
    disk_bytes: int

    @property
    def levels(self) -> Levels:
        return Levels.of(self.disk_bytes)

    def above(self, level: int) -> int:
        """The free space above one of the `levels`. A disk that reports no size has no limit."""
        return max(0, self.free_bytes - level) if self.disk_bytes else sys.maxsize

    def plus(self, size: int) -> Space:
        """The space once this many bytes have been deleted."""
        return Space(self.free_bytes + size, self.disk_bytes)

    @property
    def spare_bytes(self) -> int:
        """What maintenance may use without causing a shortage."""
        return self.above(self.levels.margin)

    @property
    def compaction_bytes(self) -> int:
        return self.above(self.levels.reserve)

    @property
    def branch_bytes(self) -> int:
        """The free space as a branch sees it. It keeps its own reserve within that."""
        return max(0, self.free_bytes - self.levels.nearly_full)

    @property
    def new_server_bytes(self) -> int:
        """The data with which a server can start here."""
        return self.above(self.levels.nearly_full)

    @property
    def memtable_bytes(self) -> int:
        """After running out of space, RocksDB resumes only when a whole memtable's worth is free."""
        return self.levels.reserve or MAX_RESERVED_BYTES

    def log_bytes(self, present_bytes: int) -> int:
        """What the retained log may take: half of the space that would be free without it."""
        return (self.free_bytes + present_bytes) // 2

    def cursor_bytes(self, present_bytes: int) -> int:
        """What the replaced files that only queries keep may take. A disk that is always low still allows some."""
        without = self.plus(present_bytes)
        return max(without.above(self.levels.warning), without.above(self.levels.nearly_full) // CURSOR_DIVISOR)

    def history_bytes(self, present_bytes: int) -> int:
        """What the history may take, whatever its share. It is negative below `nearly_full`.

        Below its own level, the history may be as large as the free space above `nearly_full`. So with 3 GB free of
        500 GB, an hour of history stays, whose deletion would not end the shortage.
        """
        without, levels = self.free_bytes + present_bytes, self.levels
        return max(without - levels.history, (without - levels.nearly_full) // 2)

    def fits_scratch(self, size: int, used: int = 0) -> bool:
        """Whether a job may add `size` bytes to the scratch files that it has `used` so far."""
        return size < self.spare_bytes or size + used <= self.free_bytes // SMALL_JOB_DIVISOR


def measure(directory: Path) -> Space:
    """Measures the disk that holds `directory`. Raises OSError."""
    disk = os.statvfs(directory)
    return Space(disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize)


def lacks_inodes(directory: Path) -> bool:
    """Whether no more files can be created there, although bytes are free. Raises OSError.

    btrfs reports no inodes at all, CephFS -1 free ones, and ZFS as many as its free bytes could hold.
    """
    disk = os.statvfs(directory)
    return disk.f_files > 0 and 0 <= disk.f_favail < MIN_INODES and disk.f_bavail * disk.f_frsize >= MIN_INODES << 16


def spare_bytes(directory: Path) -> int:
    """`Space.spare_bytes` of the disk that holds `directory`. Raises OSError."""
    return measure(directory).spare_bytes


def compaction_room_bytes(directory: Path) -> int:
    """`Space.compaction_bytes` of the disk that holds `directory`, or 0 if that disk is gone."""
    try:
        return measure(directory).compaction_bytes
    except OSError:  # the monitor stops the server
        return 0


class Disk:
    """The disk of a running server. It tells each user of the space how much it may keep.

    Every answer comes from `_measure`, which logs the warning. Only for a snapshot or a drop that does not fit
    is history deleted before that (`disk_monitor`).

    Attributes:
        usage: What takes the space. Each component enters its own part.
        is_freeing: The space of a dropped table is about to be freed.
        has_released: A kept table is gone, and nothing has begun to free its space.
        release_cursors: Frees the files that idle cursors may no longer keep.
    """

    def __init__(
        self, path: Path, measure: Callable[[Path], Space] = measure, seconds: MonotonicClock = monotonic_seconds
    ) -> None:
        self.path = path
        self.usage = DiskUsage()
        self.is_freeing = self.has_released = False
        self.release_cursors: Callable[[Space], None] = lambda space: None
        self._measure_disk = measure
        self._seconds = seconds
        self._scratch: deque[tuple[float, int]] = deque()  # the recent measurements, as (time, bytes)
        self._is_low = False
        self._nearly_full_s: float | None = None  # since when the free space has been below that level

    def _measure(self) -> Space:
        """Returns the space that would be free without the scratch files."""
        usage, real = self.usage, self._measure_disk(self.path)
        usage.free_bytes, usage.disk_bytes = real
        levels, usage.scratch_bytes = Levels.of(real.disk_bytes), 0
        if real.free_bytes >= levels.warning:
            self._is_low, self._nearly_full_s = False, None
            return real
        usage.scratch_bytes = self._recent_scratch_bytes(now_s := self._seconds())
        self.release_cursors(real.plus(usage.scratch_bytes))
        real = max(real, self._measure_disk(self.path))  # a job may have ended while they were listed
        usage.free_bytes, space = real.free_bytes, real.plus(usage.scratch_bytes)
        was_low, self._is_low = self._is_low, space.free_bytes < levels.warning
        if self._is_low and not was_low:
            log.warning("%s", self._describe())
        if space.free_bytes >= levels.nearly_full:
            self._nearly_full_s = None
        elif self._nearly_full_s is None:
            self._nearly_full_s = now_s
        return space

    def _recent_scratch_bytes(self, now_s: float) -> int:
        recent = self._scratch
        while recent and now_s - recent[0][0] > DELETION_S:
            recent.popleft()
        size = scratch_bytes(self.path / SCRATCH_DIR)
        while recent and recent[-1][1] <= size:
            recent.pop()
        recent.append((now_s, size))
        return recent[0][1]

    @property
    def is_low(self) -> bool:
        self._measure()
        return self._is_low

    @property
    def scratch_bytes(self) -> int:
        self._measure()
        return self.usage.scratch_bytes

    @property
    def is_nearly_full(self) -> bool:
        """It must have lasted, since deleting history or a compaction that ends may free the space again."""
        self._measure()
        return self._nearly_full_s is not None and self._seconds() - self._nearly_full_s >= DELETION_S

    @property
    def routine_bytes(self) -> int:
        """What the kept tables of routine drops may take without causing the warning."""
        space = self._measure().plus(self.usage.routine_bytes)
        return space.above(space.levels.warning)

    def for_history(self) -> Space:
        """The space by which to judge the history. It includes what is reclaimed first."""
        space = self._measure().plus(self.usage.routine_bytes)
        if (
            self.is_freeing or self.has_released
        ) and space.levels.nearly_full <= space.free_bytes < space.levels.history:
            return space._replace(free_bytes=space.levels.history)
        return space

    @property
    def is_exhausted(self) -> bool:
        """Whether it would still be nearly full without everything that is deleted before an accident's table."""
        space = self._measure().plus(self.usage.routine_bytes + self.usage.history_bytes)
        return space.free_bytes < space.levels.nearly_full

    def issues(self, is_out_of_space: bool = False) -> Iterator[Issue]:
        """The issue of the lowest level that has been reached, above the reserve."""
        if self.is_nearly_full or is_out_of_space:
            text = (
                f"Its disk is nearly full: {format_size(self.usage.free_bytes)} are free. {self.usage.describe()} "
                "Free some space, or enlarge the disk."
            )
            yield Issue.critical("disk_nearly_full", "", text, {"free_bytes": self.usage.free_bytes})
        elif self._is_low:
            yield Issue.warning(DISK_LOW, "", self._describe(), {"free_bytes": self.usage.free_bytes})

    def _describe(self) -> str:
        usage, levels = self.usage, Levels.of(self.usage.disk_bytes)
        return (
            f"Disk space is low: {format_size(usage.free_bytes)} of {format_size(usage.disk_bytes)} are free. "
            f"{usage.describe()} History is deleted below {format_size(levels.history)}, and the kept tables of "
            f"accidents below {format_size(levels.nearly_full)}. Free some space, or enlarge the disk."
        )
