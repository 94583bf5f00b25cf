"""The one calculation of whether the rows of a restore or an undo fit on the server's disk without costing history.

A running job applies `missing_bytes` before each chunk (`history/restore/job_space`). `require_room` predicts
its result for the last chunk, for a preview, and for a restore that knows its size before it writes.
"""

from typing import Final

from msgspec.structs import replace

from rewinddb.model.errors import DiskFull
from rewinddb.model.text.formatting import format_size
from rewinddb.server.data.disk_space import SMALL_JOB_DIVISOR, Space
from rewinddb.server.data.disk_usage import DiskUsage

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


def missing_at_end(space: Space, usage: DiskUsage, size: int, *, counted: int = 0, freed: int = 0) -> int:
    """Returns the space that a job will lack once it has written `size` bytes of rows.

    `counted` is the size of its chunks, where they hold more than the rows. For `freed`, see `missing_bytes`.
    """
    if (written := max(size, counted)) <= SMALL_BYTES:
        return 0
    return missing_bytes(
        space.plus(-COPIES * size), replace(usage, log_bytes=usage.log_bytes + size), 0, written, freed
    )


def require_room(space: Space, usage: DiskUsage, size: int, *, counted: int = 0, freed: int = 0) -> int:
    """Returns the space that `size` bytes of rows and their log need. Raises DiskFull if it is `missing_at_end`."""
    if missing := missing_at_end(space, usage, size, counted=counted, freed=freed):
        raise DiskFull(
            f"The rows and their log need about {format_size(COPIES * size)} of disk space. To write them without "
            f"deleting history, the server needs {format_size(missing)} more than it can spare.",
            "Nothing was written. Free some space, enlarge the disk, or select fewer rows.",
        )
    return COPIES * size
