"""Ranges of evenly distributed keys are estimated; all others are measured."""

import random
from uuid import UUID

import pytest

from rewinddb.migration.replication.worker.range_estimator import RangeEstimator

RANGE_ROWS = 100


def ranges(keys):
    """Returns the row count of each range, and how many ranges were measured."""
    keys, estimator, after = sorted(keys), RangeEstimator(), None
    sizes, measured = [], 0
    while True:
        rest = [key for key in keys if after is None or key > after]
        last = estimator.guess(after)
        if last is None:
            measured += 1
            if len(rest) < RANGE_ROWS:
                return [*sizes, len(rest)], measured
            last = rest[RANGE_ROWS - 1]
            estimator.measured(after, last)
        sizes.append(sum(key <= last for key in rest))
        estimator.read(sizes[-1], RANGE_ROWS)
        after = last


def uuids(number):
    rng = random.Random(1)
    return [str(UUID(int=rng.getrandbits(128))) for _ in range(number)]


@pytest.mark.parametrize("keys", [range(5000), range(-70, 50_000, 10), uuids(5000)])
def test_uniform_keys_are_rarely_measured(keys):
    sizes, measured = ranges(keys)
    assert sum(sizes) == len(keys)
    assert max(sizes) <= 2 * RANGE_ROWS
    assert measured <= 6


@pytest.mark.parametrize(
    "keys", [[f"name {at}" for at in range(2000)], [at**3 for at in range(2000)], [0.5 + at for at in range(2000)]]
)
def test_other_keys_are_fully_covered(keys):
    sizes, _ = ranges(keys)
    assert sum(sizes) == len(keys)


def test_mixed_key_types_are_measured():
    estimator = RangeEstimator()
    for after, last in ((None, 100), (100, 200), (200, "name 7"), ("name 7", 1.5), (1.5, 300), (300, None)):
        estimator.measured(after, last)
        assert estimator.guess(last) is None


def test_gap_is_skipped_by_measuring():
    sizes, _ = ranges([*range(1000), *range(10**15, 10**15 + 1000)])
    assert sum(sizes) == 2000
    assert len(sizes) < 40


def test_failure_disables_estimation():
    estimator = RangeEstimator()
    estimator.measured(0, 100)
    estimator.measured(100, 200)
    assert estimator.guess(200) == 300
    estimator.fail()
    assert estimator.guess(300) is None


def uuid(position):
    return str(UUID(int=position))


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
def test_estimates_after_two_ranges(ends, guesses):
    estimator, (first, second, last), found = RangeEstimator(), ends, []
    estimator.measured(first, second)
    estimator.measured(second, last)
    while len(found) < 2 and (last := estimator.guess(last)) is not None:
        found.append(last)
    assert found == guesses


@pytest.mark.parametrize(("rows", "guess"), [(49, None), (50, 300), (200, 300), (201, None)])
def test_estimation_lasts_while_row_counts_match(rows, guess):
    estimator = RangeEstimator()
    estimator.measured(0, 100)
    estimator.measured(100, 200)
    estimator.read(rows, RANGE_ROWS)
    assert estimator.guess(150) is None, "as after a restart of the scan"
    assert estimator.guess(200) == guess
