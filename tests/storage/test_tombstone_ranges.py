"""Skipping recorded tombstone ranges never skips a live key."""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.storage import tombstone_ranges as gaps_module
from rewinddb.storage.tombstone_ranges import TombstoneRanges

PREFIX = b"i0001"
KEYS = st.text("abc", min_size=1, max_size=3).map(lambda tail: PREFIX + tail.encode())
STEPS = st.lists(st.one_of(st.tuples(st.just("put"), KEYS), st.tuples(st.just("scan"), KEYS, KEYS)), max_size=60)


def inside(subranges: list[tuple[bytes, bytes]], key: bytes) -> bool:
    return any(low <= key < high for low, high in subranges)


@given(most=st.sampled_from([2, 256]), steps=STEPS, bounds=st.tuples(KEYS, KEYS))
def test_subranges_contain_all_live_keys(
    most: int, steps: list[tuple[bytes, ...]], bounds: tuple[bytes, bytes]
) -> None:
    gaps, there = TombstoneRanges(), list[bytes]()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gaps_module, "MAX_GAPS", most)
        for name, *keys in steps:
            if name == "put":
                gaps.written({keys[0]: b"x", PREFIX: None})
                if keys[0] not in there:
                    there.insert(bisect_left(there, keys[0]), keys[0])
                continue
            low, high = sorted(keys)
            found = [key for key in there if low <= key < high]
            for start, end in zip([low, *(key + b"\0" for key in found)], [*found, high], strict=True):
                gaps.add(start, end)
    low, high = sorted(bounds)
    subranges = [*gaps.subranges(low, high)]
    assert [*gaps.subranges(low, high, reverse=True)] == subranges[::-1]
    assert [key for key in there if low <= key < high] == [key for key in there if inside(subranges, key)]
    assert subranges == sorted(subranges)
    assert all(low <= start < end <= high for start, end in subranges)
    assert len(subranges) <= most + 1


def test_gap_is_skipped_until_written() -> None:
    gaps = TombstoneRanges()
    gaps.add(PREFIX + b"b", PREFIX + b"f")
    gaps.add(PREFIX + b"f", PREFIX + b"h")
    assert [*gaps.subranges(PREFIX + b"a", PREFIX + b"z")] == [
        (PREFIX + b"a", PREFIX + b"b"),
        (PREFIX + b"h", PREFIX + b"z"),
    ]
    assert [*gaps.subranges(PREFIX + b"c", PREFIX + b"d")] == []
    gaps.written({PREFIX + b"c": None, PREFIX + b"e": b"x"})
    assert [*gaps.subranges(PREFIX + b"c", PREFIX + b"g")] == [(PREFIX + b"e", PREFIX + b"e\0")]
    gaps.forget()
    assert [*gaps.subranges(PREFIX + b"c", PREFIX + b"g")] == [(PREFIX + b"c", PREFIX + b"g")]


def test_gap_spanning_tables_is_ignored() -> None:
    gaps = TombstoneRanges()
    gaps.add(b"c", b"d")
    gaps.add(b"r", b"s")
    gaps.add(b"r0001a", b"r0003")
    gaps.add(b"r0001b", b"r0001a")
    assert not gaps.has_gaps(b"c")
    assert not gaps.has_gaps(b"r0001x")
    gaps.add(b"r0001a", b"r0002")
    assert gaps.has_gaps(b"r0001x")


class Unreadable:
    """A cursor that fails with a read error."""

    def valid(self) -> bool:
        return False

    def seek(self, key: bytes) -> None:
        """Finds nothing."""

    seek_for_prev = seek

    def next(self) -> None:
        raise AssertionError("nobody goes on from nowhere")

    prev = next

    def key(self) -> bytes:
        raise AssertionError("it is nowhere")

    def status(self) -> None:
        raise OSError("Input/output error")


@pytest.mark.parametrize("reverse", [False, True])
def test_read_error_is_not_a_gap(reverse: bool) -> None:
    gaps = TombstoneRanges()
    with pytest.raises(OSError, match="Input"):
        gaps.find(Unreadable(), lambda key: True, PREFIX + b"a", PREFIX + b"z", 9, reverse)
    assert not gaps


class Clock:
    """A cursor with a fake clock. Each move takes a quarter of a second, and so a whole search one second."""

    def __init__(self) -> None:
        self.keys = [PREFIX + b"a", PREFIX + b"b", PREFIX + b"c"]
        self.at = 0
        self.now_s = 0.0

    def _move(self, at: int) -> None:
        self.at = at
        self.now_s += 0.25

    def valid(self) -> bool:
        return 0 <= self.at < len(self.keys)

    def key(self) -> bytes:
        return self.keys[self.at]

    def seek(self, key: bytes) -> None:
        self._move(bisect_left(self.keys, key))

    def seek_for_prev(self, key: bytes) -> None:
        self._move(bisect_right(self.keys, key) - 1)

    def next(self) -> None:
        self._move(self.at + 1)

    def prev(self) -> None:
        self._move(self.at - 1)

    def status(self) -> None:
        """All is well."""


@pytest.fixture
def cursor(monkeypatch: pytest.MonkeyPatch) -> Clock:
    cursor = Clock()
    monkeypatch.setattr(gaps_module, "thread_time", lambda: cursor.now_s)
    return cursor


@pytest.mark.slow
@given(STEPS.filter(bool), st.tuples(KEYS, KEYS), st.booleans())
def test_search_can_record_every_empty_range(
    steps: list[tuple[bytes, ...]], bounds: tuple[bytes, bytes], reverse: bool
) -> None:
    """This includes a key at the exclusive end of the range."""
    low, high = sorted(bounds)
    cursor, gaps = Clock(), TombstoneRanges()
    cursor.keys = sorted({key for _, *keys in steps for key in keys})
    gaps.find(cursor, lambda key: True, low, high, len(cursor.keys), reverse)
    left = [*gaps.subranges(PREFIX, PREFIX + b"z")]
    assert all(inside(left, key) for key in cursor.keys)
    assert [*gaps.subranges(low, high)] == [(key, key + b"\0") for key in cursor.keys if low <= key < high]


@pytest.mark.parametrize("preempted_s", [0, 10])
def test_failed_searches_get_a_share_of_the_cpu_time(cursor: Clock, preempted_s: int) -> None:
    gaps, searches = TombstoneRanges(), 0
    for _ in range(1000):
        cursor.now_s += 1
        if gaps.should_search(1 + preempted_s):
            searches += 1
            gaps.find(cursor, lambda key: False, PREFIX, PREFIX + b"z", 9, reverse=False)
    assert searches == pytest.approx(1000 * gaps_module.SEARCH_BUDGET_FRACTION, abs=2)


def test_a_search_that_found_a_gap_is_free(cursor: Clock) -> None:
    gaps, cursor.now_s = TombstoneRanges(), 1
    for _ in range(10):
        assert gaps.should_search(0.001)
        gaps.find(cursor, lambda key: True, PREFIX, PREFIX + b"z", 9, reverse=False)


@pytest.mark.parametrize("order", [1, -1])
def test_gap_limit_keeps_nearest(order: int) -> None:
    gaps = TombstoneRanges()
    edges = [PREFIX + b"%04d" % at for at in range(2000)]
    for at in range(0, 2000, 2)[::order]:
        gaps.add(edges[at], edges[at + 1])
    left = [*gaps.subranges(PREFIX, b"i0002")]
    assert len(left) <= gaps_module.MAX_GAPS + 1
    near = edges[1900:] if order > 0 else edges[:100]
    assert [edge for edge in near[::2] if inside(left, edge)] == []


def test_splitting_a_gap_is_bounded() -> None:
    gaps = TombstoneRanges()
    gaps.add(PREFIX, b"i0002")
    for at in range(1000):
        gaps.written({PREFIX + b"%04d" % (at * 617 % 1000): b"x"})
    assert len([*gaps.subranges(PREFIX, b"i0002")]) <= gaps_module.MAX_GAPS + 1


@pytest.mark.parametrize("seed", range(5))
def test_only_unwritten_empty_ranges_are_skipped(seed: int) -> None:
    rng, gaps, empty = random.Random(seed), TombstoneRanges(), set[bytes]()
    keys = [PREFIX + bytes([letter]) + bytes(zeros) for letter in b"abcdefghijkl" for zeros in (0, 1)]
    for _ in range(100):
        low = rng.randrange(len(keys) - 1)
        high = min(low + rng.randint(1, 6), len(keys) - 1)
        if rng.random() < 0.3:
            gaps.add(keys[low], keys[high])
            empty.update(keys[low:high])
        else:
            gaps.written({keys[low]: b"x", keys[high]: None})
            empty.discard(keys[low])
        low, high = sorted(rng.sample(range(len(keys)), 2))
        subranges = [*gaps.subranges(keys[low], keys[high])]
        assert [key for key in keys if inside(subranges, key)] == [key for key in keys[low:high] if key not in empty]
        assert all(before[1] < after[0] for before, after in pairwise(subranges)), "no scan is restarted needlessly"
        assert [*gaps.subranges(keys[low], keys[high], reverse=True)] == subranges[::-1]


@pytest.mark.parametrize("reverse", [False, True])
def test_search_covers_scan_plus_one_step(reverse: bool) -> None:
    cursor, gaps = Clock(), TombstoneRanges()
    a, b, c = cursor.keys
    gaps.find(cursor, lambda key: True, PREFIX, PREFIX + b"z", 1, reverse)
    expected = [(PREFIX, b + b"\0"), (c, c + b"\0")] if reverse else [(a, a + b"\0"), (b, PREFIX + b"z")]
    assert [*gaps.subranges(PREFIX, PREFIX + b"z")] == expected


def test_search_budget_is_capped(cursor: Clock) -> None:
    gaps, cursor.now_s = TombstoneRanges(), 1e6
    assert gaps.should_search(1e6)
    gaps.find(cursor, lambda key: False, PREFIX, PREFIX + b"z", 9, reverse=False)
    for expected in (False, True):
        cursor.now_s += 1e6
        assert gaps.should_search(0.6 / gaps_module.SEARCH_BUDGET_FRACTION) == expected
