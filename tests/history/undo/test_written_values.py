"""Frequent values are found in bounded memory, and a count is called exact only if it is."""

import tracemalloc
from collections import Counter
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.history.undo import written_values
from rewinddb.model.values.keys import primary_key_bytes

KEY = primary_key_bytes(1)


def most_frequent(texts, limit):
    values = written_values.WrittenValues()
    with mock.patch.object(written_values, "MAX_VALUES", limit):
        values.add(("a", text.encode(), "shop.items", KEY) for text in texts)
    return list(values.most_frequent())


@given(st.lists(st.integers(0, 30).map(str), min_size=1, max_size=200))
def test_counts_agree_with_a_counter(texts):
    counts = Counter(texts)
    for one in most_frequent(texts, 8):
        assert one.rows == counts[one.value_json] if one.is_exact else one.rows <= counts[one.value_json]
    assert most_frequent(texts, 31)[0].rows == max(counts.values())


@pytest.mark.slow
def test_late_value_is_found_among_many_long_ones_in_bounded_memory():
    tracemalloc.start()
    top, other = most_frequent(("null" if n >= 2000 and n % 10 == 0 else f"{n:5000}" for n in range(4000)), 100)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (top.value_json, top.rows, top.is_exact, other.is_whole) == ("null", 200, False, False)
    assert peak < 200_000
