"""Portable file syncs, atomic file replacement, directory locks, and the system's clocks.

Operating systems differ in how to make a file durable and in which clock keeps running during suspend, so all code that
needs either must use this module.
"""

import errno
import fcntl
import mmap
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, cast

from rewinddb.model.clocks import MonotonicClock, MonotonicSeconds, WallClock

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


def punch_hole(handle: int, start: int, end: int) -> None:
    """Frees the disk space of a part of a writable file, where the system supports that. Raises OSError.

    Both offsets are rounded down to a page. Python has no `fallocate`, but Linux implements MADV_REMOVE with it.
    """
    start, end = (offset - offset % mmap.ALLOCATIONGRANULARITY for offset in (start, end))
    if start < end and hasattr(mmap, "MADV_REMOVE"):
        try:
            with mmap.mmap(handle, end - start, offset=start) as part:
                part.madvise(mmap.MADV_REMOVE)
        except OSError as error:
            if error.errno not in (*_UNSUPPORTED, errno.ENODEV, errno.ENOSYS):
                raise


@contextmanager
def atomic_file(
    path: Path, *, mode: int = 0o666, sync: bool = True, temporary: Path | None = None
) -> Iterator[BinaryIO]:
    """Opens a temporary file that replaces `path` if the block succeeds, and is deleted otherwise. Raises OSError.

    The rename is durable only once the caller has synced the directory with `sync_path`.

    Args:
        mode: The permissions of the new file, before the umask.
        sync: Syncs the contents before the rename. Without it, a power loss can leave `path` empty or incomplete.
        temporary: The name to write under, by default `path` with ".new" appended. A leftover file is replaced, so
            concurrent writers need unique names.
    """
    temporary = temporary or path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    handle = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(handle, "w+b") as file:
            yield file
            if sync:
                file.flush()
                sync_file(handle)
        temporary.replace(path)
    except BaseException:
        with suppress(OSError):  # keep the original error
            temporary.unlink()
        raise


def write_atomically(
    path: Path, content: bytes, *, mode: int = 0o666, sync: bool = True, temporary: Path | None = None
) -> None:
    """Replaces a file's contents through `atomic_file`. Raises OSError."""
    with atomic_file(path, mode=mode, sync=sync, temporary=temporary) as file:
        file.write(content)


def remove_tree(path: Path) -> None:
    """Deletes as much of a scratch directory as it can. The directory need not exist."""
    shutil.rmtree(path, ignore_errors=True)


@contextmanager
def locked_directory(path: Path) -> Iterator[None]:
    """Waits until no other thread or process has locked a directory, and locks it for the block. Raises OSError."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


wall_seconds: Final = cast(WallClock, time.time)
monotonic_seconds: Final = cast(MonotonicClock, time.monotonic)

boot_ns: Final[Callable[[], int]] = partial(time.clock_gettime_ns, _BOOT_CLOCK)
"""Monotonic nanoseconds, including time suspended. Implemented in C, because every read calls it."""


def boot_seconds() -> MonotonicSeconds:
    return MonotonicSeconds(time.clock_gettime(_BOOT_CLOCK))


def boot_id(file: Path = Path("/proc/sys/kernel/random/boot_id")) -> str:
    """The unique ID of the current boot, or an empty string if the system has none."""
    try:
        return file.read_text(encoding="ascii").strip()
    except OSError:
        return ""
