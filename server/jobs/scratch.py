"""The disk space that the scratch files of all jobs share: whatever is free beyond the server's margin.

Invariant: a job fails before its scratch files make the server refuse writes. The file system does the accounting, so
jobs in different processes need not know of each other.

A job that knows its size calls `require_room` first. One that writes its own files checks as they grow. The others
leave their files to the storage engine, and `ScratchGuard` checks them whenever the worker reports progress.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import gettempdir
from typing import Final

from rewinddb.model.errors import NoScratchSpace
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.paths import exists
from rewinddb.server.data.disk_space import measure, spare_bytes
from rewinddb.server.data.scratch_files import scratch_bytes

FREE_SPACE_HINT: Final = "Free some space, or enlarge the disk."


def has_room(folder: Path | None, size: int, used: int = 0) -> bool:
    """Whether a job may add `size` bytes to the `used` ones in `folder`, which is None for the temporary directory."""
    return measure(_existing(folder)).fits_scratch(size, used)


def require_room(folder: Path | None, task: str, size: int) -> None:
    """Raises NoScratchSpace unless a job of about this size fits. `task` is the subject of the message."""
    if not has_room(folder, size):
        raise shortage(folder, task, f"about {format_size(size)}")


def require_more_room(folder: Path | None, task: str, size: int, used: int) -> None:
    """Like `require_room`, for a file of unknown final size that has `used` bytes, beside the job's other files."""
    if not has_room(folder, size, used):
        used = max(used, 0 if folder is None else scratch_bytes(folder))
        raise shortage(folder, task, f"more than {format_size(used + size)}", used)


def shortage(folder: Path | None, task: str, needed: str, used: int = 0) -> NoScratchSpace:
    """Returns the error for a job that needs this much in all, and that will free the `used` bytes."""
    existing = _existing(folder)
    return NoScratchSpace(
        f"{task} needs {needed} of scratch space, but the disk of {existing} can spare only "
        f"{format_size(measure(existing).plus(used).spare_bytes)}.",
        FREE_SPACE_HINT,
    )


@contextmanager
def suggesting_cheaper_way(advice: str) -> Iterator[None]:
    """Adds a way that needs less space to a NoScratchSpace error."""
    try:
        yield
    except NoScratchSpace as error:
        error.hint = f"{FREE_SPACE_HINT} {advice}"
        raise


class ScratchGuard:
    """Stops a job whose directory has outgrown the budget. Listing the directory is left until the disk is short."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def check(self, done: int, total: int) -> None:
        """`done` of `total` is the progress of the phase that is writing, from which its need is extrapolated."""
        if not spare_bytes(_existing(self._folder)) and not has_room(
            self._folder, 0, used := scratch_bytes(self._folder)
        ):
            needed = (
                f"about {format_size(used * total // done)}" if 0 < done < total else f"more than {format_size(used)}"
            )
            raise shortage(self._folder, "The job", needed, used)


def _existing(folder: Path | None) -> Path:
    path = Path(gettempdir()) if folder is None else folder.absolute()
    return next(filter(exists, (path, *path.parents)))
