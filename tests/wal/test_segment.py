"""Segment names, headers and padding, which must stay compatible with other versions."""

import pytest

from rewinddb.model.errors import Corrupt
from rewinddb.wal.record import HEADER_BYTES, Kind, Record
from rewinddb.wal.segment import SegmentHeader, decode_header, is_spare, page_end, parse_name, segment_name, spare_name


def test_name_has_number_and_first_index():
    assert segment_name(26, 4095) == "0000001a-0000000000000fff.wal"
    assert parse_name("0000001a-0000000000000fff.wal") == (26, 4095)
    assert spare_name(26) == "spare-0000001a.wal"
    others = ["spare-0000001a.wal", "0000001a-0000000000000fff.broken", "0000001a-0000000000000fff.wal~", "synced"]
    assert [parse_name(name) for name in others] == [None] * 4
    assert [is_spare(name) for name in others] == [True, False, False, False]


def test_padding_ends_at_first_page_with_room_for_header():
    ends = [0, 1, 4096 - HEADER_BYTES, 4097 - HEADER_BYTES, 4096, 8192 - HEADER_BYTES, 8193 - HEADER_BYTES]
    assert [page_end(end) for end in ends] == [4096, 4096, 4096, 8192, 8192, 8192, 12288]


def test_header_format_is_stable():
    head = SegmentHeader(b"id", 5, 7)
    assert head.encode() == b"\x94\x01\xc4\x02id\x05\x07"
    assert decode_header(Record(Kind.SEGMENT, 0, 0, head.encode()), "a file") == head
    with pytest.raises(Corrupt, match="a file begins with kind 16, format 1"):
        decode_header(Record(Kind.ENTRY, 0, 0, head.encode()), "a file")
