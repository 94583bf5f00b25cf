"""The control groups that this process is in: Linux's limits for containers and services.

One rule: a group is bound by those that it is a part of, too. So all of them are told, from the innermost one on.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

V2: Final = "sys/fs/cgroup"  # of version 1, each controller has a folder below


def groups_with(controller: str, root: Path = Path("/")) -> Iterator[tuple[Path, bool]]:
    """The folder of each group that may limit what a controller counts ("cpu", "memory"), and whether it is one of
    version 1. None on systems other than Linux. root: where Linux' folders are.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, group = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        top = root / V2 / controller if controllers else root / V2
        folder = top / group.lstrip("/")
        while True:  # a container sees its own group as the top
            yield folder, bool(controllers)
            if folder == top or top not in folder.parents:
                break
            folder = folder.parent


def core_count(root: Path = Path("/")) -> int:
    """The processors that this process may use: those it is bound to, or what the quotas of its container or service
    allow. root: where Linux' folders are."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quotas = [_quota(folder, is_v1) for folder, is_v1 in groups_with("cpu", root)]
    return max(1, min([cores, *(quota for quota in quotas if quota is not None)]))


def _quota(folder: Path, is_v1: bool) -> int | None:
    """How many whole processors a control group may use; None without a limit."""
    try:
        if is_v1:
            allowed, period = ((folder / name).read_text() for name in ("cpu.cfs_quota_us", "cpu.cfs_period_us"))
        else:
            allowed, period = (folder / "cpu.max").read_text().split()
    except OSError:
        return None
    return int(allowed) // int(period) if allowed.strip().isdigit() else None  # "max" or -1: no limit
