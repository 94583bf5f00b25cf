"""WAL retention keeps whole segments, newest first, and always the open one."""

from dataclasses import dataclass, field

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.server.data.log_retention import MAX_STANDSTILL_S, AdvancingMembers, CatchUpRetention, LogRetention


@dataclass
class Segment:
    first_index: int
    end: int


@dataclass
class Segments:
    segments: list = field(default_factory=list)


def kept(sizes, retain_bytes):
    log = Segments([Segment(10 * number + 1, size) for number, size in enumerate(sizes)])
    return LogRetention(log, retain_bytes).first_index()


def test_without_retention_only_needs_count():
    assert kept([100, 100], 0) is None


def test_log_within_the_limit_is_kept_whole():
    assert kept([100, 100, 50], 250) == 1


def test_oldest_segments_are_released_first():
    assert kept([100, 100, 50], 249) == 11


def test_open_segment_is_always_kept():
    assert kept([100, 1000], 10) == 11


@given(st.lists(st.integers(1, 100), min_size=1), st.integers(1, 300))
def test_retained_log_fits_or_is_one_segment(sizes, retain_bytes):
    first = kept(sizes, retain_bytes)
    kept_sizes = sizes[(first - 1) // 10 :]
    assert sum(kept_sizes) <= retain_bytes or len(kept_sizes) == 1
    one_more = sizes[(first - 1) // 10 - 1 :] if first > 1 else None
    assert one_more is None or sum(one_more) > retain_bytes


def catch_up(sizes, size, slowest):
    log = Segments([Segment(10 * number + 1, size) for number, size in enumerate(sizes)])
    return CatchUpRetention(LogRetention(log, 0), size, lambda: slowest).first_index()


def test_log_is_kept_for_a_lagging_member():
    assert catch_up([100, 100, 100], 1000, 7) == 8
    assert catch_up([100, 100, 100], 1000, None) is None


def test_member_too_far_behind_retains_no_more():
    assert catch_up([100, 100, 100], 200, 7) == 11
    assert catch_up([100, 100, 100], 200, 15) == 16
    assert catch_up([100, 100, 100], 10, 0) == 21


def test_retention_is_limited_by_disk_space():
    log = Segments([Segment(1, 100), Segment(11, 100), Segment(21, 100)])
    kept = LogRetention(log, 300, lambda: 250)
    kept.needs.append(lambda: 2)
    assert kept.first_index() == 11


def test_log_is_kept_from_the_first_needed_entry():
    log = Segments([Segment(1, 100), Segment(11, 100), Segment(21, 100)])
    for retain_bytes, needs, first in (
        (0, [None, 25, 15], 15),
        (100, [25], 21),
        (100, [None, 5], 5),
        (0, [None], None),
    ):
        kept = LogRetention(log, retain_bytes)
        kept.needs += [lambda index=index: index for index in needs]
        assert kept.first_index() == first


def test_log_is_kept_for_a_far_member_only_while_it_advances():
    log, matches, now_s = Segments([Segment(10 * number + 1, 100) for number in range(9)]), {2: 0, 3: 75}, [0.0]
    members = AdvancingMembers(LogRetention(log, 0), 200, lambda: matches, lambda: now_s[0])
    assert members.first_index() is None
    for match in range(5, 70, 5):
        matches[2] = match
        members.tick()
        now_s[0] += MAX_STANDSTILL_S - 1
        assert members.first_index() == match + 1
    now_s[0] += 2
    assert members.first_index() is None
    matches[3] = 78  # it stops there, and the log goes on
    log.segments += [Segment(first, 100) for first in (91, 101, 111)]
    assert members.first_index() is None
