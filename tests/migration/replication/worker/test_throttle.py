"""With random latencies, the throttle protects other clients and still uses the source's spare capacity."""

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
    """Responds in about `usual_s`, plus up to `slice_s` while it serves the scan."""

    def __init__(self, seed, usual_s=0.001, slice_s=0.004):
        self.rng = random.Random(seed)
        self.usual_s, self.slice_s = usual_s, slice_s

    def probe(self, share=0.0):
        took_s = self.usual_s * self.rng.lognormvariate(0, 0.3)
        return took_s + (self.rng.random() * self.slice_s if self.rng.random() < share else 0)


def scan(source, throttle, probes):
    """Returns the probe latencies and the shares during a scan."""
    for _ in range(throttle.missing_samples):
        throttle.add_baseline_sample(source.probe())
    took, shares = [], []
    for at in range(probes):
        took.append(source.probe(throttle.share))
        shares.append(throttle.share)
        throttle.add_sample(took[-1])
        if at % 4 == 0:
            throttle.add_baseline_sample(source.probe())
    return took, shares


def tail(probes):
    return sorted(probes)[int(BASELINE_QUANTILE * len(probes))]


@pytest.mark.parametrize("seed", list(range(10)))  # fixed, since a sampled quantile has outliers
def test_tail_latency_rises_little(seed):
    source = Source(seed)
    took, shares = scan(source, LatencyThrottle(), 10_000)
    quiet = tail([source.probe() for _ in range(10_000)])
    assert tail(took[2000:]) <= 1.15 * MAX_SLOWDOWN * quiet
    assert fmean(shares) > MIN_SHARE


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_unaffected_source_is_read_at_high_share(seed):
    _, shares = scan(Source(seed, slice_s=0.0005), LatencyThrottle(), 5000)
    assert fmean(shares[1000:]) > 0.5


def test_share_drops_at_once_and_recovers_with_new_baseline():
    source, throttle = Source(1, slice_s=0), LatencyThrottle()
    scan(source, throttle, 1000)
    before = throttle.share
    source.usual_s *= 5
    for _ in range(10):
        throttle.add_sample(source.probe())
    assert throttle.share < before / 4
    _, shares = scan(source, throttle, 3000)
    assert shares[-1] > before / 4


def test_share_has_a_minimum():
    _, shares = scan(Source(1, slice_s=60), LatencyThrottle(), 2000)
    assert min(shares) == MIN_SHARE


def test_slow_start_reaches_full_rate():
    throttle = LatencyThrottle()
    _, shares = scan(Source(1, slice_s=0), throttle, 100)
    assert shares[0] == INITIAL_SHARE
    assert shares[-1] > 0.9


@pytest.mark.parametrize(("slow_s", "late_s"), [(0.1, 0.1 * MAX_SLOWDOWN), (0.0001, 0.0001 + NEGLIGIBLE_DELAY_S)])
def test_late_threshold_and_adjustments(slow_s, late_s):
    throttle = LatencyThrottle()
    assert throttle.missing_samples == MIN_SAMPLES
    for took_s in (60.0, slow_s, *[0.0] * 198):
        throttle.add_baseline_sample(took_s)
    assert (throttle.missing_samples, throttle.late_s) == (0, pytest.approx(late_s))
    for took_s, factor in ((0.99 * late_s, SLOW_START_INCREASE), (1.01 * late_s, DECREASE), (0.0, INCREASE)):
        before = throttle.share
        throttle.add_sample(took_s)
        assert throttle.share == pytest.approx(before * factor)
