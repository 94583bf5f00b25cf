"""Splitting key ranges, assuming uniformly distributed keys."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.values.key_splits import split_points
from rewinddb.model.values.keys import primary_key_bytes

KEYS = st.one_of(
    st.integers(-(2**53), 2**53),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=12),
    st.lists(st.one_of(st.integers(0, 9), st.text("ab", max_size=3)), max_size=3),
    st.booleans(),
    st.builds(lambda at: {"$reql_type$": "TIME", "epoch_time": at, "timezone": "+00:00"}, st.integers(0, 10**9)),
).map(primary_key_bytes)


@given(one=KEYS, other=KEYS, count=st.integers(1, 40), after=st.sampled_from([b"", b"\0"]))
def test_split_points_are_ordered_and_in_range(one, other, count, after):
    low, high = sorted((one, other))
    marks = split_points(low + after, high, count)
    assert len(marks) < count
    assert [low + after, *marks, high] == sorted({low + after, *marks, high}) or low + after >= high


def sizes(keys, count):
    marks = [b"", *split_points(keys[0], keys[-1], count), b"\xff"]
    return [sum(low <= key < high for key in keys) for low, high in pairwise(marks)]


def test_subranges_have_similar_sizes():
    numbers = [primary_key_bytes(number) for number in range(1000)]
    assert sizes(numbers, 4) == [250, 250, 250, 250]
    words = [primary_key_bytes(f"user{number:04}") for number in range(1000)]
    assert max(sizes(words, 4)) <= 400
    uuids = sorted(primary_key_bytes(f"{number * 0x9E3779B97F4A7C15 % 2**64:016x}") for number in range(1000))
    assert max(sizes(uuids, 4)) <= 450


def test_keys_of_different_length_split_in_the_middle():
    assert split_points(b"Sa", b"Sab", 2) == [b"Sa5"]
    [half] = split_points(b"S0999", b"S2", 2)
    assert b"S14" < half < b"S16"
    assert split_points(b"S", b"S\0", 2) == []
    assert split_points(b"", b"\x02", 2) == [b"\x01"]
