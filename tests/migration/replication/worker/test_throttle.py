"""Sources with random answer times: others must not notice a copy, and the copy must use what a source can bear."""

import random
from statistics import fmean

import pytest

from rewinddb.migration.replication.worker.throttle import (
    BASELINE_QUANTILE,
    DECREASE,
    INCREASE,
    INITIAL_SHARE,
    MAX_SLOWDOWN,
    MIN_SAMPLES,
    MIN_SHARE,
    NEGLIGIBLE_DELAY_S,
    SLOW_START_INCREASE,
    LatencyThrottle,
)


class Source:
    """Answers in about `usual_s`; one that comes while it reads for the copy waits for `slice_s` at most."""

    def __init__(self, seed, usual_s=0.001, slice_s=0.004):
        self.dice = random.Random(seed)
        self.usual_s, self.slice_s = usual_s, slice_s

    def answer(self, share=0.0):
        took_s = self.usual_s * self.dice.lognormvariate(0, 0.3)
        return took_s + (self.dice.random() * self.slice_s if self.dice.random() < share else 0)


def copy(source, throttle, answers):
    """What the answers took, and the shares that the copy had."""
    for _ in range(throttle.missing):
        throttle.quiet(source.answer())
    took, shares = [], []
    for at in range(answers):
        took.append(source.answer(throttle.share))
        shares.append(throttle.share)
        throttle.busy(took[-1])
        if at % 4 == 0:
            throttle.quiet(source.answer())
    return took, shares


def slow(answers):
    return sorted(answers)[int(BASELINE_QUANTILE * len(answers))]


@pytest.mark.parametrize("seed", range(10))
def test_slow_answers_get_little_slower(seed):
    source = Source(seed)
    took, shares = copy(source, LatencyThrottle(), 10_000)
    quiet = slow([source.answer() for _ in range(10_000)])
    assert slow(took[2000:]) <= 1.15 * MAX_SLOWDOWN * quiet
    assert fmean(shares) > MIN_SHARE


@pytest.mark.parametrize("seed", range(10))
def test_a_source_that_can_bear_it_is_read_most_of_the_time(seed):
    _, shares = copy(Source(seed, slice_s=0.0005), LatencyThrottle(), 5000)
    assert fmean(shares[1000:]) > 0.5


def test_a_busier_source_is_read_less_at_once_and_more_once_it_is_known_to_be_slower():
    source, throttle = Source(1, slice_s=0), LatencyThrottle()
    copy(source, throttle, 1000)
    before = throttle.share
    source.usual_s *= 5
    for _ in range(10):
        throttle.busy(source.answer())
    assert throttle.share < before / 4
    _, shares = copy(source, throttle, 3000)
    assert shares[-1] > before / 4


def test_the_copy_goes_on_at_the_slowest_source():
    _, shares = copy(Source(1, slice_s=60), LatencyThrottle(), 2000)
    assert min(shares) == MIN_SHARE


def test_a_copy_begins_slowly_and_speeds_up_within_a_hundred_answers():
    throttle = LatencyThrottle()
    _, shares = copy(Source(1, slice_s=0), throttle, 100)
    assert shares[0] == INITIAL_SHARE
    assert shares[-1] > 0.9


@pytest.mark.parametrize(("slow_s", "late_s"), [(0.1, 0.1 * MAX_SLOWDOWN), (0.0001, 0.0001 + NEGLIGIBLE_DELAY_S)])
def test_an_answer_is_late_if_it_is_much_slower_than_a_slow_one_and_anybody_would_notice(slow_s, late_s):
    throttle = LatencyThrottle()
    assert throttle.missing == MIN_SAMPLES
    for took_s in (60.0, slow_s, *[0.0] * 198):
        throttle.quiet(took_s)
    assert (throttle.missing, throttle.late_s) == (0, pytest.approx(late_s))
    for took_s, factor in ((0.99 * late_s, SLOW_START_INCREASE), (1.01 * late_s, DECREASE), (0.0, INCREASE)):
        before = throttle.share
        throttle.busy(took_s)
        assert throttle.share == pytest.approx(before * factor)
