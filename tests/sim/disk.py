"""A disk that can lose what was not synced, tear a write, fail, fill up, and rot.

What is written shows at once to whoever reads, as through the system's page cache. A sync makes a file's
bytes (or a folder's names) durable. A power cut keeps any subset of the unsynced sectors, and the
unsynced changes of names up to some point. A process that is killed loses nothing: its pages stay.

A sync that fails leaves sectors that were not written and count as if they were, as Linux does: they are read from
memory until they leave it, a later sync passes over them, and a power cut takes them.
"""

from __future__ import annotations

import errno
from pathlib import Path
from random import Random

SECTOR = 512


class PowerCut(BaseException):
    """The machine lost its power in the middle of a call."""


class _File:
    __slots__ = ("bytes", "dirty", "durable", "lost")

    def __init__(self) -> None:
        self.bytes = bytearray()
        self.durable = bytearray()
        self.dirty: set[int] = set()
        self.lost: set[int] = set()  # not on the disk, though they count as written

    def write_back(self, sector: int) -> None:
        """A sector reaches the disk."""
        start, end = sector * SECTOR, (sector + 1) * SECTOR
        if len(self.durable) < start:
            self.durable += bytes(start - len(self.durable))
        self.durable[start:end] = self.bytes[start:end]

    def forget(self, sector: int) -> None:
        """A clean sector leaves the memory: from now on it reads as the disk has it."""
        start, end = sector * SECTOR, min((sector + 1) * SECTOR, len(self.bytes))
        self.bytes[start:end] = self.durable[start:end].ljust(end - start, b"\0")


class Disk:
    """One machine's disk; implements `wal.files.Files`."""

    def __init__(self, rng: Random) -> None:
        self._dice = rng
        self._names: dict[Path, _File] = {}
        self._durable_names: dict[Path, _File] = {}
        self._name_changes: list[dict[Path, _File]] = []
        self._handles: dict[int, _File] = {}
        self._next_handle = 3
        self.cut_after: int | None = None
        """The power fails after so many more writes and syncs."""
        self.fails_sync = False
        self.is_full = False
        self.syncs = 0

    # -- wal.files.Files

    def names(self, directory: Path) -> list[str]:
        """The names in a folder."""
        return sorted(path.name for path in self._names if path.parent == directory)

    def make_directory(self, directory: Path) -> None:
        """Folders are always there."""

    def open(self, path: Path, *, writable: bool, create: bool = False) -> int:
        """Open a file, making it if told so."""
        if path not in self._names:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
            self._names[path] = _File()
            self._name_changes.append(dict(self._names))
        self._next_handle += 1
        self._handles[self._next_handle] = self._names[path]
        return self._next_handle

    def close(self, handle: int) -> None:
        """Close a file."""
        del self._handles[handle]

    def size(self, handle: int) -> int:
        """The length of a file."""
        return len(self._handles[handle].bytes)

    def inode(self, handle: int) -> int:
        """All files are the originals: nobody copies any."""
        return 1

    def modified_ns(self, handle: int) -> int:
        """Nobody asks for the time of an original."""
        return 0

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        """Read, also what is not synced."""
        return bytes(self._handles[handle].bytes[offset : offset + size])

    def pwrite(self, handle: int, data: bytes, offset: int) -> int:
        """Write without syncing; sometimes less than asked, as the system may."""
        file = self._handles[handle]
        if self.is_full:
            raise OSError(errno.ENOSPC, "no space left on device")
        # What stands there already cannot be torn: a start writes the last group anew, and changes no history by that.
        is_new = file.bytes[offset : offset + len(data)] != data
        if len(data) > 1 and is_new and self._dice.random() < 0.02:
            data = data[: self._dice.randrange(1, len(data))]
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
        """Make a file's bytes durable."""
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
        """Give a file another name."""
        self._names[new] = self._names.pop(old)
        self._name_changes.append(dict(self._names))

    def remove(self, path: Path) -> None:
        """Remove a name."""
        del self._names[path]
        self._name_changes.append(dict(self._names))

    def sync_directory(self, directory: Path) -> None:
        """Make the names durable."""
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
        """Each unsynced sector reaches the disk, or does not; then none counts as unsynced."""
        for sector in sorted(file.dirty):
            if self._dice.random() < 0.5:
                file.write_back(sector)
            else:
                file.lost.add(sector)
        file.dirty.clear()

    def cut_power(self) -> None:
        """Lose what was not synced, or parts of it."""
        if self._name_changes:
            reached = self._dice.randrange(len(self._name_changes) + 1)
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
        """The process ends: its handles are closed, what it wrote stays to be read, but for what leaves the memory."""
        self._handles.clear()
        for path in sorted(self._names):
            file = self._names[path]
            rng = Random(len(file.lost))  # of its own: histories without such sectors stay what they are
            if file.lost and rng.random() < 0.5:
                for sector in rng.sample(sorted(file.lost), len(file.lost) // 2):
                    file.forget(sector)
        self.cut_after = None
        self.fails_sync = False
        self.is_full = False

    def rot(self) -> bool:
        """Flip one bit of the oldest segment, if there is a later one; whether it was done."""
        segments = sorted(path for path in self._names if path.suffix == ".wal" and not path.name.startswith("spare"))
        if len(segments) < 2:
            return False
        file = self._names[segments[0]]
        used = len(bytes(file.bytes).rstrip(b"\0"))
        at = self._dice.randrange(used)
        file.bytes[at] ^= 1 << self._dice.randrange(8)
        file.durable = bytearray(file.bytes)
        file.dirty.clear()
        return True
