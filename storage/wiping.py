"""Physically erases deleted and overwritten rows from a RocksDB directory that no server is using.

RocksDB normally keeps such rows until compaction. Invariant: when `close_erased` returns, no file in the directory
contains deleted or overwritten data, including RocksDB's info logs and manifest.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from rewinddb.storage.engine import WriteSet
from rewinddb.storage.rocks import RocksEngine, convert_error
from rewinddb.storage.rocks_options import RocksSettings

INFO_LOGS: Final = "LOG*"  # RocksDB's info logs, which can contain keys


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
        for low, high in ranges:
            self._compact(low, high)

    def put(self, values: Mapping[bytes, bytes | None]) -> None:
        """Sets single keys; None deletes one."""
        changes = WriteSet()
        for key, value in values.items():
            if value is None:
                changes.delete(key)
            else:
                changes.put(key, value)
        self.write(changes, self.applied_index)

    def _compact(self, low: bytes | None, high: bytes | None) -> None:
        database: Any = self._db
        try:
            database.compact_range(low, high)
        except Exception as error:  # rocksdict raises plain Exception
            raise convert_error(error) from error

    def close_erased(self) -> None:
        """Erases all remaining deleted and overwritten data, and closes the engine. Raises RewindError."""
        self.flush()
        self._compact(None, None)
        self.close()
        RocksEngine(self.directory, self._settings).close()  # reopening writes a manifest without the deleted files
        for path in self.directory.glob(INFO_LOGS):
            path.unlink()
