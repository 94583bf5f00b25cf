"""The file system interface of the WAL. Tests replace it with a disk that simulates power loss.

Each method is a thin wrapper around a system call and raises its OSError.
"""

import errno
import os
from pathlib import Path
from typing import Final, Protocol

from rewinddb.model.errors import DiskFull, RewindError, SyncFailed
from rewinddb.operating_system.os_calls import sync_data, sync_path

NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_FULL: Final = NO_SPACE | {errno.EROFS}


class Files(Protocol):
    """Changes are durable only after `datasync` (contents, length) or `sync_directory` (names)."""

    def names(self, directory: Path) -> list[str]: ...
    def make_directory(self, directory: Path) -> None: ...
    def open(self, path: Path, *, writable: bool, create: bool = False) -> int: ...
    def close(self, handle: int) -> None: ...
    def size(self, handle: int) -> int: ...
    def inode(self, handle: int) -> int: ...
    def modified_ns(self, handle: int) -> int: ...
    def pread(self, handle: int, size: int, offset: int) -> bytes: ...
    def pwrite(self, handle: int, data: bytes, offset: int) -> int: ...
    def datasync(self, handle: int) -> None: ...
    def rename(self, old: Path, new: Path) -> None: ...
    def remove(self, path: Path) -> None: ...
    def sync_directory(self, directory: Path) -> None: ...


class OsFiles:
    """`Files` implemented with real system calls."""

    def names(self, directory: Path) -> list[str]:
        return [path.name for path in directory.iterdir()]

    def make_directory(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)

    def open(self, path: Path, *, writable: bool, create: bool = False) -> int:
        flags = (os.O_RDWR if writable else os.O_RDONLY) | (os.O_CREAT if create else 0)
        return os.open(path, flags | os.O_CLOEXEC, 0o640)

    def close(self, handle: int) -> None:
        os.close(handle)

    def size(self, handle: int) -> int:
        return os.fstat(handle).st_size

    def inode(self, handle: int) -> int:
        return os.fstat(handle).st_ino

    def modified_ns(self, handle: int) -> int:
        return os.fstat(handle).st_mtime_ns

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        return os.pread(handle, size, offset)

    def pwrite(self, handle: int, data: bytes, offset: int) -> int:
        return os.pwrite(handle, data, offset)

    def datasync(self, handle: int) -> None:
        sync_data(handle)

    def rename(self, old: Path, new: Path) -> None:
        old.rename(new)

    def remove(self, path: Path) -> None:
        path.unlink()

    def sync_directory(self, directory: Path) -> None:
        sync_path(directory)


def read_all(files: Files, handle: int, offset: int = 0) -> bytes:
    """Everything from `offset` to the end of the file."""
    parts: list[bytes] = []
    while part := files.pread(handle, 64 << 20, offset):
        parts.append(part)
        offset += len(part)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def write_all(files: Files, handle: int, data: bytes, offset: int) -> None:
    """Writes all of `data` at `offset`, continuing after short writes. Raises OSError."""
    while (written := files.pwrite(handle, data, offset)) < len(data):
        if written <= 0:
            raise OSError(errno.EIO, "a write returned zero bytes")
        data, offset = data[written:], offset + written


def write_zeros(files: Files, handle: int, begin: int, end: int, chunk_bytes: int) -> None:
    """Zero-fills the file from `begin` to `end` in chunks of `chunk_bytes`. Raises OSError."""
    for at in range(begin, end, chunk_bytes):
        write_all(files, handle, bytes(min(chunk_bytes, end - at)), at)


def fatal_error(error: OSError, directory: Path) -> RewindError:
    """Converts a failed write or sync to DiskFull or SyncFailed, with a hint for the operator."""
    if error.errno in _FULL:
        return DiskFull(
            f"The log in {directory} cannot grow: {error.strerror}.",
            "Free space on its disk (or make it writable), then start the server again; nothing acknowledged is lost.",
        )
    return SyncFailed(
        f"The log in {directory} could not be written: {error.strerror or error}.",
        "What is on disk is unknown until it is read back: check the disk, then start the server again.",
    )
