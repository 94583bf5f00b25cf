"""An in-memory disk that simulates power loss: unsynced data may survive completely, partly or not at all.

Synced bytes and names always survive. As on Linux, a failed sync writes nothing but marks its pages clean: they stay
readable until evicted, and the next sync skips them.
"""

import errno
from itertools import count
from pathlib import Path

PAGE = 4096
DISKS = []
"""The disks of the current test, which the fixture `no_file_stays_open` checks for open files."""


class Inode:
    def __init__(self):
        self.now = bytearray()  # what readers see
        self.durable = bytearray()
        self.dirty = set()  # pages written since the last sync
        self.lost = set()  # pages marked clean by a failed sync

    def sync(self):
        """Writes the dirty pages to the disk."""
        self.durable = self.with_pages(self.dirty)
        self.dirty = set()

    def fail_to_sync(self):
        self.lost |= self.dirty
        self.dirty = set()

    def forget(self, pages):
        """Evicts these lost pages from the page cache."""
        for low in (page * PAGE for page in pages):
            size = len(self.now[low : low + PAGE])
            self.now[low : low + size] = self.durable[low : low + size].ljust(size, b"\0")

    def with_pages(self, pages):
        """The durable contents, overlaid with these cached pages."""
        content = bytearray(self.durable)
        for low in sorted(page * PAGE for page in pages):
            chunk = self.now[low : low + PAGE]
            content.extend(bytes(max(0, low + len(chunk) - len(content))))
            content[low : low + len(chunk)] = chunk
        return content

    def after_power_loss(self, keep):
        """The file as a later process finds it: `keep(page)` says whether an unsynced page reached the disk."""
        found = Inode()
        content = self.with_pages([page for page in sorted(self.dirty) if keep(page)])
        found.now, found.durable = bytearray(content), content
        return found


class LossyDisk:
    """Implements `wal.files.Files` for one directory.

    From operation number `fail_at` (counted from 1), every operation fails with `fail_with`. `short_writes` limits the
    bytes per write.
    """

    def __init__(self, short_writes=None):
        DISKS.append(self)
        self.files = {}  # name -> inode, as readers see it
        self.durable_files = {}
        self.unsynced_names = []  # directory operations since the last sync, each a function of a dict
        self.handles = {}  # open handle -> inode
        self.writable = set()
        self._next_handle = count(3)  # several threads open files
        self.operations = 0
        self.read_calls = self.sync_calls = 0
        self.fail_at = None
        self.fail_with = errno.EIO
        self.only = None  # the kind of operation that fails; None for any that modifies the disk
        self.short_writes = short_writes

    @classmethod
    def holding(cls, directory):
        """A disk with the files of a real directory, all durable."""
        disk = cls()
        for path in directory.iterdir():
            disk.files[path.name] = inode = Inode()
            inode.now, inode.durable = bytearray(path.read_bytes()), bytearray(path.read_bytes())
        disk.durable_files = dict(disk.files)
        return disk

    def _count(self, kind):
        if self.only is None or self.only == kind:
            self.operations += 1
            if self.fail_at is not None and self.operations >= self.fail_at:
                raise OSError(self.fail_with, f"{kind} failed")

    def _change(self, change):
        change(self.files)
        self.unsynced_names.append(change)

    def names(self, directory):
        return list(self.files)

    def make_directory(self, directory):
        pass

    def open(self, path, *, writable, create=False):
        if path.name not in self.files:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
            self._count("create")
            inode = Inode()
            self._change(lambda files: files.setdefault(path.name, inode))
        handle = next(self._next_handle)
        self.handles[handle] = self.files[path.name]
        if writable:
            self.writable.add(handle)
        return handle

    def close(self, handle):
        del self.handles[handle]

    def size(self, handle):
        return len(self.handles[handle].now)

    def inode(self, handle):
        return 1  # no file is a copy

    def modified_ns(self, handle):
        return 0

    def pread(self, handle, size, offset):
        self.read_calls += 1
        return bytes(self.handles[handle].now[offset : offset + size])

    def pwrite(self, handle, data, offset):
        inode = self.handles[handle]
        if handle not in self.writable:
            raise OSError(errno.EBADF, "the file was opened to be read only")
        data = data[: self.short_writes] if self.short_writes else data
        try:
            self._count("write")
        except OSError:
            self._store(inode, data[: len(data) // 2], offset)
            raise
        self._store(inode, data, offset)
        return len(data)

    def _store(self, inode, data, offset):
        if len(inode.now) < offset:
            inode.now.extend(bytes(offset - len(inode.now)))
        inode.now[offset : offset + len(data)] = data
        pages = range(offset // PAGE, (offset + len(data) - 1) // PAGE + 1)
        inode.dirty.update(pages)
        inode.lost.difference_update(pages)

    def datasync(self, handle):
        self.sync_calls += 1
        inode = self.handles[handle]
        try:
            self._count("sync")
        except OSError:
            inode.fail_to_sync()
            raise
        inode.sync()

    def after_restart(self, rng):
        """The disk after a process restart without power loss: some lost pages have been evicted."""
        for _, inode in sorted(self.files.items()):
            share = rng.choice([0.0, 0.0, 0.5, 1.0])
            inode.forget([page for page in sorted(inode.lost) if rng.random() < share])
        return self

    def rename(self, old, new):
        self._count("rename")
        self._change(lambda files: files.update({new.name: files.pop(old.name)}) if old.name in files else None)

    def remove(self, path):
        self._count("remove")
        self._change(lambda files: files.pop(path.name, None))

    def sync_directory(self, directory):
        self._count("sync folder")
        self.durable_files = dict(self.files)
        self.unsynced_names = []

    def after_power_loss(self, rng):
        """The disk after a power loss. The RNG decides which unsynced data survives."""
        if self in DISKS:  # the process is gone, and its open files with it
            DISKS.remove(self)
        found = LossyDisk(self.short_writes)
        share = rng.choice([0.0, 0.3, 0.5, 0.9, 1.0])
        names = dict(self.durable_files)
        for change in self.unsynced_names:
            if rng.random() < share:
                change(names)
        found.files = {name: inode.after_power_loss(lambda page: rng.random() < share) for name, inode in names.items()}
        found.durable_files = dict(found.files)
        return found

    def contents(self, name):
        return bytes(self.files[name].now)


FOLDER = Path("log")
