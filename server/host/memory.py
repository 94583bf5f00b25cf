"""Measures available and used memory, and derives the `auto` cache size, the memory limit and the number of workers.

The cache follows RethinkDB's rule for `--cache-size auto`: the memory available at startup, less 1 GiB for the server
and its queries, halved, and at least 100 MiB. The process limit is seven eighths of the memory available at startup.

Container limits and process limits (`ulimit -v`, `ulimit -d`) cap the available memory. A container's limit covers all
of its processes, so the limit of each one also falls when the others grow.
"""

from __future__ import annotations

import logging
import os
import re
import resource
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import psutil

from rewinddb.model.formatting import format_size
from rewinddb.operating_system.control_groups import cgroup_directories

log = logging.getLogger("rewinddb.server")

GIB: Final = 1 << 30
MIN_CACHE_BYTES: Final = 100 << 20
RESERVED_BYTES: Final = 1 * GIB
WORKER_BYTES: Final = 128 << 20  # the peak of one process of a job's pool
WORKERS_RESERVE_BYTES: Final = 512 << 20  # left to queries, and to a cache that is still growing
JOB_SHARE: Final = 4  # a job's pool gets 1/N of the rest, since a backup, a drill and a restore may start together
SIZE, RESIDENT, DATA = 0, 1, 5  # fields of Linux's /proc/self/statm, in pages
INACTIVE_FILES: Final = ("inactive_file",)  # counters of a cgroup's page cache
ALL_FILES: Final = (*INACTIVE_FILES, "active_file")
V2: Final = ("memory.max", "memory.current", "")
V1: Final = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_")
# The counters of what the kernel cannot reclaim. Without swap, it kills a process when they reach the cgroup's limit.
V2_HELD: Final = re.compile(rb"^(?:anon|shmem|sock|kernel_stack|pagetables|slab_unreclaimable) (\d+)", re.MULTILINE)
V1_HELD: Final = re.compile(rb"^total_(?:rss|shmem) (\d+)", re.MULTILINE)
STAT_BYTES: Final = 8192
NO_LIMIT_BYTES: Final = 1 << 60


def cache_size(setting: int | str) -> int:
    """The cache size in bytes: `setting`, or a size that fits this machine for "auto". Warns if it is too large."""
    available = available_bytes()
    size = setting if isinstance(setting, int) else max(MIN_CACHE_BYTES, (available - RESERVED_BYTES) // 2)
    sizes = format_size(size), format_size(available)
    if size > available:
        log.warning("cache may grow to %s, but only %s of memory are available", *sizes)
    elif size + RESERVED_BYTES > available:
        log.warning("cache of %s leaves little memory for the server and its queries (available: %s)", *sizes)
    return size


def workers_that_fit(requested: int, root: Path = Path("/")) -> int:
    """How many of the requested processes a job may start now. With 0, it does their work itself."""
    spare = available_bytes(root, ALL_FILES) - WORKERS_RESERVE_BYTES  # a server's files soon fill its container
    return max(0, min(requested, spare // JOB_SHARE // WORKER_BYTES))


def available_bytes(root: Path = Path("/"), reclaimable: Sequence[str] = INACTIVE_FILES) -> int:
    """The memory available to this process now, given the machine, its cgroups and its resource limits.

    `root` is the root of the file system. `reclaimable` names the page cache that counts as free in a cgroup.
    """
    available: int = psutil.virtual_memory().available
    return min([available, *_cgroups_headroom(root, reclaimable), *_rlimit_headroom()])


class ProcessMemory:
    """This process's memory use and limit.

    `setting` is a limit on resident bytes, or "auto". If a process resource limit is the tightest, usage is measured as
    that limit counts it: all data, resident or not (`ulimit -d`), or address space (`ulimit -v`).
    """

    def __init__(self, setting: int | str, root: Path = Path("/")) -> None:
        self._statm = _try_open(root / "proc/self/statm")
        self._field = RESIDENT
        self._containers = list(_limited_cgroups(root))
        if isinstance(setting, int):
            self.max_bytes = setting
            return
        self.max_bytes = _usable_bytes(self.used_bytes() + available_bytes(root, ALL_FILES))
        for kind, field in ((resource.RLIMIT_DATA, DATA), (resource.RLIMIT_AS, SIZE)):
            limit = resource.getrlimit(kind)[0]
            if limit != resource.RLIM_INFINITY and _usable_bytes(limit) < self.max_bytes:
                self.max_bytes, self._field = _usable_bytes(limit), field

    def used_bytes(self) -> int:
        """The current memory use. 0 on systems without Linux's /proc, where memory is not monitored."""
        if self._statm is None:
            return 0
        return int(os.pread(self._statm, 200, 0).split()[self._field]) * resource.getpagesize()

    def container_spare_bytes(self) -> int:
        """How much the processes of this container may still allocate together. Negative beyond its usable part."""
        spare = sys.maxsize
        for stat, counters, limit in self._containers:
            held = sum(map(int, counters.findall(os.pread(stat, STAT_BYTES, 0))))
            spare = min(spare, _usable_bytes(limit) - held)
        return spare


def _limited_cgroups(root: Path) -> Iterator[tuple[int, re.Pattern[bytes], int]]:
    """Yields (its open `memory.stat`, the counters to add up, its limit) for each cgroup that has a memory limit."""
    for directory, is_v1 in cgroup_directories("memory", root):
        limit = _cgroup_limit(directory / (V1 if is_v1 else V2)[0])
        if limit is not None and (stat := _try_open(directory / "memory.stat")) is not None:
            yield stat, V1_HELD if is_v1 else V2_HELD, limit


def _cgroup_limit(path: Path) -> int | None:
    """None without a limit, which version 2 shows as "max", and version 1 as a huge number."""
    try:
        text = path.read_text().strip()
    except OSError:
        return None
    return int(text) if text.isdigit() and int(text) < NO_LIMIT_BYTES else None


def _usable_bytes(bytes: int) -> int:
    """The part of `bytes` that queries may use. The rest covers growth between checks and the storage engine."""
    return bytes // 8 * 7


def _try_open(path: Path) -> int | None:
    try:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None


def _rlimit_headroom() -> list[int]:
    """The headroom under each resource limit of this process."""
    found = []
    statm = Path("/proc/self/statm")
    for kind, field in ((resource.RLIMIT_DATA, DATA), (resource.RLIMIT_AS, SIZE)):
        limit = resource.getrlimit(kind)[0]
        if limit != resource.RLIM_INFINITY and statm.exists():
            found.append(max(0, limit - int(statm.read_text().split()[field]) * resource.getpagesize()))
    return found


def _cgroups_headroom(root: Path, reclaimable: Sequence[str]) -> list[int]:
    """The headroom in each memory-limited cgroup of this process."""
    left = [
        _cgroup_headroom(directory, *(V1 if is_v1 else V2), reclaimable)
        for directory, is_v1 in cgroup_directories("memory", root)
    ]
    return [bytes for bytes in left if bytes is not None]


def _cgroup_headroom(directory: Path, limit: str, used: str, prefix: str, reclaimable: Sequence[str]) -> int | None:
    """A cgroup's headroom, or None if it has no limit. `prefix` precedes the names of its counters."""
    if (limit_bytes := _cgroup_limit(directory / limit)) is None:
        return None
    try:
        taken = int((directory / used).read_text())
        words = (directory / "memory.stat").read_text().split()
    except OSError:
        return None
    taken -= sum(int(words[words.index(prefix + name) + 1]) for name in reclaimable if prefix + name in words)
    return max(0, limit_bytes - taken)
