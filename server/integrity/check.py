"""The full check of rows, checkpoints and log, which scrubs, comparisons, snapshots, standbys and repairs share.

It reads the flushed state of a directory that may be in use, so a compaction can delete a file under it. Damage
therefore counts only if a new reader fails on the same file again.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import ClassVar, Final, Never

from msgspec import Struct

from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.model.storage_findings import CHECKPOINT, LOG, MISCOUNTED, UNREADABLE, Finding
from rewinddb.server.jobs.messages import Event, WorkerRequest
from rewinddb.server.jobs.pipe import WorkerPipe
from rewinddb.storage.checking import (
    STEP_BYTES,
    KeyScan,
    Miscounted,
    Steps,
    check_file,
    files_with_dropped_keys,
    open_checked,
)
from rewinddb.storage.damage import ENGINE_FAILED
from rewinddb.wal.record import decode_prefix
from rewinddb.wal.segment import PAGE_BYTES, decode_header, parse_name

SLICE_S: Final = 600.0  # then a scrub opens the rows again, which frees the files that compactions have deleted
REPORT_INTERVAL_S: Final = 10.0
MAX_ATTEMPTS: Final = 1000
BYTES_PER_CPU_S: Final = 256 << 20  # a step is charged at least this for its CPU time: 3 % of a core at 8 MiB/s
MIN_PAUSE_S: Final = 0.01
_BAD_BLOCK: Final = re.compile(r"block checksum mismatch: .* offset (\d+) size \d+.*")


class Position(Event, tag="position", frozen=True):
    """How far a check has come: the next key of the rows, and then the last checkpoint and segment that it has read."""

    key: bytes = b""
    checkpoint: str = ""
    segment: str = ""


class Damage(Struct, frozen=True):
    kind: str
    path: Path
    message: str

    @classmethod
    def of(cls, error: StorageDamaged, directory: Path, kind: str = UNREADABLE) -> Damage:
        message = " ".join(error.message.removeprefix(ENGINE_FAILED).replace(f"{directory}/", "").split())
        message = _BAD_BLOCK.sub(r"the block at offset \1 does not match its checksum", message)
        message = re.sub(rf"^{re.escape(error.file)} ", "it ", message.replace("Corruption: ", ""))
        return cls(MISCOUNTED if isinstance(error, Miscounted) else kind, directory / error.file, message.rstrip("."))

    def __str__(self) -> str:
        return f"{self.path.name}: {self.message}"

    def as_finding(self, data_dir: Path) -> Finding:
        file = str(self.path.relative_to(data_dir))
        return Finding(kind=self.kind, file=file, message=self.message, time_ms=time.time_ns() // 1_000_000)


class CheckResult(Struct):
    """A check ends at damaged `rows`. `history` may include checkpoints and segments that were deleted meanwhile."""

    rows: Damage | None = None
    history: list[Damage] = []
    digests: dict[int, str] = {}
    read_bytes: int = 0


class CheckStorage(WorkerRequest[CheckResult, Position, Never], tag="check_storage", frozen=True, kw_only=True):
    """What to check.

    Attributes:
        log_index: The state that `rows` must hold. If it `is_live`, that may be a later one.
        checkpoints: Each with its log index, oldest first.
        segments: Each with the end of its records, oldest first. For 0, the next segment's header has that.
        only_files: Read these storage files instead of every key.
        bytes_per_s: 0 for no limit.
    """

    is_long_running: ClassVar[bool] = True

    rows: Path
    log_index: int
    scratch: Path
    is_live: bool = False
    checkpoints: tuple[tuple[Path, int], ...] = ()
    segments: tuple[tuple[Path, int], ...] = ()
    only_files: tuple[str, ...] | None = None
    with_digests: bool = False
    bytes_per_s: int = 0
    start: Position = Position()


class Check:
    """Runs a request in small steps."""

    def __init__(self, request: CheckStorage) -> None:
        self.result = CheckResult()
        self._request = request
        self._keys = KeyScan(request.start.key, request.with_digests)
        self._checkpoint, self._segment = request.start.checkpoint, request.start.segment
        self._sound: set[tuple[str, int]] = set()  # the name and inode of each file that was read
        self._steps = self._run()

    @property
    def position(self) -> Position:
        return Position(self._keys.position, self._checkpoint, self._segment)

    def step(self) -> float | None:
        """Returns the pause before the next step, or None at the end. Raises RewindError or OSError."""
        began_s, rate = time.thread_time(), self._request.bytes_per_s
        if (size := next(self._steps, None)) is None:
            return None
        self.result.read_bytes += size
        return max(size, (time.thread_time() - began_s) * BYTES_PER_CPU_S) / rate if rate else 0.0

    def finish(self, report: Callable[[Position], object] = lambda position: None) -> CheckResult:
        """Blocks until the end."""
        owed_s, reported_s = 0.0, time.monotonic()
        while (pause_s := self.step()) is not None:
            if (owed_s := owed_s + pause_s) >= MIN_PAUSE_S:
                time.sleep(owed_s)
                owed_s = 0.0
            if time.monotonic() - reported_s >= REPORT_INTERVAL_S:
                reported_s = time.monotonic()
                report(self.position)
        return self.result

    def close(self) -> None:
        self._steps.close()

    def _run(self) -> Steps:
        request, result = self._request, self.result
        if error := (yield from _confirmed(self._read_rows)):
            result.rows = Damage.of(error, request.rows)
            return
        result.digests = self._keys.digests
        for path, log_index in request.checkpoints:
            if path.name > self._checkpoint:
                if error := (yield from _confirmed(partial(self._read_checkpoint, path, log_index))):
                    result.history.append(Damage.of(error, path, CHECKPOINT))
                self._checkpoint = self._checkpoint if result.history else path.name
        by_number = {_number(path): path for path, _ in request.segments}
        for path, end in request.segments:
            if path.name > self._segment:
                read = partial(_read_segment, path, end or _previous_end(by_number.get(_number(path) + 1)))
                if error := (yield from _confirmed(read)):
                    result.history.append(Damage.of(error, path.parent, LOG))
                self._segment = self._segment if result.history else path.name

    def _read_rows(self) -> Steps:
        request = self._request
        while True:
            with closing(open_checked(request.rows, request.log_index, request.is_live)) as reader:
                files = [request.rows / file.name.lstrip("/") for file in reader.files()]
                if request.only_files is not None:
                    yield from self._read_files(files)
                    return
                skipped = [] if request.with_digests else files_with_dropped_keys(reader)
                identities, until_s = set(map(_identity, {*files} - {*skipped})), time.monotonic() + SLICE_S
                for size in self._keys.read(reader):
                    yield size
                    if request.is_live and request.bytes_per_s and time.monotonic() >= until_s:
                        break
            if self._keys.is_complete:
                self._sound |= identities
                yield from self._read_files(skipped)
                return

    def _read_checkpoint(self, path: Path, log_index: int) -> Steps:
        try:
            lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise StorageDamaged("the directory is missing") from None
        try:
            fcntl.flock(lock, fcntl.LOCK_SH)  # against deletion, after which rocksdict would create the directory
            with closing(open_checked(path, log_index)) as reader:
                files = [path / file.name.lstrip("/") for file in reader.files()]
        finally:
            os.close(lock)
        yield 0
        yield from self._read_files(files)

    def _read_files(self, files: list[Path]) -> Steps:
        only = self._request.only_files
        for file in files:
            if (only is None or file.name in only) and (identity := _identity(file)) not in self._sound:
                yield from check_file(file, self._request.scratch)
                self._sound.add(identity)


def check_storage(request: CheckStorage, pipe: WorkerPipe[Position, Never]) -> CheckResult:
    try:
        return Check(request).finish(pipe.send)
    except OSError as error:
        raise RewindError(str(error)) from error


def _confirmed(read: Callable[[], Steps]) -> Generator[int, None, StorageDamaged | None]:
    failed: set[str] = set()
    while len(failed) < MAX_ATTEMPTS:
        try:
            yield from read()
            return None
        except StorageDamaged as error:
            if error.file in failed:
                return error
            failed.add(error.file)
    raise RewindError("The storage files change faster than they can be read.")


def _identity(file: Path) -> tuple[str, int]:
    try:
        return file.name, file.stat().st_ino
    except FileNotFoundError:
        return str(file), 0


def _number(segment: Path) -> int:
    return (parse_name(segment.name) or (0, 0))[0]


def _previous_end(segment: Path | None) -> int:
    """Returns 0 if the segment is unreadable, which its own check reports."""
    if segment is not None:
        with suppress(FileNotFoundError), segment.open("rb") as file:
            for record in decode_prefix(file.read(PAGE_BYTES), _number(segment))[0][:1]:
                return decode_header(record, str(segment)).previous_end
    return 0


def _read_segment(path: Path, end: int) -> Steps:
    offset, size = 0, STEP_BYTES
    try:
        with path.open("rb", buffering=0) as file:
            while offset < end:
                data = os.pread(file.fileno(), min(size, end - offset), offset)
                _, _, used, needed = decode_prefix(data, _number(path), keep_payloads=False)
                if not used and not size < needed <= end - offset:
                    raise StorageDamaged(f"the record at offset {offset} does not match its checksum", "", path.name)
                offset, size = offset + used, STEP_BYTES if used else needed
                yield used
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        raise StorageDamaged(os.strerror(error.errno), "", path.name) from error
