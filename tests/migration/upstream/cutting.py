"""Splits byte streams as a network might."""

import itertools

from hypothesis import strategies as st

OFFSETS = st.lists(st.integers(0, 900), max_size=20)


def cut(data, offsets):
    offsets = sorted({0, len(data), *(offset % (len(data) + 1) for offset in offsets)})
    return [data[low:high] for low, high in itertools.pairwise(offsets)]
