"""`IndexRanges` against a set."""

import random
from itertools import pairwise

from rewinddb.backup.vaults.format.segment_ranges import IndexRanges


def indexes(ranges):
    return [index for first, last in ranges for index in range(first, last + 1)]


def test_ranges_behave_like_a_set():
    rng = random.Random(1)
    for _ in range(300):
        parts = [(first, first + rng.randrange(-2, 5)) for first in rng.choices(range(1, 20), k=rng.randrange(6))]
        ranges, held = IndexRanges(parts), set(indexes(parts))
        assert indexes(ranges) == sorted(held) and ranges.last == max(held, default=0)
        assert all(before[1] + 1 < after[0] for before, after in pairwise(ranges))
        first, last = rng.choices(range(1, 26), k=2)
        assert (first in ranges) == (first in held)
        assert ranges.reach(first) == next(at for at in range(first, 30) if at + 1 not in held)
        assert ranges.after(first) == min((at for at in held if at > first), default=None)
        assert indexes(ranges.between(first, last)) == [at for at in range(first, last + 1) if at in held]
        assert indexes(ranges.gaps(first, last)) == [at for at in range(first, last + 1) if at not in held]
