"""Names and locks a server's local checkpoints. Used by the server and by its worker processes.

The directory `checkpoints` contains:

    <log index>-<raft term>-<time>/   all rows and indexes after that entry, as hard links (`Checkpoint`)
    log/                              WAL segments since the oldest checkpoint that the server has released
    filters/                          key filters of the log (`local_filters`)
    new/                              a checkpoint being created
    gone-.../                         a checkpoint being deleted

A directory gets its checkpoint name only when it is complete. A reader holds a shared lock on it, which prevents
deletion unless the disk is full.
"""

import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.model.errors import Corrupt, RewindError, StorageDamaged
from rewinddb.operating_system.paths import exists

CHECKPOINTS_DIR: Final = "checkpoints"  # in the data directory
RETAINED_LOG_DIR: Final = "log"
FILTERS_DIR: Final = "filters"
_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{8,16})-([0-9a-f]{12})")


class CheckpointDeleted(RewindError):
    """A checkpoint was deleted before it could be read."""

    is_of_source = True


class DamagedCheckpoint(Corrupt):
    """`image` is the checkpoint's name, so that the read is retried without it."""

    image = ""

    def as_plain(self) -> dict[str, str | bool]:
        return {**super().as_plain(), "image": self.image}


@contextmanager
def blaming_checkpoint(name: str) -> Iterator[None]:
    """Attributes damaged storage to the base state `name`, if that is a checkpoint."""
    try:
        yield
    except StorageDamaged as error:
        if parse_checkpoint_name(name) is None:
            raise
        damaged = DamagedCheckpoint(f"The checkpoint {name} is damaged: {error.message}")
        damaged.image = name
        raise damaged from error


@dataclass(frozen=True, slots=True, order=True)
class Checkpoint:
    """The state after the entry `log_index`. `time_ms` is that entry's timestamp."""

    log_index: int
    raft_term: int
    time_ms: int

    @property
    def name(self) -> str:
        return f"{self.log_index:016x}-{self.raft_term:08x}-{self.time_ms:012x}"


EMPTY_STATE: Final = Checkpoint(0, 0, 0)
"""The empty state before the first entry. A log that starts there needs no checkpoint."""


def parse_checkpoint_name(name: str) -> Checkpoint | None:
    """Parses a directory name. Returns None if it is not that of a checkpoint."""
    match = _NAME.fullmatch(name)
    return None if match is None else Checkpoint(*(int(part, 16) for part in match.groups()))


def list_checkpoints(folder: Path) -> list[Checkpoint]:
    """Lists the checkpoints in a `checkpoints` directory, oldest first. The directory may be missing."""
    entries = folder.iterdir() if exists(folder) else ()
    return sorted(checkpoint for entry in entries if (checkpoint := parse_checkpoint_name(entry.name)) is not None)


def lock_checkpoint(folder: Path) -> int:
    """Locks a checkpoint against deletion until the returned descriptor is closed. Raises CheckpointDeleted."""
    try:
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError as error:
        raise _deleted_error(folder) from error
    fcntl.flock(handle, fcntl.LOCK_SH)
    if not exists(folder):  # renamed before the lock was acquired
        os.close(handle)
        raise _deleted_error(folder)
    return handle


def _deleted_error(folder: Path) -> CheckpointDeleted:
    return CheckpointDeleted(f"The checkpoint {folder.name} was deleted before it could be read.", "Try again.")


def rename_for_deletion(folder: Path, name: str, force: bool = False) -> Path | None:
    """Renames a checkpoint for deletion. Returns None if a reader has locked it, unless `force` is set."""
    if force:
        return folder.rename(folder.with_name(name))
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return folder.rename(folder.with_name(name))
    except BlockingIOError:
        return None
    finally:
        os.close(handle)
