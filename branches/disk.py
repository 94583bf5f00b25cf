"""Measures and limits the disk usage of branches.

A file that is hard-linked with the server's costs nothing. One that several branches share is counted once.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.server.data.disk_space import Space, measure

DEFAULT_LIMIT_DIVISOR: Final = 4  # by default, branches may use 1/4 of the disk
LARGE_BYTES: Final = 64 << 20  # a smaller branch is never reported as a full copy
BLOCK_BYTES: Final = 512  # unit of `st_blocks`
LARGE_DIVISOR: Final = 2  # a branch counts as a full copy if 1/2 of its bytes are unshared


class BranchSize(NamedTuple):
    """The bytes that only this branch has, and those that it shares with the server or other branches."""

    own: int = 0
    shared: int = 0

    @property
    def is_mostly_unshared(self) -> bool:
        return self.own >= LARGE_BYTES and self.own * LARGE_DIVISOR >= self.own + self.shared


def measure_branches(kept: Iterable[Path], branches: Mapping[str, Path]) -> tuple[int, dict[str, BranchSize]]:
    """Returns the total usage and each branch's size. Blocks. Raises OSError.

    Files that are also in the server's directories `kept` are not part of the total.
    """
    files = {name: dict(_file_sizes(folder)) for name, folder in branches.items()}
    users = Counter(inode for sizes_by_inode in files.values() for inode in sizes_by_inode)
    shared = {inode for folder in kept for inode, _ in _file_sizes(folder)}
    total = {inode: size for found in files.values() for inode, size in found.items() if inode not in shared}
    sizes = {}
    for name, sizes_by_inode in files.items():
        own = sum(size for inode, size in sizes_by_inode.items() if inode not in shared and users[inode] == 1)
        sizes[name] = BranchSize(own, sum(sizes_by_inode.values()) - own)
    return sum(total.values()), sizes


def _file_sizes(folder: Path) -> list[tuple[int, int]]:
    """Returns (inode, bytes on disk) of the files below a directory, skipping any that are deleted meanwhile."""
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


def disk_limit(folder: Path, requested: int | str) -> int:
    """Resolves the setting `branches.max_bytes` to a number of bytes. Raises OSError."""
    return requested if isinstance(requested, int) else measure(folder).disk_bytes // DEFAULT_LIMIT_DIVISOR


def disk_for_branch(space_left: Callable[[], int]) -> Callable[[Path], Space]:
    """Returns a replacement for `measure` that reports only the free space that a branch may use."""

    def disk(folder: Path) -> Space:
        space = measure(folder)
        return Space(max(0, min(space.branch_bytes, space_left())), space.disk_bytes)

    return disk
