"""A source that is in use is read in small, spaced batches, and an idle one at full speed."""

import pytest

from rewinddb.migration.replication.worker.pacing import (
    BASELINE_PROBE_INTERVAL_S,
    BASELINE_PROBE_RATIO,
    FIRST_LOAD_CHECK_S,
    LOAD_CHECK_INTERVAL_S,
    MAX_BATCHES_PER_S,
    MAX_SLEEP_S,
    PROBE_INTERVAL_S,
    RATE_LIMITED_BATCHES_PER_S,
    THROTTLED_BATCH_ROWS,
    ReadPacer,
)
from rewinddb.migration.replication.worker.throttle import MIN_SAMPLES

WORK_S = 0.005


class Source:
    """Responds in `quiet_s`, or in `busy_s` right after a batch."""

    def __init__(self, quiet_s=0.001, busy_s=0.001, is_used=True):
        self.now_s = self.asked_s = 0.0
        self.quiet_s, self.busy_s = quiet_s, busy_s
        self.is_used = is_used
        self.probes = self.load_checks = 0
        self.load_check_s = 0.0  # the duration of a load check
        self.is_behind = False  # a server on the same machine is still processing rows

    def probe(self):
        self.probes += 1
        is_busy = self.is_behind or (self.asked_s and self.now_s - self.asked_s < WORK_S)
        self.now_s += self.busy_s if is_busy else self.quiet_s

    def sleep(self, seconds):
        assert seconds >= 0
        self.now_s += seconds

    def settle(self):
        self.is_behind = False

    def has_foreign_load(self):
        self.load_checks += 1
        self.now_s += self.load_check_s
        return self.is_used

    def pace(self, max_bytes_per_s=0, full_speed=False):
        has_foreign_load = None if full_speed else self.has_foreign_load
        return ReadPacer(self.probe, self.settle, has_foreign_load, max_bytes_per_s, lambda: self.now_s, self.sleep)

    def read(self, pace, batches, size=0):
        """Returns the duration of reading this many batches."""
        began_s = self.now_s
        for _ in range(batches):
            self.now_s += WORK_S
            self.asked_s = self.now_s
            pace.after_batch(size)
        return self.now_s - began_s


def test_idle_source_is_read_at_full_speed():
    source = Source(busy_s=1.0, is_used=False)
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 500) == pytest.approx(500 * WORK_S)
    assert pace.max_batch_rows is None
    assert not pace.is_throttled


def test_slow_busy_source_is_throttled():
    source = Source(busy_s=0.01)
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 1000) > 8000 * WORK_S
    assert pace.max_batch_rows == THROTTLED_BATCH_ROWS
    assert pace.is_throttled


def test_baseline_excludes_load_of_colocated_server():
    source = Source(busy_s=0.01)
    source.is_behind = True
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 1000) > 8000 * WORK_S


def test_responsive_busy_source_reaches_max_batch_rate():
    source = Source()
    pace = source.pace()
    pace.begin()
    source.read(pace, 500)
    probes = source.probes
    assert source.read(pace, 100) == pytest.approx(100 / MAX_BATCHES_PER_S, rel=0.2)
    assert source.probes > probes  # probing continues
    assert pace.is_throttled


def test_full_speed_disables_throttling():
    source = Source(busy_s=1.0)
    pace = source.pace(full_speed=True)
    pace.begin()
    assert source.read(pace, 500) == pytest.approx(500 * WORK_S)
    assert pace.max_batch_rows is None
    assert source.probes == 0
    assert not pace.is_throttled


def test_load_changes_are_noticed_during_scan():
    source = Source(busy_s=0.01, is_used=False)
    pace = source.pace()
    pace.begin()
    source.read(pace, 200)
    source.is_used = True
    assert source.read(pace, 200) > 400 * WORK_S
    assert pace.is_throttled
    source.asked_s = 0.0
    pace.begin()
    source.read(pace, 500)
    assert pace.is_throttled
    source.is_used = False
    source.read(pace, 500)
    assert not pace.is_throttled


def test_slow_load_check_runs_rarely():
    source = Source(is_used=False)
    source.load_check_s = 5.0
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 50_000) < 1.1 * 50_000 * WORK_S


def test_scan_progresses_on_slowest_source():
    source = Source(busy_s=5.0)
    pace = source.pace()
    pace.begin()
    source.read(pace, 100)
    probes, began_s = source.probes, source.now_s
    source.read(pace, 10)
    assert source.now_s - began_s - 5.0 * (source.probes - probes) <= 10 * MAX_SLEEP_S + 0.001


@pytest.mark.parametrize("is_used", [True, False])
def test_rate_limit_is_kept(is_used):
    source = Source(is_used=is_used)
    pace = source.pace(max_bytes_per_s=1000)
    pace.begin()
    assert source.read(pace, 200, size=500) == pytest.approx(200 * 0.5, rel=0.05)


@pytest.mark.parametrize(("rate", "at_once"), [(0, None), (1, 1), (500 * RATE_LIMITED_BATCHES_PER_S, 500)])
def test_batch_size_follows_rate_limit(rate, at_once):
    assert Source().pace(rate).max_batch_bytes == at_once


def test_idle_time_does_not_affect_rate_limit():
    source = Source(is_used=False)
    pace = source.pace(max_bytes_per_s=1000)
    for _ in range(2):
        source.now_s += 60
        pace.begin()
        assert source.read(pace, 3, size=500) == pytest.approx(1.5)


@pytest.mark.parametrize("passed_s", [0.0, 0.1, 5.0])
def test_load_is_checked_after_sampling_period_then_periodically(passed_s):
    source = Source(is_used=False)
    source.now_s = 100.0
    pace = source.pace()
    source.now_s += passed_s
    for _ in range(3):
        pace.begin()
    assert (source.load_checks, source.now_s) == (1, pytest.approx(100 + max(FIRST_LOAD_CHECK_S, passed_s)))
    source.read(pace, int(3.5 * LOAD_CHECK_INTERVAL_S / WORK_S))
    assert (source.load_checks, source.probes) == (4, 0)


def test_probe_rates():
    source = Source(quiet_s=0.0, busy_s=0.0)
    pace = source.pace()
    pace.begin()
    assert source.probes == MIN_SAMPLES
    assert source.now_s == pytest.approx(FIRST_LOAD_CHECK_S + MIN_SAMPLES * BASELINE_PROBE_INTERVAL_S)
    source.probes = 0
    took_s = source.read(pace, 200)
    busy, source.probes = source.probes, 0
    assert 0.7 * took_s / PROBE_INTERVAL_S < busy <= took_s / PROBE_INTERVAL_S + 1
    pace.begin()
    assert source.probes == int(busy * BASELINE_PROBE_RATIO)
    source.probes, source.is_behind = 0, True
    pace.begin()
    assert (source.probes, source.is_behind) == (0, True), "nothing is waited for"


def test_probing_stops_when_load_ends():
    source = Source()
    pace = source.pace()
    pace.begin()
    source.is_used = False
    source.read(pace, 300)
    source.probes = 0
    pace.begin()
    assert source.read(pace, 100) == pytest.approx(100 * WORK_S)
    assert source.probes == 0
