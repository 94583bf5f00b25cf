"""The WAL record format: encoding, decoding, and distinguishing a torn tail from corruption. Performs no I/O.

A segment is a sequence of records starting at offset 0. Each record is little-endian:

    offset  size  field
    0       4     magic b"\\xf5RwL"; invalid UTF-8, so it does not occur in row text
    4       4     crc32c of everything after this field, payload included
    8       4     length of the payload
    12      1     kind (`Kind`), then 3 zero bytes
    16      4     group: offset in this segment of the start of the write that contained this record
    20      4     segment: number of the segment that the record belongs to
    24      8     raft_term
    32      8     log_index
    40      …     payload

`segment` distinguishes current records from the old contents of a recycled file.

`group` distinguishes a torn tail from corruption. The writer has at most one unsynced group, so a valid record whose
group starts after an invalid record proves that the invalid one had been synced. Later valid records of the same group
prove nothing, because a power loss can preserve any subset of a group's pages.

Each group is followed by at least a header's length of zeros, so old contents are never mistaken for the log's tail.
"""

import struct
from collections.abc import Callable
from enum import Enum, IntEnum
from functools import partial
from typing import Final, NamedTuple

import google_crc32c

MAGIC: Final = b"\xf5RwL"
_HEADER: Final = struct.Struct("<4sIIB3xIIQQ")
_CHECKED: Final = struct.Struct("<IB3xIIQQ")  # the part of the header that the checksum covers
_BEFORE_CHECKED: Final = _HEADER.size - _CHECKED.size
HEADER_BYTES: Final = _HEADER.size
ZERO_HEADER: Final = bytes(HEADER_BYTES)
MAX_LENGTH: Final = 0xFFFF_FFFF


class Kind(IntEnum):
    """What a record holds, and what its `raft_term`, `log_index` and payload mean."""

    SEGMENT = 1  # first in a segment: raft_term and log_index of the entry before it; payload: segment.SegmentHeader
    HARD_STATE = 2  # raft_term, and the commit index as `log_index`; payload: the vote, 8 bytes
    CONF_STATE = 3  # the membership as of `log_index`; payload belongs to consensus
    TRUNCATE = 4  # invalidates all entries after `log_index`, which has this raft_term
    RESTART = 5  # a snapshot was installed: the log restarts after `log_index`, which has this raft_term
    ENTRY = 16  # a Raft entry; payload: a batch of effects, or empty for a leader's first entry
    CONF_ENTRY = 17  # this kind and the next: a Raft membership change; payload belongs to consensus
    CONF_ENTRY_V2 = 18


FIRST_ENTRY_KIND: Final = int(Kind.ENTRY)
"""Kinds from here on are entries of the Raft log."""


class Record(NamedTuple):
    kind: int
    raft_term: int
    log_index: int
    payload: bytes = b""


new_record: Final[Callable[[tuple[int, int, int, bytes]], Record]] = partial(tuple.__new__, Record)  # twice as fast


class StopReason(Enum):
    """Why `decode` stopped."""

    END = "the data ends with a complete record"
    ZERO_FILL = "zeros follow: the log ends here"
    TORN = "a write is incomplete, and no later record shows that it was synced"
    DAMAGED = "synced bytes are corrupted: records of later writes follow them"


class DecodedSegment(NamedTuple):
    """The result of `decode`. `valid_end` is the end offset of the last complete record."""

    records: list[Record]
    offsets: list[int]
    valid_end: int
    stop_reason: StopReason
    later: int | None = None  # DAMAGED: offset of the valid record of a later write


def encode(record: Record, segment: int, group: int) -> bytes:
    """Encodes `record` for a write that starts at offset `group` of segment number `segment`."""
    kind, raft_term, log_index, payload = record
    checked = _CHECKED.pack(len(payload), kind, group, segment, raft_term, log_index) + payload
    crc: int = google_crc32c.value(checked)
    return MAGIC + crc.to_bytes(4, "little") + checked


def decode(data: bytes, segment: int, keep_payloads: bool = True) -> DecodedSegment:
    """Decodes all complete records of segment number `segment` and reports why decoding stopped.

    `data` is a prefix of the segment. If `keep_payloads` is false, entries are returned with empty payloads.
    """
    records, offsets, end, _ = decode_prefix(data, segment, keep_payloads)
    later = find_later(data, segment, end)
    if later is not None:
        return DecodedSegment(records, offsets, end, StopReason.DAMAGED, later)
    return DecodedSegment(records, offsets, end, _stop_reason(data, segment, end))


def decode_prefix(data: bytes, segment: int, keep_payloads: bool = True) -> tuple[list[Record], list[int], int, int]:
    """Decodes the complete records at the start of `data`, without diagnosing why they end.

    Returns (records, offsets, end, minimum size of the next record). The size is 0 if the next record is invalid.
    """
    records: list[Record] = []
    offsets: list[int] = []
    offset = 0
    unpack, checksum, size = _HEADER.unpack_from, google_crc32c.value, len(data)
    first_dropped = MAX_LENGTH if keep_payloads else FIRST_ENTRY_KIND
    while offset + HEADER_BYTES <= size:
        magic, crc, length, kind, _, number, raft_term, log_index = unpack(data, offset)
        if magic != MAGIC or number != segment:
            return records, offsets, offset, 0
        end = offset + HEADER_BYTES + length
        if end > size:
            return records, offsets, offset, HEADER_BYTES + length
        if checksum(data[offset + _BEFORE_CHECKED : end]) != crc:
            return records, offsets, offset, 0
        payload = data[offset + HEADER_BYTES : end] if kind < first_dropped else b""
        records.append(new_record((kind, raft_term, log_index, payload)))
        offsets.append(offset)
        offset = end
    return records, offsets, offset, HEADER_BYTES


def group_of(head: bytes) -> int:
    group: int = _HEADER.unpack_from(head)[4]
    return group


def record_end(data: bytes, offset: int) -> int:
    """Where the record at `offset` ends according to its header, which is not checked."""
    length: int = _HEADER.unpack_from(data, offset)[2]
    return offset + HEADER_BYTES + length


def find_later(data: bytes, segment: int, bad: int) -> int | None:
    """The offset of a valid record whose group starts after `bad`, or None.

    Such a record was written only after everything before its group was synced, so `bad` is corruption and not a torn
    write.
    """
    return _find_valid(data, segment, bad + 1, bad)


def find_leftover(data: bytes, segment: int, end: int) -> int | None:
    """The offset of any valid record of this segment after `end` (the remains of a torn write), or None."""
    return _find_valid(data, segment, end + 1, -1)


def _find_valid(data: bytes, segment: int, start: int, group_after: int) -> int | None:
    at = data.find(MAGIC, start)
    while at >= 0 and at + HEADER_BYTES <= len(data):
        _, crc, length, _, group, number, _, _ = _HEADER.unpack_from(data, at)
        end = at + HEADER_BYTES + length
        if (
            number == segment
            and group_after < group <= at
            and end <= len(data)
            and google_crc32c.value(data[at + _BEFORE_CHECKED : end]) == crc
        ):
            return at
        at = data.find(MAGIC, at + 1)
    return None


def _stop_reason(data: bytes, segment: int, end: int) -> StopReason:
    head = data[end : end + HEADER_BYTES]
    if not head:
        return StopReason.END
    if head == ZERO_HEADER[: len(head)] and find_leftover(data, segment, end) is None:
        return StopReason.ZERO_FILL
    return StopReason.TORN
