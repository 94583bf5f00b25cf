"""Tails the WAL from another process while the server writes it.

Invariant: an entry is returned only if its `raft_term` matches the one that the server reports for its index. Index and
term identify an entry, so the truncated entries of a deposed leader are skipped.

The server reports how far the log is committed and synced, and retains unread entries. Reading is sequential: the file
position is kept between calls, and the directory is listed only when the open segment is exhausted.
"""

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.model.errors import RewindError
from rewinddb.wal.files import Files, OsFiles
from rewinddb.wal.record import FIRST_ENTRY_KIND, HEADER_BYTES, Record, decode_prefix, record_end
from rewinddb.wal.segment import parse_name

READ_BYTES: Final = 1 << 20
MIN_READ_BYTES: Final = 4096

Position = tuple[int, int]
"""(segment number, offset of a record)"""


class EntriesGone(RewindError):
    """The next entry to read is no longer in the log."""


class Known(NamedTuple):
    """The state of the log as reported by the server.

    Attributes:
        first_index: The oldest retained entry.
        last_index: Entries up to this one are committed and synced.
        terms: (first index, raft_term) pairs in ascending order, covering all entries to be read.
    """

    first_index: int
    last_index: int
    terms: Sequence[tuple[int, int]]

    def term(self, index: int) -> int | None:
        """The raft_term of an entry, or None if unknown."""
        at = bisect_right(self.terms, index, key=lambda start: start[0]) - 1
        return self.terms[at][1] if at >= 0 else None


class LogTail:
    """A sequential reader of log entries.

    Args:
        read_bytes: Size of each file read. Use a small value when entries are consumed as they arrive.
        older: Directory in which released segments are retained, if any. They may be moved there at any time.
    """

    def __init__(
        self, directory: Path, files: Files | None = None, read_bytes: int = READ_BYTES, older: Path | None = None
    ) -> None:
        self.directory = directory
        self._directories = (directory,) if older is None else (directory, older)
        self._read_bytes = read_bytes
        self._files = files or OsFiles()
        self._handle = -1
        self._number = 0  # of the segment that is open
        self._offset = 0
        self._next = 0  # the entry expected at the current file position
        self._is_seeking = False  # still skipping the entries before `_next`
        self._listed: dict[int, tuple[int, int, Path]] = {}  # by number, for `seek` and `header_at`
        self.last_record: Position = (0, 0)  # of the last entry that was returned

    def read(self, first: int, known: Known, max_bytes: int) -> list[Record]:
        """Entries from `first` to `known.last_index`, up to `max_bytes` of payload but at least one if there is any.

        Raises EntriesGone if the log begins later, OSError if it cannot be read.
        """
        if first > known.last_index:
            return []
        if first < known.first_index:
            raise EntriesGone(f"The log begins with entry {known.first_index}; entry {first} is gone.")
        if self._handle < 0 or first != self._next:
            self._find(first)
        found: list[Record] = []
        while max_bytes > 0 and self._next <= known.last_index:
            max_bytes = self._read_some(known, found, max_bytes)
        return found

    def seek(self, first: int, position: Position) -> None:
        """Prepares to read entry `first`, whose record is at or after `position`, without scanning its segment."""
        if self._handle >= 0 and first == self._next:
            return
        if (segment := self._segment(position[0])) is not None:
            self._open(segment)
            self._offset, self._next, self._is_seeking = position[1], first, False

    def header_at(self, position: Position) -> bytes:
        """Returns the bytes at the place of a record's header, or b"" if its segment is gone."""
        return self._bytes_at(position, HEADER_BYTES)

    def _bytes_at(self, position: Position, size: int) -> bytes:
        segment = self._segment(position[0])
        if segment is None or (handle := self._open_file(segment[2].name)) < 0:
            return b""
        try:
            return self._files.pread(handle, size, position[1])
        finally:
            self._files.close(handle)

    def search(self, position: Position, size: int, pattern: re.Pattern[bytes]) -> Iterator[Record]:
        """Yields the valid records that contain a pattern. It checks no others, so damage may hide some."""
        data, start, end = self._bytes_at(position, size), 0, 0
        while match := pattern.search(data, end):
            while end <= match.start():
                if end + HEADER_BYTES > len(data):
                    return
                start, end = end, record_end(data, end)
            yield from decode_prefix(data[start:end], position[0])[0]

    def close(self) -> None:
        if self._handle >= 0:
            self._files.close(self._handle)
            self._handle = -1

    def _segments(self) -> list[tuple[int, int, Path]]:
        """(number, first index, path) of each segment, oldest first. One that is being moved may appear twice."""
        parsed = (
            (parse_name(name), directory / name) for directory in self._directories for name in self._names(directory)
        )
        return sorted((*numbers, path) for numbers, path in parsed if numbers)

    def _segment(self, number: int) -> tuple[int, int, Path] | None:
        if number not in self._listed:
            self._listed = {segment[0]: segment for segment in self._segments()}
        return self._listed.get(number)

    def _names(self, directory: Path) -> list[str]:
        try:
            return self._files.names(directory)
        except FileNotFoundError:
            if directory == self.directory:
                raise
            return []  # no segment has been moved there yet

    def _find(self, first: int) -> None:
        """Opens the newest segment that starts at or before entry `first`, which is in that segment or a later one."""
        fit = [segment for segment in self._segments() if segment[1] <= first]
        if not fit:
            raise EntriesGone(f"No file of the log holds entry {first} any more.")
        self._open(fit[-1])
        self._next = first
        self._is_seeking = True

    def _open(self, segment: tuple[int, int, Path]) -> None:
        self.close()
        number, _, path = segment
        self._handle = self._open_file(path.name)
        if self._handle < 0:
            raise EntriesGone(f"{path.name} was released before it could be opened.")
        self._number = number
        self._offset = 0

    def _open_file(self, name: str) -> int:
        """Opens a segment in whichever directory has it now. Returns -1 if none has."""
        for directory in self._directories:
            try:
                return self._files.open(directory / name, writable=False)
            except FileNotFoundError:
                continue
        return -1

    def _read_some(self, known: Known, found: list[Record], room: int) -> int:
        """Appends the entries of one file read to `found`. Returns the bytes left of `room`, or 0 to stop for now."""
        size = min(self._read_bytes, room + MIN_READ_BYTES)  # records beyond the room would be decoded again
        records, offsets, end = self._records(size)
        following: list[tuple[int, int, Path]] = []
        if not records:
            following = [segment for segment in self._segments() if segment[0] > self._number]
            # A later segment means that this one is sealed, but it may have grown since the last read.
            records, offsets, end = self._records(size) if following else (records, offsets, end)
        expected, last_offset, last_index = self._next, None, known.last_index
        term = known.term(expected)
        has_one_term = term == known.term(min(expected + len(records), last_index))
        for record, offset in zip(records, offsets, strict=True):
            # Stop at the commit index. If entries 1 and 2 are committed in term 1, `known` lacks the term 2 of
            # entry 3, so the check below would take it for a truncated entry and skip it for good.
            if expected > last_index:
                end, room = offset, 0
                break
            kind, raft_term, log_index, payload = record
            is_usual = has_one_term and log_index == expected
            if kind < FIRST_ENTRY_KIND or raft_term != (term if is_usual else known.term(log_index)):
                continue
            if log_index > last_index or room <= 0:
                end, room = offset, 0
                break
            if log_index < expected:
                continue
            if log_index > expected:
                raise EntriesGone(f"Entry {expected} is not in the log; entry {log_index} follows.")
            found.append(record)
            expected, last_offset, room = expected + 1, offset, room - len(payload)
        if last_offset is not None:
            self._next, self._is_seeking, self.last_record = expected, False, (self._number, self._offset + last_offset)
        self._offset += end
        if following and not records:
            self._open(following[0])
        return room if records or following else 0

    def _records(self, size: int) -> tuple[list[Record], list[int], int]:
        """Reads the complete records at the current position. Returns (records, relative offsets, relative end)."""
        data = self._files.pread(self._handle, READ_BYTES if self._is_seeking else size, self._offset)
        records, offsets, end, needed = decode_prefix(data, self._number)
        if not records and needed > len(data):
            data = self._files.pread(self._handle, needed, self._offset)
            records, offsets, end, _ = decode_prefix(data, self._number)
        return records, offsets, end
