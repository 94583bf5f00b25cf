"""Recognizes a data directory of RethinkDB, and locks it. `migration/directories` reads its files.

It has the file `metadata` and one file per table, named by the table's UUID. Any of them may be missing or damaged.
"""

import errno
import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from rewinddb.model.errors import FolderInUse, ToolFailed
from rewinddb.operating_system.paths import exists, is_dir, is_file

FILE_MAGIC: Final = b"RethinkDB\0"
METADATA: Final = "metadata"
LOG_FILE: Final = "log_file"
CONVERSION_RECORD: Final = "converted.json"  # in the converted directory
_TABLE_FILE: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS)  # RethinkDB does not start on such a file system


def rethinkdb_files(directory: Path) -> list[Path]:
    """Lists the files that are named like the metadata or a table. Raises ToolFailed."""
    try:
        named = (entry for entry in directory.iterdir() if entry.name == METADATA or _TABLE_FILE.fullmatch(entry.name))
        return sorted(entry for entry in named if is_file(entry))
    except OSError as error:
        raise ToolFailed(f"Cannot read {directory}: {error.strerror}.") from error


def is_rethinkdb_directory(directory: Path) -> bool:
    files = rethinkdb_files(directory) if os.access(directory, os.R_OK | os.X_OK) and is_dir(directory) else []
    if directory / METADATA in files and (len(files) > 1 or exists(directory / LOG_FILE)):
        return True
    return any(map(is_rethinkdb_file, files))


def is_rethinkdb_file(path: Path) -> bool:
    """Whether it begins like the metadata or a table. A pipe is not read."""
    with suppress(OSError):
        if is_file(path):
            with path.open("rb") as file:
                return file.read(len(FILE_MAGIC)) == FILE_MAGIC
    return False


@contextmanager
def excluding_rethinkdb(directory: Path) -> Iterator[None]:
    """Keeps RethinkDB from starting in a directory. Raises FolderInUse if it runs there, or ToolFailed."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ToolFailed(f"Cannot read {directory}: {error.strerror}.") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise FolderInUse(
                f"RethinkDB is running in {directory}.",
                "Stop it first, or copy its data while it runs with `rewinddb replicate rethinkdb://HOST`.",
            ) from None
        except OSError as error:
            if error.errno not in _NO_LOCKS:
                raise ToolFailed(f"Cannot lock {directory}: {error.strerror}.") from error
        yield
    finally:
        os.close(descriptor)
