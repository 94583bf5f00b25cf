"""Reads the status of a standby and requests its promotion, from another process on its machine."""

import fcntl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from uuid import uuid4

import msgspec

from rewinddb.app.standby.files import JobStatus, Promotion, Request, StandbyFiles, State, is_locked
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.text.formatting import format_duration, format_time
from rewinddb.operating_system.os_calls import boot_seconds, locked_directory, wall_seconds
from rewinddb.operating_system.paths import exists, is_dir

MAX_LAG_S: Final = 60.0  # beyond the delay
MAX_SILENCE_S: Final = 30.0  # of a job that is following
POLL_S: Final = 0.02


class StandbyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The output of `rewinddb standby status`. The field names are public."""

    state: State
    healthy: bool = False
    detail: str = ""
    vault: str | None = None
    cluster_id: str | None = None
    log_index: int | None = None
    time: str | None = None
    vault_log_index: int | None = None
    lag_seconds: float | None = None
    delay_seconds: float = 0.0
    scrubbed: str | None = None


@contextmanager
def open_standby(data_dir: Path) -> Iterator[StandbyFiles]:
    """Raises RewindError if there is none, or if the block cannot use its files."""
    files = StandbyFiles(data_dir)
    try:
        if not is_dir(files.path):
            raise BadSetting(
                f"{data_dir} is not the data directory of a standby.",
                "Start one with `rewinddb serve --bootstrap-vault URL --standby`.",
            )
        yield files
    except OSError as error:
        raise RewindError(f"Cannot use {files.path}: {error.strerror}.", "Run this as the server's OS user.") from error


def read_status(files: StandbyFiles) -> StandbyStatus:
    """Computes health and lag at read time, so that a job that hangs or has died cannot look healthy."""
    job = files.status.read()
    if job is None:
        return StandbyStatus(state="promoted" if exists(files.promoted) else "stopped")
    position = job.position
    lag_s = None if position is None else round(max(wall_seconds() - job.current_ms / 1000, 0), 3)
    state, detail = _judge(files, job, lag_s or 0)
    return StandbyStatus(
        state=state,
        healthy=state == "following",
        detail=detail,
        vault=job.vault,
        cluster_id=None if position is None else position.cluster_id,
        log_index=None if position is None else position.log_index,
        time=None if position is None else format_time(position.time_ms),
        vault_log_index=job.vault_log_index,
        lag_seconds=None if state == "promoted" else lag_s,
        delay_seconds=job.delay_ms / 1000,
        scrubbed=format_time(job.scrubbed_ms) if job.scrubbed_ms else None,
    )


def _judge(files: StandbyFiles, job: JobStatus, lag_s: float) -> tuple[State, str]:
    if exists(files.promoted):
        return "promoted", ""
    if not is_locked(files.path):
        if files.promotion.read() is None:
            return "stopped", "No process is following the vault."
        if _is_running(files):
            return "promoting", "The server is starting."
        return "stopped", "Its promotion was interrupted, and the next start completes it."
    if job.state != "following":
        return job.state, job.detail
    if (silent_s := boot_seconds() - job.reported_s) > MAX_SILENCE_S:
        return "failing", f"It has made no progress for {format_duration(silent_s)}."
    return "lagging" if lag_s > job.delay_ms / 1000 + MAX_LAG_S else "following", job.detail


def promote(
    files: StandbyFiles, to: str | None, notify: Callable[[str], None], without_vault: bool = False
) -> Promotion:
    """Returns once the server is ready. A request that was not yet accepted ends with this call. Raises RewindError."""
    request = Request(str(uuid4()), to, without_vault)
    with locked_directory(files.data_dir), files.request.open("wb", buffering=0) as file:  # one sender at a time
        if exists(files.promoted):
            raise RewindError(f"The standby in {files.data_dir} has already been promoted.")
        file.write(msgspec.json.encode(request))
        fcntl.flock(file, fcntl.LOCK_EX)
        shown: tuple[State, str] | None = None
        while not exists(files.promoted):
            _check_request(files, request)
            status = read_status(files)
            current = (status.state, status.detail if status.state == "promoting" else "")
            if current != shown and status.state not in ("following", "failing") and status.detail:
                notify(status.detail)
            shown = current
            time.sleep(POLL_S)
    promotion = files.promotion.read()
    assert promotion is not None
    if promotion.request_id != request.id:
        raise RewindError(f"An earlier request has promoted the standby, at log index {promotion.log_index}.")
    return promotion


def _check_request(files: StandbyFiles, request: Request) -> None:
    refusal = files.refusal.read()
    if refusal is not None and refusal.request_id == request.id:
        raise (BadSetting if refusal.is_usage_error else RewindError)(refusal.message, refusal.hint)
    if not _is_running(files):
        then = "and repeat this command" if files.promotion.read() is None else "which completes the promotion"
        raise RewindError(f"The standby in {files.data_dir} is not running.", f"Start it with --standby, {then}.")


def _is_running(files: StandbyFiles) -> bool:
    return is_locked(files.data_dir / "lock")
