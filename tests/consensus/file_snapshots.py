"""A snapshot store that keeps each snapshot as a file in one private directory.

A file gets its final name only after its size and hash match those in the snapshot's metadata.
"""

import os
import re
from collections.abc import Callable
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from rewinddb.consensus.messages import Natural, Snapshot
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.model.errors import Corrupt, RewindError

DIGEST_BYTES: Final = 32
_NAME: Final = re.compile(r"[0-9a-z][0-9a-z._-]{0,99}")
_ARRIVING: Final = ".arriving"
_READ_BYTES: Final = 1 << 20


class Content(msgspec.Struct, frozen=True, array_like=True):
    """The file metadata in `Snapshot.data`."""

    name: str
    size: Natural
    digest: bytes


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Content)

InThread = Callable[[Callable[[], None], Callable[[Exception | None], None]], None]
"""Runs the first call off the reactor thread, then the second on it with the error or None."""


def at_once(work: Callable[[], None], done: Callable[[Exception | None], None]) -> None:
    """Runs the work synchronously."""
    try:
        work()
    except Exception as error:
        done(error)
    else:
        done(None)


def content_of(snapshot: Snapshot) -> Content:
    """Decodes a snapshot's file metadata. Raises `RewindError` if it is malformed."""
    try:
        content = _decoder.decode(snapshot.data)
    except msgspec.MsgspecError as error:
        raise RewindError(f"A snapshot does not say which file it is: {error}.") from error
    if not _NAME.fullmatch(content.name) or content.name.endswith(_ARRIVING):
        raise RewindError("A snapshot names a file that no server of ours would.")
    return content


def describe(path: Path) -> bytes:
    """The `Snapshot.data` for a complete file. Reads the whole file."""
    size, digest = _measure(path)
    return _encoder.encode(Content(path.name, size, digest))


def _measure(path: Path) -> tuple[int, bytes]:
    code, size = blake2b(digest_size=DIGEST_BYTES), 0
    with path.open("rb") as file:
        while part := file.read(_READ_BYTES):
            code.update(part)
            size += len(part)
    return size, code.digest()


class FileSource:
    def __init__(self, path: Path) -> None:
        self._file = path.open("rb")
        self.size = path.stat().st_size

    def read(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)

    def close(self) -> None:
        self._file.close()


class FileSink:
    """A file being received."""

    def __init__(self, path: Path, content: Content, in_thread: InThread) -> None:
        self._path = path
        self._arriving = path.with_name(path.name + _ARRIVING)
        self._content = content
        self._in_thread = in_thread
        self._file: BinaryIO = self._arriving.open("ab")
        self.offset = self._file.tell()
        if self.offset > content.size:
            self._file.truncate(0)
            self.offset = 0

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self.offset += len(data)

    def finish(self, done: Callable[[Exception | None], None]) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.close()
        self._in_thread(self._keep, done)

    def _keep(self) -> None:
        if _measure(self._arriving) != (self._content.size, self._content.digest):
            self._arriving.unlink()
            raise Corrupt("The snapshot that arrived is not the one that was sent.", "It will be sent again.")
        self._arriving.rename(self._path)
        directory = os.open(self._path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)

    def close(self) -> None:
        self._file.close()


class WholeSink:
    """The sink for a file that is already complete."""

    def __init__(self, size: int) -> None:
        self.offset = size

    def write(self, data: bytes) -> None:
        raise Corrupt("A snapshot that is whole gets more bytes.")

    def finish(self, done: Callable[[Exception | None], None]) -> None:
        done(None)

    def close(self) -> None:
        """Does nothing."""


class FileSnapshots:
    """Implements `snapshot_transfer.SnapshotStore` on an existing directory."""

    def __init__(self, directory: Path, in_thread: InThread = at_once) -> None:
        self._folder = directory
        self._in_thread = in_thread

    def path_of(self, snapshot: Snapshot) -> Path:
        return self._folder / content_of(snapshot).name

    def open(self, snapshot: Snapshot) -> FileSource:
        try:
            return FileSource(self.path_of(snapshot))
        except FileNotFoundError as error:
            raise SnapshotUnavailable(f"The snapshot up to index {snapshot.index} is gone.") from error

    def create_sink(self, snapshot: Snapshot, size: int) -> FileSink | WholeSink:
        content, path = content_of(snapshot), self.path_of(snapshot)
        if content.size != size:
            raise RewindError(f"A snapshot of {content.size} bytes is offered with {size}.")
        if path.exists() and _measure(path) == (content.size, content.digest):
            return WholeSink(size)
        return FileSink(path, content, self._in_thread)
