"""Skipping recorded tombstone ranges never skips a live key."""

import random
from bisect import bisect_left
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


def test_view_shares_only_what_was_not_written_since_it_was_taken() -> None:
    engine = TombstoneRanges()
    old_view = TombstoneRanges(engine)
    engine.written({PREFIX + b"b": b"x"})
    view = TombstoneRanges(engine)
    with old_view.sharing(PREFIX, PREFIX + b"z") as add_old, view.sharing(PREFIX + b"c", PREFIX + b"z") as add:
        engine.written({PREFIX + b"k": b"x"})
        add_old(PREFIX, PREFIX + b"z")
        add(PREFIX + b"c", PREFIX + b"z")
    assert [*engine.subranges(PREFIX, PREFIX + b"z")] == [(PREFIX, PREFIX + b"c"), (PREFIX + b"k", PREFIX + b"k\0")]
    assert [*view.subranges(PREFIX, PREFIX + b"z")] == [(PREFIX, PREFIX + b"c")]
