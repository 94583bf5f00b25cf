"""The files of a standby, in the directory `standby` of its data directory.

checkpoint-*/, checkpoint.json   the rows from which it continues after a restart, and their position
rows/                            the working copy, which a restart discards
scrub.json                       the position of the scrub, and the end of its last complete pass
status.json                      valid while the job has this directory locked
request.json                     a request to promote, valid while its sender has the file locked
refusal.json                     the answer, if the request failed
promotion.json                   an accepted request, which a restart completes
promoted                         the server has become ready after the promotion
"""

import fcntl
import os
import shutil
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec import Struct

from rewinddb.model.errors import Corrupt
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.operating_system.paths import is_dir

State = Literal["restoring", "following", "lagging", "failing", "stopped", "promoting", "promoted"]
DIRECTORY: Final = "standby"


class Position(Struct, frozen=True, kw_only=True):
    """The last entry that a standby has applied.

    Attributes:
        erased_index: the erasures up to this entry are applied, even if it lies ahead.
        erased_by: the cluster that was current when erasures were last applied ahead of the log. If it is discarded,
            the rows lack what it has erased.
        purge_index: the newest purge in the applied log.
        clean_index: the files hold nothing that a purge up to this entry removes.
    """

    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    erased_index: int = 0
    erased_by: str = ""
    purge_index: int = 0
    clean_index: int = 0


class Checkpoint(Struct, frozen=True):
    directory: str
    position: Position


class JobStatus(Struct, frozen=True, kw_only=True):
    """What the job last reported.

    Attributes:
        current_ms: the rows are the cluster's as of this time, which is later than the last entry if it was idle.
        reported_s: by the clock `boot_seconds`, which all processes of a machine share.
    """

    state: State
    vault: str
    delay_ms: int
    reported_s: float
    detail: str = ""
    position: Position | None = None
    current_ms: int = 0
    vault_log_index: int | None = None
    scrubbed_ms: int = 0


class Request(Struct, frozen=True):
    id: str
    to: str | None
    without_vault: bool = False


class Refusal(Struct, frozen=True):
    request_id: str
    message: str
    hint: str
    is_usage_error: bool


class Promotion(Struct, frozen=True):
    """An accepted request. `time_ms`, `warnings` and `predecessor` are set once the data directory is staged.

    Attributes:
        cluster_id: the cluster whose history it replays. `predecessor` is the one that wrote the entry `log_index`.
        successor: the ID of the new cluster.
        noted, signs: the newest claim's number and holder, and the end of each cluster's log, when it was accepted.
        obstacle: with `without_vault`, why the standby could not read further.
        is_latest: its target is the end of the log.
        left_behind: the newest cluster whose writes it lacks, if that is a successor of `predecessor`.
    """

    request_id: str
    cluster_id: str
    log_index: int
    time_ms: int = 0
    warnings: list[str] = []
    predecessor: str = ""
    successor: str = ""
    noted: tuple[int, str] | None = None
    signs: dict[str, tuple[int, int]] = {}
    is_lossless: bool = False
    without_vault: bool = False
    obstacle: str = ""
    is_latest: bool = False
    left_behind: str = ""


class Record[T]:
    """A JSON file that is replaced atomically."""

    def __init__(self, path: Path, kind: type[T], is_durable: bool) -> None:
        self._path = path
        self._kind = kind
        self._is_durable = is_durable

    def read(self) -> T | None:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=self._kind)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            if not self._is_durable:  # torn by a power failure
                return None
            raise Corrupt(
                f"{self._path} cannot be read: {error}.", "Start the standby with an empty data directory."
            ) from error

    def write(self, value: T | None) -> None:
        """None deletes the file."""
        if value is None:
            self._path.unlink(missing_ok=True)
        else:
            write_atomically(self._path, msgspec.json.encode(value), mode=0o600, sync=self._is_durable)
        if self._is_durable:
            sync_path(self._path.parent)


class StandbyFiles:
    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.path = path = data_dir / DIRECTORY
        self.rows = path / "rows"
        self.request = path / "request.json"
        self.promoted = path / "promoted"
        self.checkpoint = Record(path / "checkpoint.json", Checkpoint, is_durable=True)
        self.promotion = Record(path / "promotion.json", Promotion, is_durable=True)
        self.status = Record(path / "status.json", JobStatus, is_durable=False)
        self.refusal = Record(path / "refusal.json", Refusal, is_durable=False)

    def create(self) -> None:
        self.path.mkdir(exist_ok=True, mode=0o700)
        self.request.touch(mode=0o600)  # so that it belongs to the server's user, even if root sends the request
        sync_path(self.data_dir)

    def pending_request(self) -> Request | None:
        """Returns the request whose sender is still waiting for an answer."""
        request = Record(self.request, Request, is_durable=False).read() if is_locked(self.request) else None
        refusal = self.refusal.read() if request is not None else None
        return None if request and refusal and refusal.request_id == request.id else request

    def delete_rows(self, *kept: str, has_check: bool = False) -> None:
        """Deletes all storage directories but the named ones, and that of a check if one may be running."""
        for path in self.path.iterdir():
            if is_dir(path) and path.name not in kept and not (has_check and path.name.startswith("made-check-")):
                shutil.rmtree(path)


def is_locked(path: Path) -> bool:
    """Whether a process holds an exclusive lock on a file or directory."""
    try:
        handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(handle)
    return False
