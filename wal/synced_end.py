"""The `synced` file, which records how far the WAL has been synced so that a lost tail can be detected.

If the disk returns zeros, stale blocks or a shortened file, the end of the log looks as if it was never written. The
log alone cannot reveal this, because nothing follows its end.

Invariant: the recorded position never exceeds what is on disk. The file is written after each log sync but is not
itself synced. It is exact after a process exit, and after a power loss it lags by the kernel's writeback delay (half a
minute on Linux). A log without the file is read without this check.

A copy of a running server's directory may contain a `synced` file that is newer than the log. The file stores its own
inode number to detect this: a copy is ignored unless the segment was modified after it.
"""

import logging
import struct
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from rewinddb.wal.files import Files, write_all
from rewinddb.wal.segment import parse_name

_log = logging.getLogger("rewinddb.wal")

NAME: Final = "synced"
_POSITION: Final = struct.Struct("<IIQ")
_CRC_BYTES: Final = 4


class SyncedEnd(NamedTuple):
    """The log was on disk up to this offset of segment number `segment`."""

    segment: int
    offset: int


def read_synced_end(files: Files, directory: Path) -> SyncedEnd | None:
    """Returns the recorded position, or None if the file is missing or cannot be trusted. Raises OSError."""
    if NAME not in files.names(directory):
        return None
    handle = files.open(directory / NAME, writable=False)
    try:
        data = files.pread(handle, _CRC_BYTES + _POSITION.size, 0)
        inode, modified_ns = files.inode(handle), files.modified_ns(handle)
    finally:
        files.close(handle)
    position = data[_CRC_BYTES:]
    if len(position) == _POSITION.size and data == _with_checksum(position):
        segment, offset, own_inode = _POSITION.unpack(position)
        is_own = inode == own_inode or _segment_modified_ns(files, directory, segment) > modified_ns
        return SyncedEnd(segment, offset) if is_own else None
    if any(data):
        _log.warning("%s is damaged, so a lost tail of the log cannot be detected", directory / NAME)
    return None


def _segment_modified_ns(files: Files, directory: Path, segment: int) -> int:
    """The modification time of a segment's file, or 0 if there is none."""
    for name in files.names(directory):
        if (parse_name(name) or (0,))[0] == segment:
            handle = files.open(directory / name, writable=False)
            try:
                return files.modified_ns(handle)
            finally:
                files.close(handle)
    return 0


class SyncedEndFile:
    """Writes the `synced` file. Failures are only logged, since the log itself is durable."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._path = directory / NAME
        self._handle = -1
        self._inode = 0
        self._has_failed = False

    def note(self, segment: int, offset: int) -> None:
        """Records that the log is synced up to this position."""
        try:
            if self._handle < 0:
                self._handle = self._files.open(self._path, writable=True, create=True)
                self._inode = self._files.inode(self._handle)
            write_all(self._files, self._handle, _with_checksum(_POSITION.pack(segment, offset, self._inode)), 0)
            self._has_failed = False
        except OSError as error:
            self._log_failure(error)

    def sync(self) -> None:
        """Makes the file durable, for use after the last write."""
        try:
            if self._handle >= 0:
                self._files.datasync(self._handle)
                self._files.sync_directory(self._path.parent)
        except OSError as error:
            self._log_failure(error)

    def close(self) -> None:
        """Raises OSError."""
        handle, self._handle = self._handle, -1
        if handle >= 0:
            self._files.close(handle)

    def _log_failure(self, error: OSError) -> None:
        if not self._has_failed:
            self._has_failed = True
            _log.warning("%s cannot be written, so a lost tail of the log might not be detected: %s", self._path, error)


def _with_checksum(position: bytes) -> bytes:
    crc: int = google_crc32c.value(position)
    return crc.to_bytes(_CRC_BYTES, "little") + position
