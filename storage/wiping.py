"""Physically erases deleted and overwritten rows from a RocksDB directory.

RocksDB normally keeps such rows until compaction. Invariant: when `close_erased` returns, no file in the directory
contains deleted or overwritten data, including RocksDB's info logs and manifest. `wipe_deleted` does the same for key
ranges of an open engine, except for files that an open view still reads.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import UNUSED_PREFIX
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

INFO_LOGS: Final = "LOG*"  # RocksDB's info logs, which can contain keys


def wipe_deleted(engine: RocksEngine, ranges: Sequence[tuple[bytes, bytes]]) -> None:
    """Erases the deleted and overwritten data of the [low, high) ranges. Blocks. Raises RewindError or OSError."""
    engine.flush()
    engine.compact(ranges, rewrites_all=True)
    engine.renew_manifest()
    for path in engine.directory.glob(INFO_LOGS):
        os.truncate(path, 0)  # the engine keeps the newest one open


class WipingEngine(RocksEngine):
    def __init__(self, directory: Path, settings: RocksSettings) -> None:
        super().__init__(directory, settings)
        self._settings = settings

    def wipe(self, ranges: Sequence[tuple[bytes, bytes]]) -> None:
        """Deletes the [low, high) ranges and compacts them, so that no file contains their data on return."""
        changes = WriteSet()
        for low, high in ranges:
            changes.delete_range(low, high)
        self.write(changes, self.applied_index)
        self.flush()
        self.compact(ranges, rewrites_all=True)

    def put(self, values: Mapping[bytes, bytes | None]) -> None:
        """Sets single keys; None deletes one."""
        changes = WriteSet()
        for key, value in values.items():
            if value is None:
                changes.delete(key)
            else:
                changes.put(key, value)
        self.write(changes, self.applied_index)

    def close_erased(self) -> None:
        """Erases all remaining deleted and overwritten data, and closes the engine. Raises RewindError."""
        self.flush()
        self.compact([(b"\0", UNUSED_PREFIX)])
        with_tombstones = [file for file in self._db.live_files() if file["num_deletions"]]
        self.compact([(file["start_key"], file["end_key"]) for file in with_tombstones], rewrites_all=True)
        self.close()
        RocksEngine(self.directory, self._settings).close()  # reopening writes a manifest without the deleted files
        for path in self.directory.glob(INFO_LOGS):
            path.unlink()
