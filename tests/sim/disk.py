"""A simulated disk that can lose unsynced data, tear writes, fail, fill up and flip bits.

Writes are visible immediately, as through the page cache. A sync makes a file's bytes or a directory's entries durable.
A power loss keeps any subset of the unsynced sectors and a prefix of the unsynced directory operations. Killing a
process loses nothing.

As on Linux, a failed sync marks unwritten sectors as clean: they stay readable until evicted, later syncs skip them,
and a power loss discards them.
"""

import errno
from pathlib import Path
from random import Random

SECTOR = 512


class PowerCut(BaseException):
    """Power was lost during a call."""


class _File:
    __slots__ = ("bytes", "dirty", "durable", "lost")

    def __init__(self) -> None:
        self.bytes = bytearray()
        self.durable = bytearray()
        self.dirty: set[int] = set()
        self.lost: set[int] = set()  # marked clean, but not on disk

    def write_back(self, sector: int) -> None:
        """Writes a sector to the disk."""
        start, end = sector * SECTOR, (sector + 1) * SECTOR
        if len(self.durable) < start:
            self.durable += bytes(start - len(self.durable))
        self.durable[start:end] = self.bytes[start:end]

    def forget(self, sector: int) -> None:
        """Evicts a clean sector, so that later reads return the disk's contents."""
        start, end = sector * SECTOR, min((sector + 1) * SECTOR, len(self.bytes))
        self.bytes[start:end] = self.durable[start:end].ljust(end - start, b"\0")


class Disk:
    """One machine's disk; implements `wal.files.Files`."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names: dict[Path, _File] = {}
        self._durable_names: dict[Path, _File] = {}
        self._name_changes: list[dict[Path, _File]] = []
        self._handles: dict[int, _File] = {}
        self._next_handle = 3
        self.cut_after: int | None = None
        """Power fails after this many more writes and syncs."""
        self.fails_sync = False
        self.is_full = False
        self.syncs = 0

    # -- wal.files.Files

    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in self._names if path.parent == directory)

    def make_directory(self, directory: Path) -> None:
        """Directories always exist."""

    def open(self, path: Path, *, writable: bool, create: bool = False) -> int:
        if path not in self._names:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
            self._names[path] = _File()
            self._name_changes.append(dict(self._names))
        self._next_handle += 1
        self._handles[self._next_handle] = self._names[path]
        return self._next_handle

    def close(self, handle: int) -> None:
        del self._handles[handle]

    def size(self, handle: int) -> int:
        return len(self._handles[handle].bytes)

    def inode(self, handle: int) -> int:
        """Constant, since files are never copied."""
        return 1

    def modified_ns(self, handle: int) -> int:
        """Unused, since files are never copied."""
        return 0

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        return bytes(self._handles[handle].bytes[offset : offset + size])

    def pwrite(self, handle: int, data: bytes, offset: int) -> int:
        """Writes without syncing, sometimes only in part."""
        file = self._handles[handle]
        if self.is_full:
            raise OSError(errno.ENOSPC, "no space left on device")
        # Unchanged bytes cannot be torn, so rewriting the last group at startup does not alter a history.
        is_new = file.bytes[offset : offset + len(data)] != data
        if len(data) > 1 and is_new and self._rng.random() < 0.02:
            data = data[: self._rng.randrange(1, len(data))]
        if len(file.bytes) < offset:
            file.bytes += bytes(offset - len(file.bytes))
        file.bytes[offset : offset + len(data)] = data
        written = range(offset // SECTOR, (offset + len(data) - 1) // SECTOR + 1)
        file.dirty.update(written)
        file.lost.difference_update(written)
        if is_new:
            self._count_down()
        return len(data)

    def datasync(self, handle: int) -> None:
        file = self._handles[handle]
        if self.fails_sync:
            self._write_some(file)
            raise OSError(errno.EIO, "input/output error")
        self._count_down()
        for sector in file.dirty:
            file.write_back(sector)
        file.dirty.clear()
        self.syncs += 1

    def rename(self, old: Path, new: Path) -> None:
        self._names[new] = self._names.pop(old)
        self._name_changes.append(dict(self._names))

    def remove(self, path: Path) -> None:
        del self._names[path]
        self._name_changes.append(dict(self._names))

    def sync_directory(self, directory: Path) -> None:
        self._count_down()
        self._durable_names = dict(self._names)
        self._name_changes.clear()

    # -- faults

    def _count_down(self) -> None:
        if self.cut_after is not None:
            self.cut_after -= 1
            if self.cut_after < 0:
                self.cut_after = None
                raise PowerCut

    def _write_some(self, file: _File) -> None:
        """Writes or loses each unsynced sector at random, and marks all as clean."""
        for sector in sorted(file.dirty):
            if self._rng.random() < 0.5:
                file.write_back(sector)
            else:
                file.lost.add(sector)
        file.dirty.clear()

    def cut_power(self) -> None:
        """Loses a random part of the unsynced data."""
        if self._name_changes:
            reached = self._rng.randrange(len(self._name_changes) + 1)
            if reached:
                self._durable_names = self._name_changes[reached - 1]
        self._name_changes.clear()
        self._names = dict(self._durable_names)
        for path in sorted(self._names):
            file = self._names[path]
            self._write_some(file)
            file.bytes = bytearray(file.durable)
            file.lost.clear()
        self.stop()

    def stop(self) -> None:
        """Closes the process's handles. Its writes stay readable, except for evicted sectors."""
        self._handles.clear()
        for path in sorted(self._names):
            file = self._names[path]
            rng = Random(len(file.lost))  # a separate RNG, so that histories without such sectors are unaffected
            if file.lost and rng.random() < 0.5:
                for sector in rng.sample(sorted(file.lost), len(file.lost) // 2):
                    file.forget(sector)
        self.cut_after = None
        self.fails_sync = False
        self.is_full = False

    def rot(self) -> bool:
        """Flips one bit of the oldest segment, if there is a later one. Returns whether it did."""
        segments = sorted(path for path in self._names if path.suffix == ".wal" and not path.name.startswith("spare"))
        if len(segments) < 2:
            return False
        file = self._names[segments[0]]
        used = len(bytes(file.bytes).rstrip(b"\0"))
        at = self._rng.randrange(used)
        file.bytes[at] ^= 1 << self._rng.randrange(8)
        file.durable = bytearray(file.bytes)
        file.dirty.clear()
        return True
