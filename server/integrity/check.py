"""Finds damage by reading a server's rows, checkpoints and log, and verifying their checksums and row counts.

Scrubs, comparisons, snapshots, standbys and repairs all use this check.

Rows that are in use are read through a frozen copy. Damage is reported only if a new reader fails
on the same file again.
"""

import errno
import fcntl
import os
import re
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import ClassVar, Final, Never

from msgspec import Struct
from msgspec.structs import replace

from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.model.storage_findings import CHECKPOINT, LOG, MISCOUNTED, UNREADABLE, Finding
from rewinddb.server.data.disk_space import measure
from rewinddb.server.jobs.messages import Event, WorkerRequest
from rewinddb.server.jobs.pipe import WorkerPipe
from rewinddb.storage.checking import (
    STEP_BYTES,
    KeyScan,
    Miscounted,
    Steps,
    affected_objects,
    check_file,
    files_with_dropped_keys,
    open_checked,
)
from rewinddb.storage.damage import ENGINE_FAILED
from rewinddb.storage.frozen_copy import frozen_copy, retained_bytes
from rewinddb.storage.rocks import RocksReader
from rewinddb.wal.record import decode_prefix
from rewinddb.wal.segment import PAGE_BYTES, decode_header, parse_name

SLICE_S: Final = 600.0  # then a scrub opens the rows again, which frees the files that compactions have deleted
RETAINED_SHARE: Final = 10  # it does so earlier if those files take 1/N of the free space
MEASURE_INTERVAL_S: Final = 1.0
MAX_NAMED_OBJECTS: Final = 5
REPORT_INTERVAL_S: Final = 10.0
MAX_ATTEMPTS: Final = 1000
BYTES_PER_CPU_S: Final = 256 << 20  # a step is charged at least this for its CPU time: 3 % of a core at 8 MiB/s
MIN_PAUSE_S: Final = 0.01
_BAD_BLOCK: Final = re.compile(r"block checksum mismatch: .* offset (\d+) size \d+.*")


class Position(Event, tag="position", frozen=True):
    """How far a check has come, so that it can continue there after a restart.

    It has the next key of the rows, and then the last checkpoint and segment that were read.
    """

    key: bytes = b""
    checkpoint: str = ""
    segment: str = ""


class Damage(Struct, frozen=True):
    """A damaged file that a check has found, and what is wrong with it. Once recorded, it is a `Finding`."""

    kind: str
    path: Path
    message: str

    @classmethod
    def of(cls, error: StorageDamaged, directory: Path, kind: str = UNREADABLE) -> Damage:
        """Turns an error of the storage engine into a description for the operator."""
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
    """What a check has found.

    A check ends at damaged `rows`. `history` may include checkpoints and segments that were deleted meanwhile.
    """

    rows: Damage | None = None
    history: list[Damage] = []
    digests: dict[int, str] = {}
    read_bytes: int = 0


class CheckStorage(WorkerRequest[CheckResult, Position, Never], tag="check_storage", frozen=True, kw_only=True):
    """The request for a check: which files to read, and how fast.

    Attributes:
        log_index: The state that `rows` must hold.
        is_live: The rows may be written meanwhile, and may hold a later state.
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
    """Carries out a `CheckStorage` in small steps, so that the caller can limit its rate or do other work."""

    def __init__(self, request: CheckStorage) -> None:
        self.result = CheckResult()
        self._request = request
        self._keys = KeyScan(request.start.key, request.with_digests)
        self._checkpoint, self._segment = request.start.checkpoint, request.start.segment
        self._sound: set[tuple[str, int]] = set()  # the name and inode of each file that was read
        self._rate = request.bytes_per_s
        self._has_read_rows = False
        self._steps = self._run()

    @property
    def position(self) -> Position:
        return Position(self._keys.position, self._checkpoint, self._segment)

    def step(self) -> float | None:
        """Reads a little, and returns the seconds to pause, or None at the end. Raises RewindError or OSError."""
        began_s, rate = time.thread_time(), self._rate
        if (size := next(self._steps, None)) is None:
            return None
        self.result.read_bytes += size
        return max(size, (time.thread_time() - began_s) * BYTES_PER_CPU_S) / rate if rate else 0.0

    def finish(self, report: Callable[[Position], object] = lambda position: None) -> CheckResult:
        """Runs all remaining steps, and reports the position now and then. Blocks."""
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
            damage = Damage.of(error, request.rows)
            if damage.kind == UNREADABLE:
                affected = yield from self._find_affected(damage.path)
                damage = replace(damage, message=f"{damage.message}; this affects {affected}")
            result.rows = damage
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

    def _stable_rows(self) -> AbstractContextManager[Path]:
        request = self._request
        return frozen_copy(request.rows, request.scratch) if request.is_live else nullcontext(request.rows)

    def _read_rows(self) -> Steps:
        request = self._request
        while True:
            with self._stable_rows() as rows, closing(open_checked(rows, request.log_index, request.is_live)) as reader:
                files = [rows / file.name.lstrip("/") for file in reader.files()]
                if request.only_files is not None:
                    yield from self._read_files(files)
                    return
                yield from self._slice(rows, self._read_keys(reader, files))
                if self._has_read_rows:
                    return

    def _read_keys(self, reader: RocksReader, files: list[Path]) -> Steps:
        skipped = [] if self._request.with_digests else files_with_dropped_keys(reader)
        yield from self._keys.read(reader)
        self._sound.update(map(_identity, {*files} - {*skipped}))
        yield from self._read_files(skipped)
        self._has_read_rows = True

    def _slice(self, rows: Path, steps: Steps) -> Steps:
        """Reads from one frozen copy of the rows, until it is so old that it keeps too many deleted files."""
        request = self._request
        began_s = measured_s = time.monotonic()
        with closing(steps):
            for size in steps:
                yield size
                if not request.is_live or not request.bytes_per_s:
                    continue
                now_s = time.monotonic()
                if now_s - began_s >= SLICE_S and not self._keys.is_complete:  # a file is only read as a whole
                    return
                if now_s - measured_s >= MEASURE_INTERVAL_S:
                    measured_s = now_s
                    if RETAINED_SHARE * retained_bytes(rows, request.rows) > measure(rows).free_bytes:
                        return

    def _find_affected(self, file: Path) -> Generator[int, None, str]:
        """Names the tables and indexes that have data in an unreadable file."""
        if file.suffix == ".sst":
            with suppress(StorageDamaged), self._stable_rows() as rows:
                self._rate = 0  # compactions continue until the damage is reported
                names = yield from affected_objects(rows, file.name, self._request.scratch)
                more = f" and {len(names) - MAX_NAMED_OBJECTS} more" if len(names) > MAX_NAMED_OBJECTS else ""
                return ", ".join(names[:MAX_NAMED_OBJECTS]) + more or "no existing table or index"
        return "all tables"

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


def describe_damage(error: StorageDamaged, rows: Path, scratch: Path) -> Damage:
    """Describes an error in a stopped server's rows, with the affected tables if a check can name them."""
    with suppress(RewindError, OSError):
        request = CheckStorage(rows=rows, log_index=0, scratch=scratch, is_live=True, only_files=(error.file,))
        if damage := Check(request).finish().rows:
            return damage
    return Damage.of(error, rows)


def check_storage(request: CheckStorage, pipe: WorkerPipe[Position, Never]) -> CheckResult:
    try:
        return Check(request).finish(pipe.send)
    except OSError as error:
        raise RewindError(str(error)) from error


def _confirmed(read: Callable[[], Steps]) -> Generator[int, None, StorageDamaged | None]:
    """Repeats a read until it passes, or fails twice on one file. Returns that error, if any."""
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
    """Returns where the records of the previous segment end, or 0 if this one is damaged, as its own check reports."""
    if segment is not None:
        with suppress(StorageDamaged), _opened_segment(segment) as handle:
            for record in decode_prefix(os.pread(handle, PAGE_BYTES, 0), _number(segment))[0][:1]:
                return decode_header(record, str(segment)).previous_end
    return 0


def _read_segment(path: Path, end: int) -> Steps:
    offset, size = 0, STEP_BYTES
    with _opened_segment(path) as handle:
        while offset < end:
            data = os.pread(handle, min(size, end - offset), offset)
            _, _, used, needed = decode_prefix(data, _number(path), keep_payloads=False)
            if not used and not size < needed <= end - offset:
                raise StorageDamaged(f"the record at offset {offset} does not match its checksum", "", path.name)
            offset, size = offset + used, STEP_BYTES if used else needed
            yield used


@contextmanager
def _opened_segment(path: Path) -> Iterator[int]:
    try:
        with path.open("rb", buffering=0) as file:
            yield file.fileno()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        raise StorageDamaged(os.strerror(error.errno), "", path.name) from error
