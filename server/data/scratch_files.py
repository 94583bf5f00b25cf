"""Measures scratch files, including those that have no name."""

import fcntl
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from rewinddb.operating_system.paths import walk

SCRATCH_DIR: Final = "backup"  # in the data directory
CLAIM_SUFFIX: Final = ".claim"
BLOCK_BYTES: Final = 512  # the unit of `st_blocks`


class Claim:
    """Stands for an unnamed file in `folder`, which no listing would show. Raises OSError.

    It is an empty sparse file of the same length. It counts only while its lock is held, so a killed job leaves
    neither rows nor a wrong size behind.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / f"{secrets.token_hex(8)}{CLAIM_SUFFIX}"
        self._file = self._path.open("xb", buffering=0)
        fcntl.flock(self._file, fcntl.LOCK_EX)

    def resize(self, size: int) -> None:
        self._file.truncate(size)

    def close(self) -> None:
        self._path.unlink(missing_ok=True)
        self._file.close()


def scratch_bytes(folder: Path) -> int:
    """Returns the size of the files in a tree, except those that it shares with a checkpoint."""
    size = 0
    for parent, _, names in walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                status = (path := Path(parent, name)).stat()
                if name.endswith(CLAIM_SUFFIX):
                    size += status.st_size if _is_locked(path) else 0
                elif status.st_nlink == 1:
                    size += status.st_blocks * BLOCK_BYTES
    return size


def _is_locked(path: Path) -> bool:
    with path.open("rb", buffering=0) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
