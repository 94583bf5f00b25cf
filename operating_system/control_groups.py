"""Finds this process's Linux control groups (cgroups), which limit containers and services, and its CPU quota.

A cgroup is also bound by its ancestors' limits, so all of them are considered, from the innermost outwards.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

CGROUP_ROOT: Final = "sys/fs/cgroup"  # in cgroup v1, each controller has a subdirectory


def cgroup_directories(controller: str, root: Path = Path("/")) -> Iterator[tuple[Path, bool]]:
    """Yields (directory, is cgroup v1) for each group that may limit `controller` ("cpu" or "memory").

    Yields nothing on other operating systems. `root` is the root of the file system.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, group = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        top = root / CGROUP_ROOT / controller if controllers else root / CGROUP_ROOT
        directory = top / group.lstrip("/")
        while True:  # a container sees its own group as the top
            yield directory, bool(controllers)
            if directory == top or top not in directory.parents:
                break
            directory = directory.parent


def core_count(root: Path = Path("/")) -> int:
    """The number of cores available to this process, given its CPU affinity and cgroup quotas."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quotas = [_quota(directory, is_v1) for directory, is_v1 in cgroup_directories("cpu", root)]
    return max(1, min([cores, *(quota for quota in quotas if quota is not None)]))


def _quota(directory: Path, is_v1: bool) -> int | None:
    """A cgroup's CPU quota in whole cores, or None if it is unlimited."""
    try:
        if is_v1:
            allowed, period = ((directory / name).read_text() for name in ("cpu.cfs_quota_us", "cpu.cfs_period_us"))
        else:
            allowed, period = (directory / "cpu.max").read_text().split()
    except OSError:
        return None
    return int(allowed) // int(period) if allowed.strip().isdigit() else None  # "max" or -1: no limit
