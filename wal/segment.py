"""WAL segment files: naming and the header record.

Invariant: segment numbers increase by one and are never reused, even when a file is recycled. A segment is named
`<number, 8 hex>-<first entry, 16 hex>.wal`. `spare-<number>.wal` is a released file awaiting reuse, which still
contains its old records.

The first record of a segment (`Kind.SEGMENT`) holds the log ID, the end offset of the previous segment, and the index
and raft_term of the preceding entry. Copies of the hard state and the membership follow it, so that older segments can
be deleted.
"""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from rewinddb.model.errors import Corrupt
from rewinddb.wal.record import HEADER_BYTES, Kind, Record

FORMAT_VERSION: Final = 1
DEFAULT_SEGMENT_BYTES: Final = 64 << 20
SPARE_PREFIX: Final = "spare-"
LOG_ID_BYTES: Final = 16
PAGE_BYTES: Final = 4096

_NAME = re.compile(r"([0-9a-f]{8})-([0-9a-f]{16})\.wal")


class SegmentHeader(NamedTuple):
    """The payload of a segment's first record."""

    log_id: bytes  # the same in all segments of one log
    created_ms: int
    previous_end: int  # end offset of the previous segment's last record; 0 for the first segment of a log

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb((FORMAT_VERSION, *self), use_bin_type=True)
        return packed


def decode_header(record: Record, where: str) -> SegmentHeader:
    """Decodes a segment's first record. `where` names the file in error messages."""
    try:
        version, *fields = msgpack.unpackb(record.payload, raw=False)
        if record.kind == Kind.SEGMENT and version == FORMAT_VERSION:
            return SegmentHeader(*fields)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise Corrupt(f"{where} does not begin with a valid segment header: {error}.") from error
    raise Corrupt(
        f"{where} begins with kind {record.kind}, format {version}; this version reads format {FORMAT_VERSION}.",
        "Start the version of RewindDB that wrote it.",
    )


@dataclass(slots=True)
class Segment:
    """One file of the log. `end` is the end offset of its last record, final once the segment is sealed."""

    number: int
    first_index: int
    path: Path
    end: int


def page_end(end: int) -> int:
    """The end of a group's zero padding: the first page boundary at least a header's length after `end`."""
    return -(-(end + HEADER_BYTES) // PAGE_BYTES) * PAGE_BYTES


def segment_name(number: int, first_index: int) -> str:
    return f"{number:08x}-{first_index:016x}.wal"


def parse_name(name: str) -> tuple[int, int] | None:
    """Returns (number, first_index), or None if `name` is not a segment name."""
    match = _NAME.fullmatch(name)
    return (int(match[1], 16), int(match[2], 16)) if match else None


def spare_name(number: int) -> str:
    return f"{SPARE_PREFIX}{number:08x}.wal"


def is_spare(name: str) -> bool:
    return name.startswith(SPARE_PREFIX)
