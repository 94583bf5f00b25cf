"""How much memory the server takes where the settings leave it to the machine (`auto`).

The cache of rows follows RethinkDB's rule for `--cache-size auto`: half of what is available when the server starts,
less 1 GiB for the server and its queries, and at least 100 MiB. The limit for the whole process is seven eighths of
what is available then.

One rule: a limit of the container or of the process (`ulimit -v`, `ulimit -d`) counts as the machine's memory.
"""

from __future__ import annotations

import logging
import os
import resource
from pathlib import Path
from typing import Final

import psutil

from rewinddb.control_groups import groups_with

log = logging.getLogger("rewinddb.server")

GIB: Final = 1 << 30
MIN_BYTES: Final = 100 << 20
LEFT_BYTES: Final = 1 * GIB
SIZE, RESIDENT, DATA = 0, 1, 5  # fields of Linux's /proc/self/statm, in pages
V2: Final = ("memory.max", "memory.current", "inactive_file")
V1: Final = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file")


def cache_size(wanted: int | str) -> int:
    """The cache's bytes: `wanted`, or what fits this machine where that is "auto". Warns of sizes that do not fit."""
    available = available_bytes()
    size = wanted if isinstance(wanted, int) else max(MIN_BYTES, (available - LEFT_BYTES) // 2)
    if size > available:
        log.warning("The cache may grow to %d MB; only %d MB of memory are available", size >> 20, available >> 20)
    elif size + LEFT_BYTES > available:
        log.warning(
            "A cache of %d MB leaves little memory for the server and its queries (available: %d MB)",
            size >> 20,
            available >> 20,
        )
    return size


def available_bytes(root: Path = Path("/")) -> int:
    """Memory that this process can use now without displacing others: that of the machine, or what the tightest of its
    control groups leaves. root: where Linux' folders are."""
    available: int = psutil.virtual_memory().available
    return min([available, *_left_by_groups(root), *_left_by_process()])


class ProcessMemory:
    """The memory of this process and how much it may have.

    wanted: bytes of what is resident, or "auto". Where a limit of the process itself is the tightest, what that limit
    counts is looked at: all data, resident or not (`ulimit -d`), or all addresses (`ulimit -v`).
    """

    def __init__(self, wanted: int | str, root: Path = Path("/")) -> None:
        self._statm = _opened(root / "proc/self/statm")
        self._field = RESIDENT
        if isinstance(wanted, int):
            self.most_bytes = wanted
            return
        self.most_bytes = _share(self.used_bytes() + available_bytes(root))
        for kind, field in ((resource.RLIMIT_DATA, DATA), (resource.RLIMIT_AS, SIZE)):
            limit = resource.getrlimit(kind)[0]
            if limit != resource.RLIM_INFINITY and _share(limit) < self.most_bytes:
                self.most_bytes, self._field = _share(limit), field

    def used_bytes(self) -> int:
        """How much of it is used now. 0 on systems without Linux's /proc, where memory is not watched."""
        if self._statm is None:
            return 0
        return int(os.pread(self._statm, 200, 0).split()[self._field]) * resource.getpagesize()


def _share(bytes: int) -> int:
    """How much of it queries may use. The rest is for growth between two checks, and for the storage engine."""
    return bytes // 8 * 7


def _opened(path: Path) -> int | None:
    try:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None


def _left_by_process() -> list[int]:
    """What the limits of the process itself leave, if it has any."""
    found = []
    statm = Path("/proc/self/statm")
    for kind, field in ((resource.RLIMIT_DATA, DATA), (resource.RLIMIT_AS, SIZE)):
        limit = resource.getrlimit(kind)[0]
        if limit != resource.RLIM_INFINITY and statm.exists():
            found.append(max(0, limit - int(statm.read_text().split()[field]) * resource.getpagesize()))
    return found


def _left_by_groups(root: Path) -> list[int]:
    """What each limited control group of this process has left."""
    left = [_left(folder, *(V1 if is_v1 else V2)) for folder, is_v1 in groups_with("memory", root)]
    return [bytes for bytes in left if bytes is not None]


def _left(folder: Path, limit: str, used: str, reclaimable: str) -> int | None:
    """What a group's limit leaves, with pages of files that were not used lately; None without a limit."""
    try:
        most = (folder / limit).read_text().strip()
        if not most.isdigit():  # "max"
            return None
        taken = int((folder / used).read_text())
        words = (folder / "memory.stat").read_text().split()
    except OSError:
        return None
    if reclaimable in words:
        taken -= int(words[words.index(reclaimable) + 1])
    return max(0, int(most) - taken)
