"""How many readers a machine has room for, and what each process gets of its memory and disk.

One rule: the server and its readers share what the server would have had alone. Where shares would get small, there are
fewer readers.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

MOST: Final = 7  # for "auto": each one applies all writes, too
MIN_CACHE_BYTES: Final = 100 << 20
OWN_BYTES: Final = 256 << 20  # what a reader takes beside its cache, with some queries
OWN_FILES_BYTES: Final = 256 << 20  # with less than that beside the server's files, a reader keeps its checkpoint
OWN_FILES_SHARE: Final = 4  # or with less than one byte in so many, of its files or of what is free
LEAST_OWN_FILES_BYTES: Final = 16 << 20  # on a full disk


def own_and_all_bytes(entries: Iterable[os.DirEntry[str]]) -> tuple[int, int]:
    """(bytes of files that only this folder has, of all) in a folder whose files come and go meanwhile."""
    own = every = 0
    for entry in entries:
        with suppress(FileNotFoundError):  # deleted since it was listed
            found = entry.stat()
            if stat.S_ISREG(found.st_mode):
                every += found.st_size
                own += found.st_size if found.st_nlink == 1 else 0
    return own, every


def most_own_bytes(all_bytes: int, free_bytes: int) -> int:
    """How much a reader's files may hold that the server has replaced. It is little on a full disk, where deleted rows
    have to make room."""
    wanted = max(OWN_FILES_BYTES, all_bytes // OWN_FILES_SHARE)
    return min(wanted, max(LEAST_OWN_FILES_BYTES, free_bytes // OWN_FILES_SHARE))


def reader_count(wanted: int | str, cache_bytes: int, available_bytes: int, cores: int) -> int:
    """`wanted`, or where that is "auto" one for each further core, up to `MOST`, as far as memory suffices."""
    if isinstance(wanted, int):
        return wanted
    by_cache = cache_bytes // MIN_CACHE_BYTES - 1
    by_memory = (available_bytes - cache_bytes) // OWN_BYTES - 1
    return max(0, min(cores - 1, MOST, by_cache, by_memory))


def count_now(planned: int, available_bytes: int) -> int:
    """How many of the planned readers there is memory for, once the server has its own and its cache gives way."""
    return min(planned, available_bytes // OWN_BYTES)


def has_hard_links(folder: Path) -> bool:
    """Whether a file in this folder can have two names. If not, a reader's checkpoint would be a copy of all rows."""
    try:
        with tempfile.TemporaryDirectory(prefix="made-", dir=folder) as inside:
            first = Path(inside) / "first"
            first.touch()
            os.link(first, first.with_name("second"))
    except OSError:
        return False
    return True
