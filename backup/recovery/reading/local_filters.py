"""Stores the key filters of a server's own log, each with the position of its entries in the WAL.

A file is named after its first entry, and describes about one WAL segment. It is a sequence of frames, each the length
and the CRC-32C of its content, then a `StoredFilter`. Files are only appended to, and never synced. A complete
one gets a `.summary` (see `filter_summaries`): one frame, followed by the content of its buckets.

Invariant: a file is used only if the WAL has the very record with which its last valid frame ends, and a frame is
appended only to such a file. So a filter of another history, as in a data directory that was copied back, is ignored.
"""

import os
import re
import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import google_crc32c
import msgspec
from msgspec.structs import asdict, replace

from rewinddb.backup.recovery.reading.filter_summaries import Bucket, SummaryFilter, summarize
from rewinddb.backup.vaults.format.key_filters import FORMAT, KeyFilter, describe_entries
from rewinddb.backup.vaults.format.query_summaries import QueryRecorder
from rewinddb.backup.vaults.format.row_filter import EntryRun
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail, Position
from rewinddb.wal.record import FIRST_ENTRY_KIND, HEADER_BYTES, Record

RUN_BYTES: Final = 1 << 20  # of log per filter
ENTRY_COST_BYTES: Final = 1024  # counted for each entry too, because many small ones take longer to read
READ_BYTES: Final = 64 << 10
MAX_FRAME_BYTES: Final = 256 << 20
SUMMARY: Final = ".summary"

_FRAME: Final = struct.Struct("<II")
_NAME: Final = re.compile(r"([0-9a-f]{16})(\.summary)?\Z")


class StoredFilter(msgspec.Struct, array_like=True, frozen=True):
    """A filter with the WAL positions from which its first entry and the one after its last are found.

    `last_header` is the header of the last entry's record, which is at `last_record` and includes a checksum. Only a
    summary has `buckets`.
    """

    format: int
    filter: KeyFilter
    start: Position
    following: Position
    last_record: Position
    last_header: bytes
    buckets: list[Bucket] = []


class _FilterFile(NamedTuple):
    filters: list[StoredFilter]
    size: int  # of their frames


_DECODER: Final = msgspec.msgpack.Decoder(StoredFilter)


class LocalFilters:
    """The filters in `folder`, which may be missing, of the log that `tail` reads."""

    def __init__(self, folder: Path, tail: LogTail) -> None:
        self._folder = folder
        self._tail = tail
        self._firsts: list[int] = []
        with suppress(OSError):
            self._firsts = sorted({int(found[1], 16) for path in folder.iterdir() if (found := _NAME.match(path.name))})

    def runs(self, first: int, last: int) -> Iterator[EntryRun[Position | None]]:
        """Divides the entries `first` to `last` into runs, with their filters and positions as far as known."""
        return self._cover(first, last, (one for name in self._names(first, last) for one in self._coarsest(name)))

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        """See `Log.summaries`."""
        for name in self._names(first, last):
            yield list(takewhile(lambda one: one.queries, (stored.filter for stored in self._load(name).filters)))

    def _names(self, first: int, last: int) -> list[int]:
        return self._firsts[max(bisect_right(self._firsts, first) - 1, 0) : bisect_right(self._firsts, last)]

    def position(self, log_index: int) -> Position | None:
        """Returns a position in the WAL shortly before an entry, if the filters know one."""
        run = next(self.runs(log_index, log_index))
        return (run if run.divide is None else next(iter(run.divide()))).location

    def _cover(self, first: int, last: int, filters: Iterable[StoredFilter]) -> Iterator[EntryRun[Position | None]]:
        position: Position | None = None
        for stored in filters:
            found = stored.filter
            if found.first_index > last:
                break
            if found.first_index > first:
                yield EntryRun(first, found.first_index - 1, None, position)
                first = found.first_index
            if found.last_index >= first:
                end = min(found.last_index, last)
                divide = partial(self._divide, found.first_index, first, end) if stored.buckets else None
                yield EntryRun(first, end, found, stored.start, divide)
                first = found.last_index + 1
            if first > last:
                return
            position = stored.following
        if first <= last:
            yield EntryRun(first, last, None, position)

    def _coarsest(self, name: int) -> list[StoredFilter]:
        summary = self._load_summary(name)
        return self._load(name).filters if summary is None else [summary]

    def _divide(self, name: int, first: int, last: int) -> Iterator[EntryRun[Position | None]]:
        return self._cover(first, last, self._load(name).filters)

    def update(self, known: Known, checked_index: int) -> int:
        """Adds filters up to the end of the log, and returns the last entry that has one. Raises OSError, EntriesGone.

        The files up to the entry `checked_index` were found complete before. From the first gap after it, or the first
        file that lacks query summaries, all filters are built again.
        """
        end, filters, name = self._truncate(known.first_index, checked_index)
        newest = filters[-1] if filters else None
        recorder = QueryRecorder(stored.filter.queries for stored in filters if stored.filter.queries)
        if newest is not None:
            self._path(name, SUMMARY).unlink(missing_ok=True)  # there is one if the file was damaged
            self._tail.seek(end + 1, newest.following)
        while (run := self._read_run(end + 1, known)) is not None:
            start, records = run
            entries = [(index, term, kind - FIRST_ENTRY_KIND, data) for kind, term, index, data in records]
            last_record = self._tail.last_record
            if newest is None or newest.last_record[0] != last_record[0]:
                if newest is not None:
                    self._write_summary(name)
                name, recorder = end + 1, QueryRecorder()
                self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            if (found := describe_entries(entries, recorder)) is None:
                raise EntriesGone(f"One of the log entries {end + 1} to {records[-1].log_index} is malformed.")
            following = (last_record[0], last_record[1] + HEADER_BYTES + len(records[-1].payload))
            newest = StoredFilter(FORMAT, found, start, following, last_record, self._tail.header_at(last_record))
            with self._path(name).open("ab") as file:
                file.write(_frame(newest))
            end = found.last_index
        return end

    def _truncate(self, first_index: int, checked_index: int) -> tuple[int, list[StoredFilter], int]:
        """Deletes the filters of released entries and those after the first gap.

        Returns the last entry that needs no new filter, and the filters and the name of the newest file.
        """
        end, newest_name = first_index - 1, 0
        newest: list[StoredFilter] = []
        for name, following in zip(self._firsts, [*self._firsts[1:], None], strict=False):
            if following is not None and first_index < following <= checked_index:
                end = following - 1
                continue
            filters, size = self._load(name) if name <= end + 1 else ([], 0)
            if not filters or filters[-1].filter.last_index <= end or not all(one.filter.queries for one in filters):
                for suffix in (SUMMARY, ""):
                    self._path(name, suffix).unlink(missing_ok=True)
                continue
            if newest:
                self._write_summary(newest_name)
            with self._path(name).open("r+b") as file:
                file.truncate(size)
            end, newest, newest_name = filters[-1].filter.last_index, filters, name
        return end, newest, newest_name

    def _read_run(self, first: int, known: Known) -> tuple[Position, list[Record]] | None:
        """Reads the entries for the next filter, and their position. Returns None if there are too few."""
        records = self._tail.read(first, known._replace(last_index=min(first, known.last_index)), 1)
        start, size = self._tail.last_record, 0
        more = records[:]
        while more:
            size += sum(len(record.payload) + ENTRY_COST_BYTES for record in more)
            if size >= RUN_BYTES:
                return start, records
            more = self._tail.read(records[-1].log_index + 1, known, RUN_BYTES // 16)
            records += more
        return None

    def _load(self, name: int) -> _FilterFile:
        """Returns the valid frames at the start of a file, or none if they describe another log."""
        filters: list[StoredFilter] = []
        size = 0
        with suppress(OSError), self._path(name).open("rb") as file:
            while (stored := _read_frame(file, filters[-1].filter.last_index + 1 if filters else name)) is not None:
                filters.append(stored)
                size = file.tell()
        return _FilterFile(filters, size) if filters and self._matches_log(filters[-1]) else _FilterFile([], 0)

    def _load_summary(self, name: int) -> StoredFilter | None:
        path = self._path(name, SUMMARY)
        try:
            with path.open("rb") as file:
                stored, begin = _read_frame(file, name), file.tell()
        except OSError:
            return None
        if stored is None or not stored.buckets or not self._matches_log(stored):
            return None

        def read(offset: int, size: int) -> bytes:
            with suppress(OSError), path.open("rb", buffering=0) as file:
                return os.pread(file.fileno(), size, begin + offset)
            return b""

        return replace(stored, filter=SummaryFilter(**asdict(stored.filter), buckets=stored.buckets, read=read))

    def _write_summary(self, name: int) -> None:
        """Summarizes a complete file, unless that has been done."""
        filters, existing = self._load(name).filters, self._load_summary(name)
        if filters and (existing is None or existing.last_record != filters[-1].last_record):
            found, buckets, content = summarize([stored.filter for stored in filters])
            summary = replace(filters[-1], filter=found, start=filters[0].start, buckets=buckets)
            self._path(name, SUMMARY).write_bytes(_frame(summary) + content)

    def _matches_log(self, stored: StoredFilter) -> bool:
        return self._tail.header_at(stored.last_record) == stored.last_header

    def _path(self, name: int, suffix: str = "") -> Path:
        return self._folder / f"{name:016x}{suffix}"


def _frame(stored: StoredFilter) -> bytes:
    content = msgspec.msgpack.encode(stored)
    return _FRAME.pack(len(content), google_crc32c.value(content)) + content


def _read_frame(file: BinaryIO, first_index: int) -> StoredFilter | None:
    """Returns the next frame if it is intact and begins with the given entry."""
    head = file.read(_FRAME.size)
    if len(head) < _FRAME.size:
        return None
    length, checksum = _FRAME.unpack(head)
    if length > MAX_FRAME_BYTES or google_crc32c.value(content := file.read(length)) != checksum:
        return None
    try:
        stored = _DECODER.decode(content)
    except UNDECODABLE:
        return None
    return stored if (stored.format, stored.filter.first_index) == (FORMAT, first_index) else None
