"""The output and the position file of `rewinddb changes`.

Invariant: the position file names a commit, and the length that the output had at that commit. That much of the output
is on disk. Whatever follows is cut off before the stream resumes, so an output file has each change exactly once.
Another file may follow only one that is known to end at that commit.
"""

import errno
import hashlib
import os
import shutil
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Annotated, Final

import msgspec
import orjson

from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.operating_system.os_calls import sync_file
from rewinddb.operating_system.paths import exists
from rewinddb.operating_system.publishing import check_file, has_name, locked_file, publish_file, reporting_os_errors

SAVE_INTERVAL_S: Final = 1.0
ROTATION_WAIT_S: Final = 0.2  # logrotate fails if the file exists that it is about to create
SAMPLE_BYTES: Final = 4096  # at each end of the output, by which it is recognized
MAX_POSITION_BYTES: Final = 64 << 10
MAX_HELD_BYTES: Final = 8 << 20  # of events that wait in memory for their commit
_COMMIT: Final = b'{"type":"commit"'
_RESET: Final = b'{"type":"reset"'
_OTHER_OUTPUT: Final = (
    "Run the command once with the unchanged output of the last run, under its present name; a new file may then "
    "follow. Or start again with --initial and new files."
)


class SavedOutput(msgspec.Struct, frozen=True):
    """An output file at a commit. `inode` identifies it only while it is empty."""

    length: Annotated[int, msgspec.Meta(ge=0)]
    digest: str
    inode: int


class SavedPosition(msgspec.Struct, frozen=True):
    """The position file. `position` is None during the first snapshot, and `output` for standard output.

    `is_finished` says that nothing was written after the position.
    """

    position: str | None
    output: SavedOutput | None
    is_finished: bool = False


class _OutputFile:
    """A locked file that is open for appending, until `stack` is closed."""

    def __init__(self, path: Path, stack: ExitStack, position: SavedPosition | None) -> None:
        self._path = path
        self._stack = stack
        self._handle = handle = stack.enter_context(locked_file(path, path))
        self.length = size = os.fstat(handle).st_size
        if position is None or (saved := position.output) is None or (position.is_finished and not size):
            if size and os.pread(handle, 1, size - 1) != b"\n":
                raise ToolFailed(f"{path} ends with an incomplete line.", "Remove that line, or give another --output.")
            return
        if size < saved.length:
            raise ToolFailed(f"{path} is shorter than the {saved.length} bytes written to it before.", _OTHER_OUTPUT)
        found = self.sync(saved.length)
        is_unfinished = found.inode == saved.inode and os.pread(handle, 1, 0) in b"{\0"
        if found.digest != saved.digest or (not saved.length and not is_unfinished):
            raise ToolFailed(f"{path} is a different file than the position was saved for.", _OTHER_OUTPUT)
        if position.position is not None and os.pread(handle, len(_RESET), saved.length) == _RESET:
            raise ToolFailed(f"A run with another position file has appended a snapshot to {path}.", _OTHER_OUTPUT)
        self.truncate(saved.length)

    @property
    def is_renamed(self) -> bool:
        with reporting_os_errors(self._path):
            return not has_name(self._handle, self._path)

    def reopen(self) -> _OutputFile:
        """Closes a renamed file, and returns the empty one that takes its name."""
        self._stack.close()
        if not exists(self._path):
            time.sleep(ROTATION_WAIT_S)
        following = _OutputFile(self._path, self._stack, None)
        if following.length:
            raise ToolFailed(f"Another program has replaced {self._path}.", "Give an empty or new file as --output.")
        return following

    def has_recent_commit(self) -> bool:
        return _COMMIT in os.pread(self._handle, SAMPLE_BYTES, max(0, self.length - SAMPLE_BYTES))

    def append(self, data: bytes, may_hold: bool) -> None:
        with reporting_os_errors(self._path):
            self._check_unchanged(self.length, self.length)
            while data:
                count = os.write(self._handle, data)
                self.length, data = self.length + count, data[count:]

    def truncate(self, length: int) -> None:
        with reporting_os_errors(self._path):
            self._check_unchanged(length)
            os.ftruncate(self._handle, length)
        self.length = length

    def sync(self, length: int) -> SavedOutput:
        handle, size = self._handle, min(length, SAMPLE_BYTES)
        with reporting_os_errors(self._path):
            self._check_unchanged(length)
            sync_file(handle)
            sample = os.pread(handle, size, 0) + os.pread(handle, size, length - size)
        return SavedOutput(length, hashlib.sha256(sample).hexdigest(), os.fstat(handle).st_ino)

    def _check_unchanged(self, min_length: int, max_length: int = sys.maxsize) -> None:
        status = os.fstat(self._handle)
        if not min_length <= status.st_size <= max_length or not status.st_nlink:
            hint = "While the command runs, rotate the file only by renaming it, and compress it later."
            raise ToolFailed(f"Another program has changed or deleted {self._path}.", hint)


class _StandardOutput:
    """Holds events back until their commit, because it could not retract them after a lost connection."""

    length = 0

    def __init__(self, held: IO[bytes]) -> None:
        self._held = held

    def append(self, data: bytes, may_hold: bool) -> None:
        with reporting_os_errors("the events for standard output"):
            self._held.write(data)
            if not may_hold:
                self._held.seek(0)
                shutil.copyfileobj(self._held, sys.stdout.buffer)
                sys.stdout.buffer.flush()
                self.truncate(0)

    def truncate(self, length: int) -> None:
        self._held.seek(0)
        self._held.truncate()

    def sync(self, length: int) -> None:
        try:
            os.fsync(sys.stdout.fileno())
        except OSError as error:
            if error.errno not in (None, errno.EINVAL, errno.ENOTSUP):  # it is not redirected to a file
                raise ToolFailed(f"Cannot write standard output: {error.strerror}.") from error


class ChangeWriter:
    """Writes events without the empty commits, and saves the position about once a second. Raises ToolFailed.

    Attributes:
        has_begun: This run or an earlier one has received events.
        log_index: That of the last commit of this run.
    """

    def __init__(self, output: _OutputFile | _StandardOutput, file: Path | None, saved: SavedPosition | None) -> None:
        self.has_begun = saved is not None
        self.log_index = 0
        self._output = output
        self._file = file
        # The position and the length change in one step, because a signal may interrupt anywhere.
        self._committed = None if saved is None else saved.position, output.length
        self._saved: tuple[str | None, int, bool] | None = None  # position, length, is_finished
        self._next_save_s = 0.0
        self._has_uncommitted = self._has_failed = self._is_reopening = False

    @property
    def position(self) -> str | None:
        return self._committed[0]

    def write(self, events: list[bytes]) -> None:
        start = 0
        self.follow_rotation()
        for at, event in enumerate(events):
            if event.startswith(_COMMIT):
                if at > start or self._has_uncommitted:
                    self._append(events[start : at + 1], may_hold=False)
                commit, is_first, start = orjson.loads(event), self.position is None, at + 1
                self._committed = commit["position"], self._output.length
                self.log_index, self._has_uncommitted, self.has_begun = commit["log_index"], False, True
                if is_first:
                    self._save()
                self.follow_rotation()
        if start < len(events):
            self._append(events[start:], may_hold=self.position is not None)  # a `reset` retracts a snapshot
        if time.monotonic() >= self._next_save_s:
            self._save()

    def roll_back(self) -> None:
        """Removes the events after the last commit, and saves its position."""
        if self._is_reopening:
            return
        self._output.truncate(self._committed[1])
        self._has_uncommitted = False
        self._save(is_finished=True)

    def follow_rotation(self) -> None:
        """Continues in a new file if the output was renamed and ends with a commit."""
        if not self._has_uncommitted and isinstance(self._output, _OutputFile) and self._output.is_renamed:
            self.roll_back()
            self._is_reopening = True
            self._output, self._committed, self._saved = self._output.reopen(), (self.position, 0), None
            self._is_reopening = False

    def _append(self, events: list[bytes], may_hold: bool) -> None:
        self.has_begun = self._has_uncommitted = True
        if self._saved is None or self._saved[2]:  # the next run must know where unfinished output begins
            self._save()
        self._output.append(b"\n".join([*events, b""]), may_hold)

    def _save(self, *, is_finished: bool = False) -> None:
        position, length, _ = state = *self._committed, is_finished
        if state == self._saved or not self.has_begun or self._has_failed:
            return
        try:
            output = self._output.sync(length)
        except ToolFailed:
            self._has_failed = True  # a second fsync could succeed although the data is lost
            raise
        if self._file is not None:
            with publish_file(self._file, overwrite=True) as file:
                file.write(msgspec.json.encode(SavedPosition(position, output, is_finished)) + b"\n")
        self._saved, self._next_save_s = state, time.monotonic() + SAVE_INTERVAL_S


@contextmanager
def open_writer(path: Path | None, position_file: Path | None, *, initial: bool = False) -> Iterator[ChangeWriter]:
    """Locks the output, which is standard output without a `path`, and the position file. Raises RewindError."""
    with ExitStack() as stack:
        path, saved = path and check_file(path, overwrite=True), None
        if position_file is not None:
            position_file = check_file(position_file, overwrite=True)
            if str(path) in (f"{position_file}{suffix}" for suffix in ("", ".lock", ".part")):
                raise BadSetting(f"--output cannot be {path}, which --position-file uses.")
            stack.enter_context(locked_file(Path(f"{position_file}.lock"), position_file))
            saved = _read_position(position_file)
        before = None if saved is None else saved.output
        is_finished = saved is not None and saved.is_finished
        if before is not None and (path is None or (before.length and not is_finished and not exists(path))):
            raise ToolFailed(f"The position in {position_file} was saved for a different output file.", _OTHER_OUTPUT)
        output: _OutputFile | _StandardOutput
        if path is None:
            output = _StandardOutput(stack.enter_context(SpooledTemporaryFile(MAX_HELD_BYTES)))
        else:
            output = _OutputFile(path, stack.enter_context(ExitStack()), saved)
            if position_file is not None and saved is None and not initial and output.has_recent_commit():
                raise ToolFailed(
                    f"{path} has earlier changes, but {position_file} does not exist, so the file would get a gap.",
                    "Give the position file of the last run, or --initial to append a new snapshot.",
                )
        writer = ChangeWriter(output, position_file, saved)
        stack.callback(writer.roll_back)
        yield writer


def is_piped() -> bool:
    """Whether standard output goes to another program, which cannot acknowledge what it has stored."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError:  # it has no descriptor
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


def _read_position(path: Path) -> SavedPosition | None:
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(MAX_POSITION_BYTES), type=SavedPosition)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, msgspec.DecodeError) as error:
        hint = "Name a file that `rewinddb changes` has written, or one that does not exist yet."
        raise ToolFailed(f"Cannot read the position file {path}: {error}.", hint) from error
