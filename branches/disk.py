"""What branches take of the disk.

One rule: a file that the server has, too, costs nothing. It is the same file under another name. One that several
branches have counts once.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.server.data.disk_space import disk_usage

DEFAULT_LIMIT_DIVISOR: Final = 4  # of the disk, branches may take one byte in so many where no limit is set
SERVER_RESERVE_BYTES: Final = 1 << 30  # so much of the disk is the server's alone: a full disk stops its branches first
SERVER_RESERVE_DIVISOR: Final = 8  # of a small disk, one byte in so many
LARGE_BYTES: Final = 64 << 20  # from there on it matters that a branch costs as much as a copy
BLOCK_BYTES: Final = 512  # of `st_blocks`
LARGE_DIVISOR: Final = 2  # which it nearly does if one byte in so many is its own


class BranchSize(NamedTuple):
    """Bytes of a branch: those that it alone has, and those that it shares with the server or other branches."""

    own: int = 0
    shared: int = 0

    @property
    def is_mostly_unshared(self) -> bool:
        return self.own >= LARGE_BYTES and self.own * LARGE_DIVISOR >= self.own + self.shared


def measure_branches(kept: Iterable[Path], branches: Mapping[str, Path]) -> tuple[int, dict[str, BranchSize]]:
    """(what all take together, the size of each by name). kept: the server's own folders. Blocks. Raises OSError."""
    files = {name: dict(_file_sizes(folder)) for name, folder in branches.items()}
    users = Counter(number for of_one in files.values() for number in of_one)
    shared = {number for folder in kept for number, _ in _file_sizes(folder)}
    total = {number: size for of_one in files.values() for number, size in of_one.items() if number not in shared}
    sizes = {}
    for name, of_one in files.items():
        own = sum(size for number, size in of_one.items() if number not in shared and users[number] == 1)
        sizes[name] = BranchSize(own, sum(of_one.values()) - own)
    return sum(total.values()), sizes


def _file_sizes(folder: Path) -> list[tuple[int, int]]:
    """(inode, bytes on disk) of the files in a folder and those in it. Any of them may go meanwhile."""
    found = []
    with suppress(FileNotFoundError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                found += _file_sizes(Path(entry.path))
                continue
            with suppress(FileNotFoundError):
                status = entry.stat(follow_symlinks=False)
                found.append((status.st_ino, status.st_blocks * BLOCK_BYTES))
    return found


def disk_limit(folder: Path, wanted: int | str) -> int:
    """How many bytes all branches may take. Raises OSError."""
    return wanted if isinstance(wanted, int) else disk_usage(folder)[1] // DEFAULT_LIMIT_DIVISOR


def disk_for_branch(room: Callable[[], int]) -> Callable[[Path], tuple[int, int]]:
    """`disk_usage` for the process of a branch. room: what the limit for all branches leaves."""

    def disk(folder: Path) -> tuple[int, int]:
        free, size = disk_usage(folder)
        return max(0, min(free - min(SERVER_RESERVE_BYTES, size // SERVER_RESERVE_DIVISOR), room())), size

    return disk
