"""The moments that a server keeps by itself: its folder `checkpoints`, for the server and for child processes.

    <log index>-<raft term>-<time>/   all rows and indexes after that entry, as hard links (`Checkpoint`)
    log/                              files of the log behind the oldest of them, once the server needs them no more
    new/                              one that is being made
    gone-.../                         one that is being deleted

One rule: a name says all that is needed to choose one, and a folder has it only when it is complete. Who reads a
checkpoint holds a lock on its folder, and it is not deleted before that is released, unless the disk is full.
"""

from __future__ import annotations

import fcntl
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.model.errors import RewindError

FOLDER: Final = "checkpoints"  # in the data folder
LOG: Final = "log"
_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{8,16})-([0-9a-f]{12})")


class CheckpointGone(RewindError):
    """A checkpoint was deleted before it could be read."""

    is_of_source = True


@dataclass(frozen=True, slots=True, order=True)
class Checkpoint:
    """All rows as they were after the entry `log_index`. time_ms: when that was written, as the log has it."""

    log_index: int
    raft_term: int
    time_ms: int

    @property
    def name(self) -> str:
        return f"{self.log_index:016x}-{self.raft_term:08x}-{self.time_ms:012x}"


BEGINNING: Final = Checkpoint(0, 0, 0)
"""Before the first entry there is nothing, so a log that begins there needs no checkpoint."""


def parse_name(name: str) -> Checkpoint | None:
    """The checkpoint that a folder's name tells of; None if it is none."""
    match = _NAME.fullmatch(name)
    return None if match is None else Checkpoint(*(int(part, 16) for part in match.groups()))


def checkpoints_in(folder: Path) -> list[Checkpoint]:
    """All that there are, the oldest first. folder: `checkpoints` of a data folder; it may be missing."""
    entries = folder.iterdir() if folder.exists() else ()
    return sorted(checkpoint for entry in entries if (checkpoint := parse_name(entry.name)) is not None)


def lock(folder: Path) -> int:
    """Keeps the checkpoint in a folder from being deleted until what this gives is closed. Raises CheckpointGone."""
    try:
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError as error:
        raise _gone(folder) from error
    fcntl.flock(handle, fcntl.LOCK_SH)
    if not folder.exists():  # it got another name before the lock was there
        os.close(handle)
        raise _gone(folder)
    return handle


def _gone(folder: Path) -> CheckpointGone:
    return CheckpointGone(f"The checkpoint {folder.name} was deleted before it could be read.", "Try again.")


def take_away(folder: Path, name: str, force: bool = False) -> Path | None:
    """Renames a checkpoint's folder so that it can be deleted; None if it is being read, unless `force` is set."""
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
