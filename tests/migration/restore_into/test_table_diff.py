"""What is told to be done makes one table the other one, however their keys lie."""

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


def a_table(dice, most):
    numbers = dice.sample(range(60), dice.randint(0, most))
    return {b"%02d" % number: b"%d" % dice.randrange(3) for number in numbers}


def apply(change, past, there):
    for key in (*change.inserted, *change.changed):
        assert (key in there) == (key in change.changed)
        assert there.get(key) != past[key]
        there[key] = past[key]
    for key in change.deleted:
        del there[key]


@pytest.mark.parametrize("seed", range(200))
def test_all_ranges_together_make_the_past(seed):
    dice = random.Random(seed)
    past, there = a_table(dice, dice.choice((5, 60))), a_table(dice, dice.choice((5, 60)))
    found = list(diff_ranges(Side(past), Side(dict(there)), rows=dice.choice((1, 2, 7, 100))))
    assert found[0].after is None and found[-1].upto is None
    assert [change.upto for change in found[:-1]] == [change.after for change in found[1:]]
    for change in found:
        apply(change, past, there)
    assert there == past


def test_a_part_of_the_keys_leaves_the_others_alone():
    past = {b"a": b"1", b"c": b"1", b"e": b"1"}
    there = {b"a": b"2", b"b": b"2", b"d": b"2", b"e": b"2"}
    for change in diff_ranges(Side(past), Side(dict(there)), b"a", b"d", rows=1):
        apply(change, past, there)
    assert there == {b"a": b"2", b"c": b"1", b"e": b"2"}


def test_documents_that_were_not_there_are_left_as_they_are():
    change = diff_keys(Side({b"a": b"1", b"b": b"1"}), Side({b"b": b"2", b"c": b"2"}), [b"a", b"b", b"c"])
    assert (change.inserted, change.changed, change.deleted) == ([b"a"], [b"b"], [])
