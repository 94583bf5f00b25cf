"""Records why the local history begins where it does, for the server's log and for the errors of undos and restores."""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import Enum
from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.reading.checkpoints import EMPTY_STATE, Checkpoint
from rewinddb.model.formatting import format_time
from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.server.data.protected_history import PROTECTION_MS

log = logging.getLogger("rewinddb.backup")

REASON_FILE: Final = "deleted-because"


class Reason(Enum):
    """Why history was deleted. The file has the name, and the value completes "because"."""

    AGE = "it was older than `checkpoints.keep_ms`"
    SHARE = "it exceeded its share of the disk (`checkpoints.disk_percent`)"
    SHORTAGE = "the disk was nearly full"
    PURGE = "a purge removed erased rows"
    SNAPSHOT = "this member received a snapshot in place of the log"
    DAMAGE = "it was damaged"


class WindowStart:
    """Follows the oldest checkpoint of the directory `path`."""

    def __init__(self, path: Path, ensure_directory: Callable[[Path], None]) -> None:
        self._ensure_directory = ensure_directory
        self._file = path / REASON_FILE
        self._oldest: Checkpoint | None = None
        try:
            self._reason = Reason.__members__.get(self._file.read_text(encoding="ascii", errors="replace"))
        except OSError:  # nothing was deleted yet, or by an earlier version. Damage is the scrub's to report
            self._reason = None

    def update(self, oldest: Checkpoint | None, reason: Reason, now_ms: int) -> None:
        """Records `reason` if the oldest checkpoint is gone, and logs a window of less than a day."""
        before, self._oldest = self._oldest, oldest
        if before is None or (oldest is not None and oldest.log_index <= before.log_index):
            return
        if oldest is None or now_ms - oldest.time_ms < PROTECTION_MS:
            level = logging.WARNING if reason in (Reason.SHORTAGE, Reason.DAMAGE) else logging.INFO
            start = "the next checkpoint" if oldest is None else _position(oldest)
            log.log(level, "deleted the local history before %s, because %s", start, reason.value)
        if reason is not self._reason:
            self._reason = reason
            try:
                self._ensure_directory(self._file.parent)  # a new member has no checkpoint yet
                write_atomically(self._file, reason.name.encode())
            except OSError as error:
                log.info("could not record why history was deleted: %s", error)

    def describe(self, oldest: Checkpoint | None) -> str:
        """Says where the history begins, and why. Returns "" if it is complete."""
        if oldest == EMPTY_STATE:
            return ""
        start = "has no checkpoint at present" if oldest is None else f"has its history from {_position(oldest)} on"
        if self._reason is None:
            return f"This server {start}."
        return f"This server {start}. Earlier history was deleted because {self._reason.value}."


def _position(checkpoint: Checkpoint) -> str:
    return f"{format_time(checkpoint.time_ms)} (log entry {checkpoint.log_index})"
