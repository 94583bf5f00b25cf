"""Ranges of evenly spread keys are guessed, and all others measured."""

import random
from uuid import UUID

import pytest

from rewinddb.migration.replication.worker.range_estimator import RangeEstimator

WANTED = 100


def ranges(keys):
    """How many rows each range holds, and how many ranges were measured."""
    keys, stride, after = sorted(keys), RangeEstimator(), None
    sizes, measured = [], 0
    while True:
        rest = [key for key in keys if after is None or key > after]
        last = stride.guess(after)
        if last is None:
            measured += 1
            if len(rest) < WANTED:
                return [*sizes, len(rest)], measured
            last = rest[WANTED - 1]
            stride.measured(after, last)
        sizes.append(sum(key <= last for key in rest))
        stride.read(sizes[-1], WANTED)
        after = last


def uuids(number):
    dice = random.Random(1)
    return [str(UUID(int=dice.getrandbits(128))) for _ in range(number)]


@pytest.mark.parametrize("keys", [range(5000), range(-70, 50_000, 10), uuids(5000)])
def test_few_of_evenly_spread_keys_are_measured(keys):
    sizes, measured = ranges(keys)
    assert sum(sizes) == len(keys)
    assert max(sizes) <= 2 * WANTED
    assert measured <= 6


@pytest.mark.parametrize(
    "keys", [[f"name {at}" for at in range(2000)], [at**3 for at in range(2000)], [0.5 + at for at in range(2000)]]
)
def test_no_key_is_left_out_of_others(keys):
    sizes, _ = ranges(keys)
    assert sum(sizes) == len(keys)


def test_keys_of_several_kinds_are_measured():
    """As in a table with numbers and texts; numbers come first."""
    stride = RangeEstimator()
    for after, last in ((None, 100), (100, 200), (200, "name 7"), ("name 7", 1.5), (1.5, 300), (300, None)):
        stride.measured(after, last)
        assert stride.guess(last) is None


def test_a_gap_is_measured_and_not_walked_through():
    sizes, _ = ranges([*range(1000), *range(10**15, 10**15 + 1000)])
    assert sum(sizes) == 2000
    assert len(sizes) < 40


def test_after_a_failure_everything_is_measured():
    stride = RangeEstimator()
    stride.measured(0, 100)
    stride.measured(100, 200)
    assert stride.guess(200) == 300
    stride.fail()
    assert stride.guess(300) is None


def uuid(place):
    return str(UUID(int=place))


@pytest.mark.parametrize(
    ("ends", "guesses"),
    [
        ((0, 100, 200), [300, 400]),
        ((0, 100, 150), [200, 250]),
        ((0, 100, 300), [500, 700]),
        ((0, 100, 149), []),
        ((0, 100, 301), []),
        ((None, 100, 200), []),
        ((5, 5, 5), []),
        ((-1, 0, 1), [2, 3]),
        ((-1, 0, True), []),
        ((-1, False, True), []),
        ((2**53 - 30, 2**53 - 20, 2**53 - 10), [2**53]),
        (map(uuid, (0, 100, 200)), [uuid(300), uuid(400)]),
        (map(uuid, (2**128 - 40, 2**128 - 30, 2**128 - 20)), [uuid(2**128 - 10)]),
        ((0, 100, uuid(200)), []),
        ((uuid(0xA0).upper(), uuid(0xB0).upper(), uuid(0xC0).upper()), []),
    ],
)
def test_what_is_guessed_after_two_ranges(ends, guesses):
    """No guess is of another kind than the keys are, and none is beyond what such keys can be."""
    stride, (first, second, last), found = RangeEstimator(), ends, []
    stride.measured(first, second)
    stride.measured(second, last)
    while len(found) < 2 and (last := stride.guess(last)) is not None:
        found.append(last)
    assert found == guesses


@pytest.mark.parametrize(("rows", "guess"), [(49, None), (50, 300), (200, 300), (201, None)])
def test_guesses_go_on_while_ranges_hold_about_as_many_rows_as_are_wanted(rows, guess):
    stride = RangeEstimator()
    stride.measured(0, 100)
    stride.measured(100, 200)
    stride.read(rows, WANTED)
    assert stride.guess(150) is None, "as when all begins anew"
    assert stride.guess(200) == guess
