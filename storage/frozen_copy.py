"""Copies the flushed state of a storage directory that is being written, with hard links.

RocksDB does not define what a second reader of an open directory sees. The copy is what a crash would have left, and
nothing writes to it. Unlike a checkpoint, it needs no flush, which could start a compaction that meets damage.
"""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.operating_system.os_calls import sync_path
from rewinddb.operating_system.paths import entries, is_symlink
from rewinddb.storage.manifest import CURRENT
from rewinddb.storage.rocks_errors import damage_error

MAX_ATTEMPTS: Final = 1000
_NO_HARD_LINKS: Final = (errno.EPERM, errno.EXDEV, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK)


@contextmanager
def stand_in(directory: Path, scratch: Path) -> Iterator[Path]:
    """Yields a temporary directory in `scratch`. Damage that the block finds there is reported for `directory`."""
    with TemporaryDirectory(prefix="made-check-", dir=scratch) as name:
        try:
            yield Path(name)
        except StorageDamaged as error:
            raise type(error)(error.message.replace(name, str(directory)), error.hint, error.file) from error


@contextmanager
def frozen_copy(directory: Path, scratch: Path) -> Iterator[Path]:
    """Yields the copy. Raises StorageDamaged, or another RewindError or OSError if it cannot be made."""
    with stand_in(directory, scratch) as copy:
        metadata = _read_metadata(directory)
        for _ in range(MAX_ATTEMPTS):
            _link_files(directory, copy)
            before, metadata = metadata, _read_metadata(directory)
            if before == metadata:  # RocksDB deletes a file only after its MANIFEST says so
                break
        else:
            raise RewindError("The storage files change faster than they can be linked.")
        for name, contents in metadata.items():
            (copy / name).write_bytes(contents)
        yield copy


def make_lasting_copy(directory: Path, target: Path, scratch: Path) -> None:
    """Creates `target` as a durable frozen copy, which outlives `directory`. Raises as `frozen_copy`."""
    with frozen_copy(directory, scratch) as copy:
        for path in copy.iterdir():
            if is_symlink(path):
                raise RewindError(f"The file system of {directory} does not support hard links.")
            sync_path(path)
        sync_path(copy)
        sync_path(copy.rename(target).parent)


def retained_bytes(copy: Path, directory: Path) -> int:
    """Returns the size of the files in a copy that compactions have deleted from its directory."""
    return sum((copy / name).lstat().st_size for name in _file_names(copy) - _file_names(directory))


def _file_names(directory: Path) -> set[str]:
    return {path.name for path in entries(directory, "*.sst")}


def _read_metadata(directory: Path) -> dict[str, bytes]:
    """Returns CURRENT and the MANIFEST that it names. Opening the copy reports one that is missing."""
    found, path = {}, directory / CURRENT
    try:
        found[CURRENT] = path.read_bytes()
        if re.fullmatch(rb"MANIFEST-\d+\n", found[CURRENT]):
            path = directory / found[CURRENT].decode().strip()
            found[path.name] = path.read_bytes()
    except OSError as error:
        if error.errno == errno.EIO:
            raise damage_error(path, f"cannot be read: {error.strerror}") from error
        if error.errno != errno.ENOENT:
            raise
    return found


def _link_files(directory: Path, copy: Path) -> None:
    for name in _file_names(directory):
        with suppress(FileNotFoundError, FileExistsError):
            try:
                os.link(directory / name, copy / name)
            except OSError as error:
                if error.errno not in _NO_HARD_LINKS:
                    raise
                (copy / name).symlink_to(directory.absolute() / name)  # a compaction can then make it count as missing
