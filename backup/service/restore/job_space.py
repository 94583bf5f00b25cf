"""Ends a restore or an undo before its rows and their log cost any history.

While the job runs, they count as scratch files (`server/data/disk_space`), and stay clear of the reserve. The log
remains if it fails, and so do the rows of an undo. What remains must fit above the level at which history is deleted.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from rewinddb.model.errors import DiskFull
from rewinddb.model.formatting import format_size
from rewinddb.server.data.disk_space import SMALL_JOB_DIVISOR, Space, measure
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.data.scratch_files import Claim, scratch_bytes

COPIES: Final = 2  # a row is in the log and in storage
MAX_PENDING_BYTES: Final = 16 << 20  # of rows that are proposed, but not written yet
SMALL_BYTES: Final = 1 << 20  # a repair of this size is no more than an ordinary write


def missing_bytes(space: Space, usage: DiskUsage, size: int, written: int, freed: int) -> int:
    """Returns the space that is lacking for `size` more bytes of rows, after a job has `written` some.

    `freed` is what the disk regains if the job fails now.
    """
    levels, total = space.levels, written + size
    if not space.disk_bytes:
        return 0
    if space.free_bytes + COPIES * written < levels.nearly_full and total <= space.free_bytes // SMALL_JOB_DIVISOR:
        return 0  # no history was left to lose
    # See `Space.history_bytes`. The present log joins the history once it is released.
    floor = min(levels.history, levels.nearly_full + usage.history_bytes + usage.log_bytes + written)
    pending = min(written, MAX_PENDING_BYTES) + COPIES * size
    return max(0, pending + max(floor - freed, levels.reserve) - space.free_bytes - usage.routine_bytes)


def require_room(folder: Path, usage: DiskUsage, size: int) -> int:
    """Returns the space that `size` bytes of rows and their log need. Raises DiskFull if that would cost history."""
    if size > SMALL_BYTES and (missing := missing_bytes(measure(folder), usage, size, 0, 0)):
        raise DiskFull(
            f"The rows and their log need about {format_size(COPIES * size)} of disk space, which is "
            f"{format_size(missing)} more than the server can spare without deleting history.",
            "Free some space, enlarge the disk, or select fewer rows.",
        )
    return COPIES * size


class JobSpace:
    """The disk space of the rows that one job writes. `scratch` is its own directory."""

    def __init__(self, scratch: Path, usage: Callable[[], DiskUsage]) -> None:
        self._usage = usage
        self._scratch = scratch
        self.is_tight = False  # its rows are no longer small beside the free space
        self._written = 0
        self._first_free_bytes = 0
        self._claim: Claim | None = None

    def take(self, size: int, *, is_packed: bool) -> None:
        """Call before writing this many bytes of rows. Raises DiskFull or OSError.

        Packed rows go into scratch tables, which a failure drops. Only their log stays, which has exactly their size.
        """
        if self._written + size <= SMALL_BYTES:
            self._written += size
            return
        space, usage, written = measure(self._scratch.parent), self._usage(), self._written
        self._first_free_bytes = self._first_free_bytes or space.free_bytes
        self.is_tight = written > max(SMALL_BYTES, space.free_bytes // SMALL_JOB_DIVISOR)
        freed = min(written, max(0, self._first_free_bytes - space.free_bytes - written)) if is_packed else 0
        if missing_bytes(space, usage, size, written, freed) and (
            missing := missing_bytes(space, usage, size, written, freed + scratch_bytes(self._scratch))
        ):
            raise DiskFull(
                f"The job stopped after {format_size(self._written)} of rows, because more would make the server "
                f"delete history. The disk has {format_size(space.free_bytes)} free, and the next rows need "
                f"{format_size(missing)} more.",
                f"Free {format_size(space.levels.warning)} plus twice the size of the rows, or enlarge the disk.",
            )
        self._written += size
        self._claim = self._claim or Claim(self._scratch.parent)
        # The kept tables of routine drops go first, which a disk that seems to have room would prevent.
        self._claim.resize(0 if usage.routine_bytes else min(COPIES * self._written, space.levels.warning))

    def close(self) -> None:
        if self._claim is not None:
            self._claim.close()
