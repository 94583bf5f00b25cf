"""Records why the local history begins where it does, for the server's log and for the errors of undos and restores."""

import logging
from collections.abc import Callable, Sequence
from enum import Enum
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.recovery.reading.checkpoints import EMPTY_STATE, Checkpoint
from rewinddb.model.text.formatting import format_time
from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.server.data.protected_history import PROTECTION_MS

log = logging.getLogger("rewinddb.backup")

REASON_FILE: Final = "deleted-because"
MAX_LOSSES: Final = 4


class Reason(Enum):
    """Why history was deleted. The file has the name, and the value completes "because"."""

    AGE = "it was older than `checkpoints.keep_ms`"
    SHARE = "it exceeded its share of the disk (`checkpoints.disk_percent`)"
    SHORTAGE = "the disk was nearly full"
    PURGE = "a purge removed erased rows"
    SNAPSHOT = "this member received a snapshot in place of the log"
    DAMAGE = "it was damaged"
    LOST_LOG = "a segment of its log could not be kept"


class _Loss(NamedTuple):
    """Consecutive deletions with one reason, of the history from `since_ms` on. 0 is the beginning."""

    reason: Reason
    since_ms: int = 0


def record_shortage(path: Path) -> None:
    """Records that a server which is not running has lost all its history to a full disk. Raises OSError."""
    path.mkdir(mode=0o700, exist_ok=True)
    write_atomically(path / REASON_FILE, _encode([_Loss(Reason.SHORTAGE)]))


class WindowStart:
    """Follows the oldest checkpoint of the directory `path`."""

    def __init__(self, path: Path, ensure_directory: Callable[[Path], None]) -> None:
        self._ensure_directory = ensure_directory
        self._file = path / REASON_FILE
        self._oldest: Checkpoint | None = None
        try:
            self._losses = _decode(self._file.read_text(encoding="ascii"))
        except OSError, ValueError, KeyError:  # nothing was deleted yet. Damage is the scrub's to report
            self._losses = []

    @property
    def reason(self) -> Reason | None:
        return self._losses[-1].reason if self._losses else None

    def update(self, oldest: Checkpoint | None, reason: Reason, now_ms: int) -> None:
        """Records `reason` if the oldest checkpoint is gone, and logs a window of less than a day."""
        before, self._oldest = self._oldest, oldest
        if before is None or (oldest is not None and oldest.log_index <= before.log_index):
            return
        if oldest is None or now_ms - oldest.time_ms < PROTECTION_MS:
            level = logging.WARNING if reason in (Reason.SHORTAGE, Reason.DAMAGE, Reason.LOST_LOG) else logging.INFO
            start = "the next checkpoint" if oldest is None else _position(oldest)
            log.log(level, "deleted the local history before %s, because %s", start, reason.value)
        if reason is not self.reason:
            self._losses = [*self._losses, _Loss(reason, before.time_ms if self._losses else 0)][-MAX_LOSSES:]
            try:
                self._ensure_directory(self._file.parent)  # a new member has no checkpoint yet
                write_atomically(self._file, _encode(self._losses))
            except OSError as error:
                log.info("could not record why history was deleted: %s", error)

    def describe(self, oldest: Checkpoint | None) -> str:
        """Says where the history begins, and why. Returns "" if it is complete."""
        if oldest == EMPTY_STATE:
            return ""
        start = "has no checkpoint at present" if oldest is None else f"has its history from {_position(oldest)} on"
        sentences = [f"This server {start}."]
        for at, loss in enumerate(reversed(self._losses)):
            reach = f", back to {format_time(loss.since_ms)}," if loss.since_ms else ""
            subject = "The history before that" if at else "Earlier history"
            sentences.append(f"{subject}{reach} was deleted because {loss.reason.value}.")
        return " ".join(sentences)


def _encode(losses: Sequence[_Loss]) -> bytes:
    return "\n".join(f"{loss.reason.name} {loss.since_ms or ''}".strip() for loss in losses).encode()


def _decode(text: str) -> list[_Loss]:
    lines = (line.partition(" ") for line in text.splitlines())
    return [_Loss(Reason[name], int(since_ms or 0)) for name, _, since_ms in lines]


def _position(checkpoint: Checkpoint) -> str:
    return f"{format_time(checkpoint.time_ms)} (log entry {checkpoint.log_index})"
