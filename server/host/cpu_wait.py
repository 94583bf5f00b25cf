"""Measures how long a thread has waited for a CPU while runnable (Linux schedstat, proc(5)). Always 0 elsewhere."""

from __future__ import annotations

from pathlib import Path
from typing import Final

SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")


def schedstat_of(pid: int) -> Path:
    """The schedstat file of another process's main thread."""
    return Path(f"/proc/{pid}/schedstat")


def cpu_wait_s(schedstat: Path = SCHEDSTAT) -> float:
    """A thread's total CPU wait in seconds; by default the calling thread's."""
    try:
        _, waited_ns, _ = schedstat.read_bytes().split()
    except (OSError, ValueError):
        return 0.0
    return int(waited_ns) / 1e9
