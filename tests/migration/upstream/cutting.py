"""Streams of bytes, cut as a network may cut them."""

import itertools

from hypothesis import strategies as st

PLACES = st.lists(st.integers(0, 900), max_size=20)


def cut(data, places):
    """`data` in pieces."""
    places = sorted({0, len(data), *(place % (len(data) + 1) for place in places)})
    return [data[low:high] for low, high in itertools.pairwise(places)]
