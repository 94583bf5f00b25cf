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

MOST: Final = 7  # maximum for "auto", since each reader also applies all writes
MIN_CACHE_BYTES: Final = 100 << 20
OWN_BYTES: Final = 256 << 20  # a reader's memory besides its cache, with a few queries running
OWN_FILES_BYTES: Final = 256 << 20  # a reader keeps its checkpoint while its unshared files are smaller than this,
OWN_FILES_SHARE: Final = 4  # or than 1/N of its files; but at most 1/N of the free space
LEAST_OWN_FILES_BYTES: Final = 16 << 20  # the minimum allowance, on a full disk


def own_and_all_bytes(entries: Iterable[os.DirEntry[str]]) -> tuple[int, int]:
    """Returns (bytes in files without other hard links, total bytes). Tolerates concurrent deletions."""
    own = every = 0
    for entry in entries:
        with suppress(FileNotFoundError):  # deleted since it was listed
            found = entry.stat()
            if stat.S_ISREG(found.st_mode):
                every += found.st_size
                own += found.st_size if found.st_nlink == 1 else 0
    return own, every


def most_own_bytes(all_bytes: int, free_bytes: int) -> int:
    """The limit on a reader's unshared file bytes. It is low on a full disk, so that deletions free space."""
    wanted = max(OWN_FILES_BYTES, all_bytes // OWN_FILES_SHARE)
    return min(wanted, max(LEAST_OWN_FILES_BYTES, free_bytes // OWN_FILES_SHARE))


def reader_count(wanted: int | str, cache_bytes: int, available_bytes: int, cores: int) -> int:
    """`wanted`, or for "auto" one reader per additional core, limited by `MOST` and by memory."""
    if isinstance(wanted, int):
        return wanted
    by_cache = cache_bytes // MIN_CACHE_BYTES - 1
    by_memory = (available_bytes - cache_bytes) // OWN_BYTES - 1
    return max(0, min(cores - 1, MOST, by_cache, by_memory))


def count_now(planned: int, available_bytes: int) -> int:
    """How many of the planned readers fit in memory, once the running server has shrunk its cache."""
    return min(planned, available_bytes // OWN_BYTES)


def has_hard_links(folder: Path) -> bool:
    """Whether `folder` supports hard links. Without them, a reader's checkpoint would copy all rows."""
    try:
        with tempfile.TemporaryDirectory(prefix="made-", dir=folder) as inside:
            first = Path(inside) / "first"
            first.touch()
            os.link(first, first.with_name("second"))
    except OSError:
        return False
    return True
