"""The record format: round trips, and classification of torn and corrupted bytes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.wal.record import HEADER_BYTES, MAGIC, Kind, Record, StopReason, decode, decode_prefix, encode
from tests.wal.groups import encode_all

numbers = st.integers(0, 2**64 - 1)
payloads = st.one_of(st.binary(max_size=60), st.just(MAGIC * 3), st.binary(max_size=3).map(lambda part: part * 2000))
records = st.builds(Record, st.sampled_from(list(Kind)).map(int), numbers, numbers, payloads)
groups = st.lists(st.lists(records, min_size=1, max_size=4), min_size=1, max_size=4)


def written(segment, groups):
    """The bytes of a segment to which `groups` were written, and where each group begins."""
    data, starts = b"", []
    for group in groups:
        starts.append(len(data))
        data += encode_all(group, segment, len(data))
    return data, starts


def flat(groups):
    return [record for group in groups for record in group]


@pytest.mark.slow
@given(groups, st.integers(0, 2**32 - 1))
def test_records_round_trip(groups, segment):
    data, _ = written(segment, groups)
    decoded = decode(data, segment)
    assert (decoded.records, decoded.valid_end, decoded.stop_reason) == (flat(groups), len(data), StopReason.END)
    assert [data[offset : offset + 4] for offset in decoded.offsets] == [MAGIC] * len(decoded.records)


@pytest.mark.slow
@given(groups, st.integers(HEADER_BYTES, 9000))
def test_zeros_mark_end_of_log(groups, zeros):
    data, _ = written(7, groups)
    decoded = decode(data + bytes(zeros), 7)
    assert (decoded.records, decoded.valid_end, decoded.stop_reason) == (flat(groups), len(data), StopReason.ZERO_FILL)


@pytest.mark.slow
@given(groups, st.data())
def test_truncation_anywhere_gives_prefix(groups, data):
    content, _ = written(7, groups)
    cut = data.draw(st.integers(0, len(content)))
    decoded = decode(content[:cut], 7)
    count = len(decoded.records)
    assert decoded.records == flat(groups)[:count]
    assert decoded.valid_end <= cut
    assert decoded.stop_reason is (StopReason.END if decoded.valid_end == cut else StopReason.TORN)
    if count < len(flat(groups)):
        assert cut < decoded.valid_end + HEADER_BYTES + len(flat(groups)[count].payload)


@pytest.mark.slow
@given(groups, st.data())
def test_a_flipped_bit_is_damage_if_and_only_if_a_later_group_follows(groups, data):
    content, starts = written(7, groups)
    at, bit = data.draw(st.integers(0, len(content) - 1)), data.draw(st.integers(0, 7))
    broken = bytearray(content)
    broken[at] ^= 1 << bit
    decoded = decode(bytes(broken), 7)
    assert decoded.records == flat(groups)[: len(decoded.records)]
    assert decoded.valid_end <= at
    is_in_last_group = at >= starts[-1]
    assert decoded.stop_reason is (StopReason.TORN if is_in_last_group else StopReason.DAMAGED)
    if not is_in_last_group:
        assert decoded.later in starts


@pytest.mark.slow
@given(groups, groups)
def test_records_of_another_segment_are_ignored(old, new):
    """The old contents of a recycled file follow its current records."""
    before, _ = written(3, old)
    now, _ = written(4, new)
    content = now + bytes(HEADER_BYTES) + before[len(now) + HEADER_BYTES :]
    decoded = decode(content, 4)
    assert (decoded.records, decoded.stop_reason) == (flat(new), StopReason.ZERO_FILL)


def test_a_recycled_file_that_was_not_written_yet_holds_nothing():
    old, _ = written(3, [[Record(Kind.SEGMENT, 0, 0), Record(Kind.ENTRY, 1, 1, b"one")]])
    decoded = decode(old, 4)
    assert (decoded.records, decoded.valid_end, decoded.stop_reason) == ([], 0, StopReason.TORN)


def test_group_remainder_after_zeros_is_torn_tail():
    first = encode(Record(Kind.ENTRY, 1, 1, b"one"), 7, 0)
    group = len(first)
    torn = encode_all([Record(Kind.ENTRY, 1, 2, b"x" * 5000), Record(Kind.ENTRY, 1, 3, b"three")], 7, group)
    content = first + bytes(4096) + torn[4096:]
    decoded = decode(content, 7)
    assert (decoded.valid_end, decoded.stop_reason, len(decoded.records)) == (group, StopReason.TORN, 1)


def test_zeros_over_synced_records_are_damage():
    first = encode(Record(Kind.ENTRY, 1, 1, b"one"), 7, 0)
    second = encode(Record(Kind.ENTRY, 1, 2, b"two"), 7, len(first))
    third = encode(Record(Kind.ENTRY, 1, 3, b"three"), 7, len(first) + len(second))
    decoded = decode(first + bytes(len(second)) + third, 7)
    assert (decoded.valid_end, decoded.stop_reason, decoded.later) == (
        len(first),
        StopReason.DAMAGED,
        len(first) + len(second),
    )


def test_oversized_length_allocates_nothing():
    data = bytearray(encode(Record(Kind.ENTRY, 1, 1, b"one"), 7, 0))
    data[8:12] = b"\xff\xff\xff\xff"
    assert decode(bytes(data), 7).stop_reason is StopReason.TORN


def test_decode_prefix_reports_next_record_size():
    data = encode(Record(Kind.ENTRY, 1, 1, b"one"), 7, 0) + encode(Record(Kind.ENTRY, 1, 2, b"x" * 900), 7, 0)
    found, offsets, end, needed = decode_prefix(data[:200], 7)
    assert ([record.log_index for record in found], offsets, end, needed) == ([1], [0], 43, HEADER_BYTES + 900)
    assert decode_prefix(data[:50], 7)[2:] == (43, HEADER_BYTES)
    assert decode_prefix(data, 8) == ([], [], 0, 0), "no more bytes would make a record of it"
    assert decode_prefix(data[:-1] + b"y", 7)[2:] == (43, 0)


def test_only_entry_payloads_are_dropped():
    written = [Record(kind, 1, 1, b"payload") for kind in Kind]
    found = decode(encode_all(written, 7, 0), 7, keep_payloads=False).records
    assert [record.kind for record in found if not record.payload] == [Kind.ENTRY, Kind.CONF_ENTRY, Kind.CONF_ENTRY_V2]


FIRST = encode(Record(Kind.ENTRY, 1, 1, b"one"), 7, 0)
BAD, BEHIND = len(FIRST), len(FIRST) + 50
VOTE = Record(Kind.HARD_STATE, 1, 1, b"vote")


@pytest.mark.parametrize(
    ("behind", "stop_reason"),
    [
        (b"", StopReason.ZERO_FILL),
        (encode(VOTE, 7, BEHIND), StopReason.DAMAGED),
        (encode(VOTE, 7, BAD + 1), StopReason.DAMAGED),
        (
            encode(Record(Kind.TRUNCATE, 1, 1), 7, BEHIND),
            StopReason.DAMAGED,
        ),  # a header alone, with which the file ends
        (MAGIC + encode(VOTE, 7, BEHIND), StopReason.DAMAGED),
        (encode(VOTE, 7, BAD), StopReason.TORN),
        (encode(VOTE, 7, 0), StopReason.TORN),
        (encode(VOTE, 7, BEHIND + 1), StopReason.ZERO_FILL),  # a group cannot start after its own record
        (encode(VOTE, 6, BEHIND), StopReason.ZERO_FILL),
        (encode(VOTE, 7, BEHIND)[:-1], StopReason.ZERO_FILL),
        (encode(VOTE, 7, BEHIND)[:-1] + b"?", StopReason.ZERO_FILL),
        (encode(VOTE, 7, BEHIND)[: HEADER_BYTES - 1], StopReason.ZERO_FILL),
    ],
)
def test_only_valid_records_after_zeros_matter(behind, stop_reason):
    decoded = decode(FIRST + bytes(50) + behind, 7)
    assert (decoded.valid_end, decoded.stop_reason) == (BAD, stop_reason)
