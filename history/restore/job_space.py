"""Ends a restore or an undo before its rows and their log cost any history.

While the job runs, they count as scratch files (`server/data/disk_space`), and stay clear of the reserve. The log
remains if it fails, and so do the rows of an undo. What remains must fit above the level at which history is deleted.
"""

from collections.abc import Callable
from pathlib import Path

from rewinddb.backup.recovery.restore.disk_room import COPIES, SMALL_BYTES, missing_bytes, require_room
from rewinddb.model.errors import DiskFull
from rewinddb.model.text.formatting import format_size
from rewinddb.server.data.disk_space import SMALL_JOB_DIVISOR, measure
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.data.scratch_files import Claim, scratch_bytes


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

    def count(self, size: int) -> None:
        """Like `take`, for a preview."""
        self._written += size

    def foresee(self, size: int) -> int:
        """Ends a preview that would write `size` bytes of rows. Returns the space for them, or raises DiskFull."""
        return require_room(measure(self._scratch.parent), self._usage(), size, counted=self._written)

    def close(self) -> None:
        if self._claim is not None:
            self._claim.close()
