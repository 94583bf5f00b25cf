"""Portable wrappers for durable file syncs and for a monotonic clock that keeps running during suspend.

All code that needs either must use this module, since operating systems differ in both.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

_FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""macOS only. Its `fsync` leaves data in the drive's cache, which a power loss discards."""

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)  # some network file systems support only `fsync`

_BOOT_CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""CLOCK_MONOTONIC stops during suspend on Linux, but not on macOS."""


def sync_file(
    handle: int, full_sync: int | None = _FULL_SYNC, control: Callable[[int, int], object] = fcntl.fcntl
) -> None:
    """Makes an open file's contents or an open directory's entries durable. Raises OSError."""
    if full_sync is not None:
        try:
            control(handle, full_sync)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(handle)


sync_data: Final[Callable[[int], None]] = sync_file if _FULL_SYNC is not None else getattr(os, "fdatasync", os.fsync)
"""Like `sync_file`, for contents and length only, which is cheaper on some systems."""


def sync_path(path: Path) -> None:
    """Like `sync_file`, given the path of a file or directory."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_file(handle)
    finally:
        os.close(handle)


boot_ns: Final[Callable[[], int]] = partial(time.clock_gettime_ns, _BOOT_CLOCK)
"""Monotonic nanoseconds, including time suspended. Implemented in C, because every read calls it."""


def boot_seconds() -> float:
    """`boot_ns` in seconds."""
    return time.clock_gettime(_BOOT_CLOCK)


def boot_id(file: Path = Path("/proc/sys/kernel/random/boot_id")) -> str:
    """The unique ID of the current boot, or an empty string if the system has none."""
    try:
        return file.read_text(encoding="ascii").strip()
    except OSError:
        return ""
