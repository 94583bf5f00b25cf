"""Applying the diff makes one table equal to the other, for any distribution of keys."""

import random

import pytest

from rewinddb.migration.restore_into.table_diff import diff_keys, diff_ranges


class Side:
    def __init__(self, rows):
        self.table = rows

    def versions(self, after, upto, most):
        keys = [key for key in sorted(self.table) if (after is None or key > after) and (upto is None or key <= upto)]
        return [(key, self.table[key]) for key in keys[:most]]

    def digests_of(self, keys):
        return [(key, self.table[key]) for key in keys if key in self.table]


def random_table(rng, most):
    numbers = rng.sample(range(60), rng.randint(0, most))
    return {b"%02d" % number: b"%d" % rng.randrange(3) for number in numbers}


def apply(change, past, there):
    for key in (*change.inserted, *change.changed):
        assert (key in there) == (key in change.changed)
        assert there.get(key) != past[key]
        there[key] = past[key]
    for key in change.deleted:
        del there[key]


@pytest.mark.parametrize("seed", range(200))
def test_applying_all_ranges_makes_tables_equal(seed):
    rng = random.Random(seed)
    past, there = random_table(rng, rng.choice((5, 60))), random_table(rng, rng.choice((5, 60)))
    found = list(diff_ranges(Side(past), Side(dict(there)), rows=rng.choice((1, 2, 7, 100))))
    assert found[0].after is None and found[-1].upto is None
    assert [change.upto for change in found[:-1]] == [change.after for change in found[1:]]
    for change in found:
        apply(change, past, there)
    assert there == past


def test_keys_outside_range_are_untouched():
    past = {b"a": b"1", b"c": b"1", b"e": b"1"}
    there = {b"a": b"2", b"b": b"2", b"d": b"2", b"e": b"2"}
    for change in diff_ranges(Side(past), Side(dict(there)), b"a", b"d", rows=1):
        apply(change, past, there)
    assert there == {b"a": b"2", b"c": b"1", b"e": b"2"}


def test_keys_absent_from_source_are_untouched():
    change = diff_keys(Side({b"a": b"1", b"b": b"1"}), Side({b"b": b"2", b"c": b"2"}), [b"a", b"b", b"c"])
    assert (change.inserted, change.changed, change.deleted) == ([b"a"], [b"b"], [])
