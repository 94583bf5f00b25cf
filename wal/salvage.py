"""Discards the start of a WAL up to some damage, if the flushed rows make that part unnecessary.

Invariant: intact records after the damage hold every entry beyond the flushed index, and the latest vote. Either they
also hold the membership, or the caller confirms it. Otherwise there is no plan, and the log stays as it is.

A segment that is still needed keeps its name and offsets. Its start is replaced by a header, the membership and a
RESTART record, whose payload pads it up to the first record that is kept.

With rows that are flushed up to entry 50:

    damaged     header  ...  40  BAD  42           43  ...  50  51  52
    salvaged    header  membership  RESTART at 42  43  ...  50  51  52

Entry 42 is given up too, because Raft needs the index and term of the entry before the first. If entry 51 were damaged
instead, there would be no plan.
"""

import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from msgspec import Struct

from rewinddb.model.errors import Corrupt
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.wal.files import OsFiles
from rewinddb.wal.log_state import LogState
from rewinddb.wal.reader import OpenedLog, add_segment
from rewinddb.wal.record import (
    FIRST_ENTRY_KIND,
    HEADER_BYTES,
    DecodedSegment,
    Kind,
    Record,
    decode,
    decode_prefix,
    encode,
    find_later,
    find_leftover,
    record_end,
)
from rewinddb.wal.segment import LOG_ID_BYTES, Segment, SegmentHeader, decode_header, parse_name
from rewinddb.wal.synced_end import read_synced_end


class Salvage(Struct, frozen=True):
    """The files to remove, and the one to rewrite with its new contents. The log then begins at `first_index`."""

    removed: list[Path]
    rewritten: tuple[Path, bytes] | None
    first_index: int

    def carry_out(self, kept: Path) -> None:
        """Keeps the old files in the directory `kept`. After a crash, a new plan completes the work."""
        for path in self.removed:
            shutil.move(path, kept / path.name)
            sync_path(kept)
            sync_path(path.parent)
        if self.rewritten is not None:
            path, contents = self.rewritten
            write_atomically(kept / path.name, path.read_bytes(), mode=0o640)
            sync_path(kept)
            write_atomically(path, contents, mode=0o640)
            sync_path(path.parent)


def plan_salvage(directory: Path, flushed_index: int, is_membership: Callable[[bytes], bool]) -> Salvage | None:
    """Reads a damaged log, and returns the plan that discards the least of it. Raises OSError or Corrupt.

    `is_membership` says whether the payload of a CONF_STATE record is the membership as of `flushed_index`.
    """
    names = sorted((parsed, path) for path in directory.iterdir() if (parsed := parse_name(path.name)))
    segments = [Segment(number, first, path, 0) for (number, first), path in names]
    decoded = [decode(one.path.read_bytes(), one.number, keep_payloads=False) for one in segments]
    log_ids = {decode_header(one.records[0], str(directory)).log_id for one in decoded if one.records}
    starts = [at for at, one in enumerate(segments) if one.first_index <= flushed_index + 1]
    if len(log_ids) > 1 or not starts:
        return None
    # Damage in an old segment needs no rewriting, because each segment begins with a copy of the Raft state.
    for at in starts[1:]:
        if state := _intact_state(segments[at:], decoded[at:], flushed_index):
            return Salvage([one.path for one in segments[:at]], None, state.first_index)
    at, log_id = starts[-1], min(log_ids, default=os.urandom(LOG_ID_BYTES))
    earlier = [record for one in decoded[:at] for record in one.records if record.kind == Kind.CONF_STATE]
    if contents := _without_damage(segments[at], earlier, log_id, flushed_index, is_membership):
        decoded[at] = decode(contents, segments[at].number, keep_payloads=False)
        if state := _intact_state(segments[at:], decoded[at:], flushed_index):
            return Salvage([one.path for one in segments[:at]], (segments[at].path, contents), state.first_index)
    return None


def _intact_state(segments: Sequence[Segment], decoded: Sequence[DecodedSegment], index: int) -> LogState | None:
    """Returns the state of these segments if they are a whole log, with a vote, that continues from `index`."""
    directory, last = segments[0].path.parent, segments[-1]
    opened = OpenedLog(directory, None, [], [], state := LogState(), read_synced_end(OsFiles(), directory))
    # The numbers span more files than there are, so a segment in between is missing.
    if last.number - segments[0].number >= len(segments):
        return None
    with suppress(Corrupt):
        for segment, records in zip(segments, decoded, strict=True):
            add_segment(opened, replace(segment), records, segment is last)
        has_membership = any(record.log_index <= index for record in state.conf_states)
        if state.hard_state is not None and has_membership and state.first_index - 1 <= index <= state.last_index:
            return state
    return None


def _without_damage(
    segment: Segment, earlier: list[Record], log_id: bytes, flushed_index: int, is_membership: Callable[[bytes], bool]
) -> bytes | None:
    """Returns the contents of a segment whose log restarts after its last damage."""
    data, number = segment.path.read_bytes(), segment.number
    before, start, gap = list(earlier), 0, 0
    while True:
        after, offsets, length, _ = decode_prefix(data[start:], number, keep_payloads=False)
        if find_later(data, number, start + length) is None:
            break
        before += after
        gap = start + length
        start = find_leftover(data, number, gap) or len(data)
    if not start or (base := _base(before, after, record_end(data, gap) == start, flushed_index)) is None:
        return None
    log_index, raft_term, skipped = base
    memberships = [one for one in before + after if one.kind == Kind.CONF_STATE and one.log_index <= flushed_index]
    # The damage may have swallowed a later change of membership, so a record from before it needs confirmation.
    if not memberships or not (memberships[-1] in after or is_membership(memberships[-1].payload)):
        return None
    header = Record(Kind.SEGMENT, 0, segment.first_index - 1, SegmentHeader(log_id, 0, 0).encode())
    # Only a vote after the damage is surely the latest. With an older one, this member could vote twice in a term.
    vote = [one for one in after[:skipped] if one.kind == Kind.HARD_STATE][-1:]
    head = b"".join(encode(record, number, 0) for record in (header, *vote, memberships[-1]))
    kept = start + [*offsets, length][skipped]
    if (padding := kept - len(head) - HEADER_BYTES) < 0:
        return None
    return head + encode(Record(Kind.RESTART, raft_term, log_index, bytes(padding)), number, 0) + data[kept:]


def _base(before: list[Record], after: list[Record], is_one_record: bool, flushed: int) -> tuple[int, int, int] | None:
    """Returns the index and term of the entry after which the log can restart, and how much of `after` it covers.

    The term of a lost entry is known if the records on both sides have the same one.
    """
    previous = next((one for one in reversed(before) if one.kind not in (Kind.HARD_STATE, Kind.CONF_STATE)), None)
    for at, record in enumerate(after):
        if record.kind >= FIRST_ENTRY_KIND and record.log_index <= flushed:
            return record.log_index, record.raft_term, at + 1
        if record.kind >= FIRST_ENTRY_KIND:
            return (flushed, record.raft_term, 0) if previous and previous.raft_term == record.raft_term else None
    terms = {one.raft_term for one in after if one.kind == Kind.HARD_STATE}
    if previous and is_one_record and previous.log_index + 1 == flushed and terms == {previous.raft_term}:
        return flushed, previous.raft_term, 0  # the one lost record must be that entry
    return None
