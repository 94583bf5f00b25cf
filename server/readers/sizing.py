"""Sizing rules for readers: how many fit on the machine, and how much disk space each may hold.

The server and its readers share the resources that the server would have had alone. If the shares would be too small,
there are fewer readers.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

MAX_AUTO_READERS: Final = 7  # maximum for "auto", since each reader also applies all writes
MIN_CACHE_BYTES: Final = 100 << 20
READER_OVERHEAD_BYTES: Final = 256 << 20  # a reader's memory besides its cache, with a few queries running
UNSHARED_FILES_BYTES: Final = 256 << 20  # a reader keeps its checkpoint while its unshared files are smaller than this,
UNSHARED_FILES_DIVISOR: Final = 4  # or than 1/N of its files; but at most 1/N of the free space
MIN_UNSHARED_FILES_BYTES: Final = 16 << 20  # the minimum allowance, on a full disk


def unshared_and_total_bytes(entries: Iterable[os.DirEntry[str]]) -> tuple[int, int]:
    """Returns (bytes in files without other hard links, total bytes). Tolerates concurrent deletions."""
    unshared = total = 0
    for entry in entries:
        with suppress(FileNotFoundError):  # deleted since it was listed
            found = entry.stat()
            if stat.S_ISREG(found.st_mode):
                total += found.st_size
                unshared += found.st_size if found.st_nlink == 1 else 0
    return unshared, total


def max_unshared_bytes(total_bytes: int, free_bytes: int) -> int:
    """The limit on a reader's unshared file bytes. It is low on a full disk, so that deletions free space."""
    requested = max(UNSHARED_FILES_BYTES, total_bytes // UNSHARED_FILES_DIVISOR)
    return min(requested, max(MIN_UNSHARED_FILES_BYTES, free_bytes // UNSHARED_FILES_DIVISOR))


def reader_count(requested: int | str, cache_bytes: int, available_bytes: int, cores: int) -> int:
    """`requested`, or for "auto" one reader per additional core, limited by `MAX_AUTO_READERS` and by memory."""
    if isinstance(requested, int):
        return requested
    by_cache = cache_bytes // MIN_CACHE_BYTES - 1
    by_memory = (available_bytes - cache_bytes) // READER_OVERHEAD_BYTES - 1
    return max(0, min(cores - 1, MAX_AUTO_READERS, by_cache, by_memory))


def count_that_fits(planned: int, available_bytes: int) -> int:
    """How many of the planned readers fit in memory, once the running server has shrunk its cache."""
    return min(planned, available_bytes // READER_OVERHEAD_BYTES)


def has_hard_links(directory: Path) -> bool:
    """Whether `directory` supports hard links. Without them, a reader's checkpoint would copy all rows."""
    try:
        with tempfile.TemporaryDirectory(prefix="made-", dir=directory) as inside:
            first = Path(inside) / "first"
            first.touch()
            os.link(first, first.with_name("second"))
    except OSError:
        return False
    return True
