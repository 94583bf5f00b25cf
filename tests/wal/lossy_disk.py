"""A disk in memory whose power can be cut: what was not synced may be there afterwards, whole, in part or not at all.

One rule: it is as nasty as a real one may be, never nastier: synced bytes and synced names stay. A sync that fails
writes nothing, and what it should have written counts as written: it can be read until it leaves the memory, and the
next sync passes over it, as on Linux.
"""

import errno
from itertools import count
from pathlib import Path

PAGE = 4096
BEGUN = []
"""The disks of this test. At its end the fixture `no_file_stays_open` asks each of them for files that are open."""


class Inode:
    def __init__(self):
        self.now = bytearray()  # what readers see
        self.durable = bytearray()
        self.dirty = set()  # pages written since the last sync
        self.lost = set()  # pages that a failed sync left behind, which do not count as dirty

    def sync(self):
        """The dirty pages reach the disk, and no others."""
        self.durable = self.with_pages(self.dirty)
        self.dirty = set()

    def fail_to_sync(self):
        self.lost |= self.dirty
        self.dirty = set()

    def forget(self, pages):
        """These lost pages leave the memory."""
        for low in (page * PAGE for page in pages):
            size = len(self.now[low : low + PAGE])
            self.now[low : low + size] = self.durable[low : low + size].ljust(size, b"\0")

    def with_pages(self, pages):
        """The durable content, and what these pages hold now."""
        content = bytearray(self.durable)
        for low in sorted(page * PAGE for page in pages):
            piece = self.now[low : low + PAGE]
            content.extend(bytes(max(0, low + len(piece) - len(content))))
            content[low : low + len(piece)] = piece
        return content

    def after_power_loss(self, keep):
        """The file as a later process finds it: `keep(page)` says whether an unsynced page reached the disk."""
        found = Inode()
        content = self.with_pages([page for page in sorted(self.dirty) if keep(page)])
        found.now, found.durable = bytearray(content), content
        return found


class LossyDisk:
    """Implements `wal.files.Files` for one folder.

    `fail_at`: at which operation (counted from 1) every further one fails, with `fail_with`.
    `short_writes`: a write takes no more bytes than that at once.
    """

    def __init__(self, short_writes=None):
        BEGUN.append(self)
        self.files = {}  # name -> inode, as readers see it
        self.durable_files = {}
        self.unsynced_names = []  # changes of names since the last sync of the folder, each a function of a dict
        self.handles = {}  # of files that are open -> inode
        self.writable = set()
        self._next_handle = count(3)  # several threads open files
        self.operations = 0
        self.fail_at = None
        self.fail_with = errno.EIO
        self.only = None  # the kind of operation that fails; None: any that changes something
        self.short_writes = short_writes

    @classmethod
    def holding(cls, directory):
        """A disk with the files of a real folder, all durable."""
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
        inode = self.handles[handle]
        try:
            self._count("sync")
        except OSError:
            inode.fail_to_sync()
            raise
        inode.sync()

    def after_restart(self, rng):
        """The disk as the next process finds it where the power stayed: some of what was lost has left the memory."""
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
        """The disk as the next process finds it; `rng`, a random.Random, decides what got through."""
        if self in BEGUN:  # the process is gone, and its open files with it
            BEGUN.remove(self)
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
