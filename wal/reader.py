"""WAL recovery and reading: scans the segments at startup, truncates a torn tail and reads entries by index.

Invariant: no record is skipped. Only a torn tail is discarded (the part of the last group that is not known to have
been synced), and it is copied to a `.broken` file first. Anything else that is unreadable raises Corrupt with the file,
the offset and a recovery hint.

A torn tail can occur only at the end of the log. An invalid record is corruption if a record of a later group or a
later segment exists, because the writer creates those only after syncing everything before them. A log that ends before
the position recorded by `wal.synced_end` is also corrupt.

The last group is rewritten before it is synced and used, because the previous process may have exited after a failed
sync. Linux then marks the group's pages clean even if they never reached the disk: they stay readable from the page
cache, and later syncs skip them.

    group 1     group 2     group 3
    [ok ok]     [ok ok]     [ok BAD ok]     torn: the pages of one write reach the disk in any order
    [ok ok]     [ok BAD]    [ok ok ok]      corrupt: group 3 proves that group 2 was synced
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

from rewinddb.model.errors import Corrupt
from rewinddb.wal.files import Files, OsFiles, fatal_error, read_all, write_all, write_zeros
from rewinddb.wal.log_state import Anchor, EntryMap, LogState
from rewinddb.wal.record import (
    FIRST_ENTRY_KIND,
    HEADER_BYTES,
    DecodedSegment,
    Record,
    StopReason,
    decode,
    decode_prefix,
    find_leftover,
    group_of,
)
from rewinddb.wal.segment import PAGE_BYTES, Segment, decode_header, is_spare, page_end, parse_name
from rewinddb.wal.synced_end import NAME as SYNCED_NAME
from rewinddb.wal.synced_end import SyncedEnd, read_synced_end

_log = logging.getLogger("rewinddb.wal")

DAMAGE_HINT: Final = (
    "Nothing was changed. Check the disk; then rebuild this member from the others"
    " (remove it, empty its data directory, add it again), or restore from a backup."
)
_ANCHOR_BATCH: Final = 64
_READ_BYTES: Final = 64 << 10
_BATCH_BYTES: Final = 1 << 20  # of the entries that are in memory at once
_ZERO_BYTES: Final = 1 << 20
_SCAN_BYTES: Final = 4 << 20  # read size when scanning a segment


@dataclass(slots=True)
class OpenedLog:
    """A scanned log, ready to be appended to at the end of its last segment."""

    directory: Path
    log_id: bytes | None  # None: there is no log yet
    segments: list[Segment]
    spares: list[Path]
    log_state: LogState
    synced: SyncedEnd | None = None  # from the `synced` file
    broken: list[Path] = field(default_factory=list)  # copies of the torn tails discarded by this open

    def entries(self, low: int) -> Iterator[Record]:
        """Yields the entries from `low` to the last. Raises Corrupt."""
        reader = EntryReader(self.log_state.map, {segment.number: segment.path for segment in self.segments})
        while records := reader.read(low, self.log_state.last_index + 1, _BATCH_BYTES):
            yield from records
            low = records[-1].log_index + 1


def corruption_error(path: Path, offset: int, what: str) -> Corrupt:
    return Corrupt(f"The log is damaged: file {path}, offset {offset}: {what}.", DAMAGE_HINT)


def list_segments(files: Files, directory: Path, synced: SyncedEnd | None = None) -> list[Segment]:
    """Lists the segments by file name, oldest first. Raises Corrupt if one is missing, up to that of `synced`."""
    found = sorted((parsed, name) for name in files.names(directory) if (parsed := parse_name(name)))
    segments = [Segment(number, first, directory / name, 0) for (number, first), name in found]
    for before, after in pairwise(segments):
        if after.number != before.number + 1:
            raise Corrupt(
                f"The log is damaged: directory {directory} has no segment {before.number + 1:08x},"
                f" between {before.path.name} and {after.path.name}.",
                DAMAGE_HINT,
            )
    if synced is not None and (not segments or segments[-1].number < synced.segment):
        raise Corrupt(
            f"The log is damaged: directory {directory} has no segment {synced.segment:08x},"
            f" of which {synced.offset} bytes were on disk.",
            _end_hint(directory),
        )
    return segments


def _end_hint(directory: Path) -> str:
    name = directory / SYNCED_NAME
    return (
        f"{DAMAGE_HINT} With no other member and no backup, delete {name} to start with the remaining entries."
        " If the rows are ahead of those, then run `rewinddb repair`."
    )


def open_log(
    directory: Path, files: Files | None = None, check: Callable[[OpenedLog], object] = lambda opened: None
) -> OpenedLog:
    """Scans the log in `directory` (created if missing), truncates a torn tail and syncs the rest.

    `check` may raise to refuse the log before any byte of it changes. The caller must have exclusive use of the
    directory. Raises Corrupt, DiskFull or SyncFailed.
    """
    files = files or OsFiles()
    try:
        return _open_log(directory, files, check)
    except OSError as error:
        raise fatal_error(error, directory) from error


def _open_log(directory: Path, files: Files, check: Callable[[OpenedLog], object]) -> OpenedLog:
    files.make_directory(directory)
    files.sync_directory(directory)  # the previous process may have exited between a rename and its sync
    synced = read_synced_end(files, directory)
    segments = list_segments(files, directory, synced)
    spares = [directory / name for name in sorted(files.names(directory)) if is_spare(name)]
    opened = OpenedLog(directory, None, [], spares, LogState(), synced)
    stop_reason = StopReason.END
    if not segments:
        check(opened)
    for position, segment in enumerate(segments):
        is_last = position == len(segments) - 1
        handle = files.open(segment.path, writable=is_last)
        try:
            decoded = (_read_last if is_last else decode_file)(files, handle, segment.number)
            has_header = add_segment(opened, segment, decoded, is_last)
            data = b"" if has_header else read_all(files, handle)
            if is_last:
                check(opened)
            if has_header and is_last:
                _repair_tail(files, handle, opened, segment, decoded)
        finally:
            files.close(handle)
        if has_header:
            stop_reason = decoded.stop_reason
        elif stop_reason is StopReason.TORN:
            raise corruption_error(
                opened.segments[-1].path, opened.segments[-1].end, "its end does not match its checksum"
            )
        else:
            _drop_empty_segment(files, opened, segment, data)
    return opened


def decode_file(files: Files, handle: int, number: int) -> DecodedSegment:
    """Decodes segment `number` like `decode`, without entry payloads.

    The whole file is loaded into memory only if non-zero bytes follow the valid records.
    """
    records, offsets, end = _read_records(files, handle, number, 0)
    if end >= files.size(handle):
        return DecodedSegment(records, offsets, end, StopReason.END)
    if _is_zero_from(files, handle, end):
        return DecodedSegment(records, offsets, end, StopReason.ZERO_FILL)
    return decode(read_all(files, handle), number, keep_payloads=False)


def _read_records(files: Files, handle: int, number: int, begin: int) -> tuple[list[Record], list[int], int]:
    """Reads the complete records from `begin`, without entry payloads. Returns (records, offsets, end).

    Reads in chunks, so that startup does not hold a whole segment in memory.
    """
    records: list[Record] = []
    offsets: list[int] = []
    end, size, file_bytes = begin, _SCAN_BYTES, files.size(handle)
    while end < file_bytes:
        found, relative_offsets, used, needed = decode_prefix(
            files.pread(handle, size, end), number, keep_payloads=False
        )
        records += found
        offsets += [end + relative for relative in relative_offsets]
        end += used
        if used:
            size = _SCAN_BYTES
        elif size < needed <= file_bytes - end:
            size = needed
        else:
            break
    return records, offsets, end


def _read_last(files: Files, handle: int, number: int) -> DecodedSegment:
    """Like `decode_file`, but also rewrites the last group, which is not known to have been synced."""
    while True:
        decoded = decode_file(files, handle, number)
        if decoded.stop_reason is StopReason.DAMAGED or not decoded.offsets:
            return decoded
        begin = group_of(files.pread(handle, HEADER_BYTES, decoded.offsets[-1]))
        _rewrite(files, handle, begin, decoded.valid_end)
        if _read_records(files, handle, number, begin)[2] == decoded.valid_end:
            return decoded
        # Part of the group was evicted from the page cache before the rewrite, exposing older data. Decode again.


def _rewrite(files: Files, handle: int, begin: int, end: int) -> None:
    """Rewrites a range with its current contents, in whole pages, including the group's zero padding."""
    offset, until = begin - begin % PAGE_BYTES, min(page_end(end), files.size(handle))
    while data := files.pread(handle, min(_SCAN_BYTES, until - offset), offset):
        write_all(files, handle, data, offset)
        offset += len(data)


def _is_zero_from(files: Files, handle: int, offset: int) -> bool:
    zeros = bytes(_SCAN_BYTES)
    while data := files.pread(handle, _SCAN_BYTES, offset):
        if data != zeros[: len(data)]:
            return False
        offset += len(data)
    return True


def add_segment(opened: OpenedLog, segment: Segment, decoded: DecodedSegment, is_last: bool) -> bool:
    """Adds a segment's records to `opened`. Returns False for a last segment whose first group never reached disk.

    That group holds only the header and state copied from the previous segment, so a previous segment must exist
    (unless this is segment 1).
    """
    if decoded.stop_reason is StopReason.DAMAGED:
        raise corruption_error(
            segment.path,
            decoded.valid_end,
            f"the record there does not match its checksum, while later ones (from offset {decoded.later}) do",
        )
    # Acknowledged records that the disk has replaced with zeros look exactly like the unused end of a segment.
    if is_last and opened.synced is not None and (segment.number, decoded.valid_end) < opened.synced:
        raise Corrupt(
            f"The log is damaged: file {segment.path}, offset {decoded.valid_end}: its records end there,"
            f" but {opened.synced.offset} bytes were on disk.",
            _end_hint(opened.directory),
        )
    if not decoded.records:
        if is_last and (opened.segments or segment.number == 1):
            return False
        raise corruption_error(segment.path, 0, "the segment's first record does not match its checksum")
    _check_header(opened, segment, decoded)
    _add_records(opened.log_state, segment, decoded)
    segment.end = decoded.valid_end
    opened.segments.append(segment)
    return True


def _check_header(opened: OpenedLog, segment: Segment, decoded: DecodedSegment) -> None:
    """Checks the segment's first record against the segment before it, the last of `opened.segments`."""
    head = decode_header(decoded.records[0], str(segment.path))
    if opened.log_id is None:
        opened.log_id = head.log_id
    elif head.log_id != opened.log_id:
        raise corruption_error(segment.path, 0, "the segment belongs to another log")
    if decoded.records[0].log_index + 1 != segment.first_index:
        raise corruption_error(
            segment.path, 0, f"the segment begins with entry {decoded.records[0].log_index + 1}, unlike its name"
        )
    # Consecutive log indexes do not prove that the previous segment is whole, since it may have ended with a vote.
    if opened.segments and head.previous_end != opened.segments[-1].end:
        before = opened.segments[-1]
        raise corruption_error(
            before.path,
            min(before.end, head.previous_end),
            f"its records end at {before.end}, but {head.previous_end} bytes were written",
        )


def _add_records(log_state: LogState, segment: Segment, decoded: DecodedSegment) -> None:
    """Adds a segment's records to `log_state`. Raises Corrupt with the file and offset."""
    for record, offset in zip(decoded.records, decoded.offsets, strict=True):
        try:
            log_state.add_record(record, segment.number, offset)
        except Corrupt as error:
            raise corruption_error(segment.path, offset, error.message) from error


def _repair_tail(files: Files, handle: int, opened: OpenedLog, segment: Segment, decoded: DecodedSegment) -> None:
    """Truncates the last segment's torn tail, if any, and syncs what the previous process may have left unsynced."""
    if decoded.stop_reason is StopReason.TORN:
        opened.broken.append(_copy_tail(files, handle, segment))
        # Intact records may follow the torn one. If they stayed, a new group that ends where one of them begins would
        # make it part of the log again.
        write_zeros(files, handle, segment.end, files.size(handle), _ZERO_BYTES)
        _log.warning(
            "truncated a torn tail of the log: file %s, offset %d; the bytes are kept in %s",
            segment.path.name,
            segment.end,
            opened.broken[-1].name,
        )
    files.datasync(handle)


def _copy_tail(files: Files, handle: int, segment: Segment) -> Path:
    copy_path = segment.path.with_name(f"{segment.path.stem}-{segment.end:08x}.broken")
    copy = files.open(copy_path, writable=True, create=True)
    try:
        write_all(files, copy, read_all(files, handle, segment.end).rstrip(b"\0"), 0)
        files.datasync(copy)
    finally:
        files.close(copy)
    files.sync_directory(segment.path.parent)
    return copy_path


def _drop_empty_segment(files: Files, opened: OpenedLog, segment: Segment, data: bytes) -> None:
    """Removes a last segment whose first group never fully reached the disk, so nothing in it was acknowledged.

    Its number will be reused, so its records must not remain under that number. The file is renamed to `.broken` if it
    has any valid record of its own. Otherwise it holds only recycled contents and is deleted.
    """
    if find_leftover(data, segment.number, 0) is None:
        files.remove(segment.path)
    else:
        opened.broken.append(segment.path.with_suffix(".broken"))
        files.rename(segment.path, opened.broken[-1])
    files.sync_directory(opened.directory)


class EntryReader:
    """Reads entries by index, from any thread. The caller must ensure that they are not released concurrently."""

    def __init__(self, entry_map: EntryMap, paths: dict[int, Path], files: Files | None = None) -> None:
        self._map = entry_map
        self._paths = paths  # by segment number; kept up to date by the writer
        self._files = files or OsFiles()

    def read(self, low: int, high: int, max_bytes: int) -> list[Record]:
        """Entries in [low, high), all synced, up to `max_bytes` of payload but at least one. Raises Corrupt."""
        found: list[Record] = []
        room = max_bytes
        while low < high:
            for record in self._read_some(low, high):
                room -= len(record.payload)
                if found and room < 0:
                    return found
                found.append(record)
                low = record.log_index + 1
        return found

    def _read_some(self, low: int, high: int) -> Iterator[Record]:
        """Yields at least one entry starting at `low`, as far as one batch of anchors reaches."""
        anchors = self._map.anchors(low, _ANCHOR_BATCH)
        if not anchors or anchors[0].log_index > low:
            raise Corrupt(f"Entry {low} is missing from the log.", DAMAGE_HINT)
        # The next anchor says where to stop, because the file may continue with entries that Raft has since replaced.
        # The last anchor of a full batch has no known successor, so it only serves as that bound.
        following = [*anchors[1:], None] if len(anchors) < _ANCHOR_BATCH else anchors[1:]
        handle, number = -1, -1
        try:
            for anchor, after in zip(anchors, following, strict=False):
                stop = min(high, after.log_index) if after else high
                if low >= stop:
                    return
                if anchor.segment != number:
                    if handle >= 0:
                        self._files.close(handle)
                    number, handle = anchor.segment, -1
                    handle = self._files.open(self._paths[number], writable=False)
                size = after.offset - anchor.offset if after and after.segment == number else _READ_BYTES
                for record in self._entries_from(handle, anchor, size):
                    if record.log_index >= low:
                        yield record
                        low = record.log_index + 1
                        if low == stop:
                            break
        finally:
            if handle >= 0:
                self._files.close(handle)

    def _entries_from(self, handle: int, anchor: Anchor, size: int) -> Iterator[Record]:
        """Yields entries from `anchor` on, reading `size` bytes at a time. The caller must stop at the last entry."""
        offset, expected = anchor.offset, anchor.log_index
        while True:
            data = self._files.pread(handle, size, offset)
            records, offsets, end, needed = decode_prefix(data, anchor.segment)
            for record, at in zip(records, offsets, strict=True):
                if record.kind >= FIRST_ENTRY_KIND:
                    if record.log_index != expected:
                        raise corruption_error(
                            self._paths[anchor.segment], offset + at, f"entry {expected} is not there"
                        )
                    expected += 1
                    yield record
            offset += end
            if not needed or len(data) < size:
                raise corruption_error(
                    self._paths[anchor.segment], offset, f"entry {expected} does not match its checksum"
                )
            size = max(_READ_BYTES, needed)
