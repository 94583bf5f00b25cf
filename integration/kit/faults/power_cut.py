"""Runs `rewinddb` and maintains a copy of the WAL with only the bytes that would survive a power loss.

    python -m integration.kit.faults.power_cut IMAGE serve ...

Bytes reach the copy only when they are synced. Directory operations reach it immediately, as on a journaling file
system. The tests of `wal/` cover directory operations that are delayed.

While the file IMAGE.stall exists, syncs of the log hang. Creating IMAGE.once lets one of them pass.
"""

import os
import sys
import time
from collections import defaultdict
from pathlib import Path

from rewinddb.wal.async_sync import AioSyncer
from rewinddb.wal.files import OsFiles


class Image:
    """The durable contents of all WAL files."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.names = {}  # handle -> name
        self.dirty = defaultdict(list)  # name -> (offset, bytes) not synced
        self.stall, self.once = self.directory.with_suffix(".stall"), self.directory.with_suffix(".once")

    def wait_for_disk(self, handle):
        name = self.names[handle]
        if name.endswith(".wal") and not name.startswith("spare"):
            while self.stall.exists() and not self.once.exists():
                time.sleep(0.01)
            self.once.unlink(missing_ok=True)

    def opened(self, handle, path):
        self.names[handle] = path.name
        (self.directory / path.name).touch()

    def written(self, handle, data, offset):
        self.dirty[self.names[handle]].append((offset, bytes(data)))

    def synced(self, handle):
        name = self.names[handle]
        with (self.directory / name).open("r+b") as file:
            for offset, data in self.dirty.pop(name, ()):
                file.seek(offset)
                file.write(data)

    def renamed(self, old, new):
        (self.directory / old.name).rename(self.directory / new.name)
        self.names = {handle: new.name if name == old.name else name for handle, name in self.names.items()}
        if old.name in self.dirty:
            self.dirty[new.name] = self.dirty.pop(old.name)

    def removed(self, path):
        (self.directory / path.name).unlink()
        self.dirty.pop(path.name, None)


def watch(image):
    """Mirrors every file operation of the WAL into the durable copy."""
    plain = {name: getattr(OsFiles, name) for name in ("open", "pwrite", "datasync", "rename", "remove")}

    def opening(self, path, *, writable, create=False):
        handle = plain["open"](self, path, writable=writable, create=create)
        if writable:
            image.opened(handle, path)
        return handle

    def pwrite(self, handle, data, offset):
        written = plain["pwrite"](self, handle, data, offset)
        image.written(handle, data[:written], offset)
        return written

    def datasync(self, handle):
        image.wait_for_disk(handle)
        plain["datasync"](self, handle)
        image.synced(handle)

    begin = AioSyncer.begin

    def beginning(self, handle, ended):
        """Nothing else is written until the sync completes."""

        def on_synced(error):
            if error is None:
                image.synced(handle)
            ended(error)

        return not image.stall.exists() and begin(self, handle, on_synced)  # otherwise a thread syncs

    def rename(self, old, new):
        plain["rename"](self, old, new)
        image.renamed(old, new)

    def remove(self, path):
        plain["remove"](self, path)
        image.removed(path)

    OsFiles.open, OsFiles.pwrite, OsFiles.datasync = opening, pwrite, datasync
    OsFiles.rename, OsFiles.remove = rename, remove
    AioSyncer.begin = beginning


def cut_power(log, image, rng):
    """Simulates a power loss: `log` gets the durable contents and a random subset of the unsynced pages."""
    kept = 0
    for path in image.iterdir():
        durable = bytearray(path.read_bytes())
        later = (log / path.name).read_bytes() if (log / path.name).exists() else b""
        durable.extend(bytes(max(0, len(later) - len(durable))))
        for offset in range(0, len(later), 4096):
            page = later[offset : offset + 4096]
            if durable[offset : offset + 4096] != page and rng.random() < 0.5:
                durable[offset : offset + len(page)] = page
                kept += 1
        (log / path.name).write_bytes(durable)
    for path in log.iterdir():
        if path.is_file() and not (image / path.name).exists():
            path.unlink()
    return kept


if __name__ == "__main__":
    watch(Image(sys.argv.pop(1)))
    os.environ["PYTHONUNBUFFERED"] = "1"
    from rewinddb.cli.main import main

    main()
