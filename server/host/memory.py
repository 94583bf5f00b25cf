"""Measures available and used memory, and derives the `auto` cache size, the memory limit and the number of workers.

The cache follows RethinkDB's rule for `--cache-size auto`: the memory available at startup, less 1 GiB for the server
and its queries, halved, and at least 100 MiB. The process limit is seven eighths of the memory available at startup.

Container limits and process limits (`ulimit -v`, `ulimit -d`) cap the available memory. A container's limit covers all
of its processes, so the limit of each one also falls when the others grow. It is the lower of `memory.max` and
`memory.high`, above which the kernel throttles them, and may change while the server runs.
"""

import logging
import os
import re
import resource
import sys
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

import psutil

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.control_groups import cgroup_directories
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.operating_system.paths import exists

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
V2_THROTTLE: Final = "memory.high"
V1: Final = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_")
# The counters of what the kernel cannot reclaim. Without swap, it kills a process when they reach the cgroup's limit.
V2_HELD: Final = re.compile(rb"^(?:anon|shmem|sock|kernel_stack|pagetables|slab_unreclaimable) (\d+)", re.MULTILINE)
V1_HELD: Final = re.compile(rb"^total_(?:rss|shmem) (\d+)", re.MULTILINE)
STAT_BYTES: Final = 8192
LIMITS_INTERVAL_S: Final = 1.0  # between two readings of a container's limits
MAX_GROWTH_BYTES_PER_S: Final = 4 * GIB  # of its other processes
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

    def __init__(self, setting: int | str, root: Path = Path("/"), seconds: MonotonicClock = monotonic_seconds) -> None:
        self._statm = _try_open(root / "proc/self/statm")
        self._field = RESIDENT
        self._root, self._seconds, self._is_auto = root, seconds, not isinstance(setting, int)
        self._cgroups = list(cgroup_directories("memory", root))
        self._stats: dict[Path, int | None] = {}  # the open `memory.stat` of each one that has had a limit
        self._limits, self._limits_s = self._read_limits(), seconds()
        self._spare_bytes, self._own_bytes, self._stat_due_s = sys.maxsize, 0, -inf  # as of the last `memory.stat`
        self._max_bytes = setting if isinstance(setting, int) else self._automatic_limit()

    def _automatic_limit(self) -> int:
        self._field = RESIDENT
        max_bytes = _usable_bytes(self.used_bytes() + available_bytes(self._root, ALL_FILES))
        for kind, field in ((resource.RLIMIT_DATA, DATA), (resource.RLIMIT_AS, SIZE)):
            limit = resource.getrlimit(kind)[0]
            if limit != resource.RLIM_INFINITY and _usable_bytes(limit) < max_bytes:
                max_bytes, self._field = _usable_bytes(limit), field
        return max_bytes

    @property
    def max_bytes(self) -> int:
        self._follow_limits()
        return self._max_bytes

    @property
    def uncontested_bytes(self) -> int:
        return self.max_bytes

    def used_bytes(self) -> int:
        """The current memory use. 0 on systems without Linux's /proc, where memory is not monitored."""
        if self._statm is None:
            return 0
        return int(os.pread(self._statm, 200, 0).split()[self._field]) * resource.getpagesize()

    def container_spare_bytes(self) -> int:
        """How much the processes of this container may still allocate together. Negative beyond its usable part.

        Reading `memory.stat` takes a lock in the kernel, so it waits until the other processes could have used up what
        was spare: 0.25 s for 1 GiB. Meanwhile only the growth of this process counts.
        """
        self._follow_limits()
        if not self._limits:
            return sys.maxsize
        now_s, own_bytes = self._seconds(), self.used_bytes()
        spare = self._spare_bytes - (own_bytes - self._own_bytes)
        if now_s < self._stat_due_s and spare > self._spare_bytes // 2:
            return spare
        spare = min(_usable_bytes(limit) - self._held_bytes(*group) for group, limit in self._limits.items())
        self._spare_bytes, self._own_bytes = spare, own_bytes
        self._stat_due_s = now_s + min(LIMITS_INTERVAL_S, spare / MAX_GROWTH_BYTES_PER_S)
        return spare

    def _held_bytes(self, directory: Path, is_v1: bool) -> int:
        if directory not in self._stats:
            self._stats[directory] = _try_open(directory / "memory.stat")
        if (stat := self._stats[directory]) is None:
            return 0
        return sum(map(int, (V1_HELD if is_v1 else V2_HELD).findall(os.pread(stat, STAT_BYTES, 0))))

    def _follow_limits(self) -> None:
        if (now_s := self._seconds()) - self._limits_s >= LIMITS_INTERVAL_S:
            self._limits_s = now_s
            if (limits := self._read_limits()) != self._limits:
                self._limits, self._stat_due_s = limits, -inf
                self._max_bytes = self._automatic_limit() if self._is_auto else self._max_bytes

    def _read_limits(self) -> dict[tuple[Path, bool], int]:
        """Returns the limit of each cgroup that has one, by (directory, is version 1)."""
        limits = {group: _cgroup_limit(*group) for group in self._cgroups}
        return {group: limit for group, limit in limits.items() if limit is not None}


def _cgroup_limit(directory: Path, is_v1: bool) -> int | None:
    """None without a limit, which version 2 shows as "max", and version 1 as a huge number."""
    limits = []
    for name in (V1[0],) if is_v1 else (V2[0], V2_THROTTLE):
        with suppress(OSError), open(f"{directory}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 (every second)
            text = file.read(64).strip()
            limits += [int(text)] if text.isdigit() and int(text) < NO_LIMIT_BYTES else []
    return min(limits, default=None)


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
        if limit != resource.RLIM_INFINITY and exists(statm):
            found.append(max(0, limit - int(statm.read_text().split()[field]) * resource.getpagesize()))
    return found


def _cgroups_headroom(root: Path, reclaimable: Sequence[str]) -> list[int]:
    """The headroom in each memory-limited cgroup of this process."""
    left = [_cgroup_headroom(*group, reclaimable) for group in cgroup_directories("memory", root)]
    return [bytes for bytes in left if bytes is not None]


def _cgroup_headroom(directory: Path, is_v1: bool, reclaimable: Sequence[str]) -> int | None:
    """A cgroup's headroom, or None if it has no limit."""
    _, used, prefix = V1 if is_v1 else V2  # `prefix` precedes the names of its counters
    if (limit_bytes := _cgroup_limit(directory, is_v1)) is None:
        return None
    try:
        taken = int((directory / used).read_text())
        words = (directory / "memory.stat").read_text().split()
    except OSError:
        return None
    taken -= sum(int(words[words.index(prefix + name) + 1]) for name in reclaimable if prefix + name in words)
    return max(0, limit_bytes - taken)
