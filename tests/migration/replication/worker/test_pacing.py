"""A source that others use is read in small parts with rests between them, and an unused one as fast as it goes."""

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
    """Answers in `quiet_s`, and in `busy_s` in the moment after it was asked for rows."""

    def __init__(self, quiet_s=0.001, busy_s=0.001, is_used=True):
        self.now_s = self.asked_s = 0.0
        self.quiet_s, self.busy_s = quiet_s, busy_s
        self.is_used = is_used
        self.answers = self.looks = 0
        self.look_s = 0.0  # that it takes to tell of others
        self.is_behind = False  # the copy, on the same machine, with what it was given

    def answer(self):
        self.answers += 1
        is_busy = self.is_behind or (self.asked_s and self.now_s - self.asked_s < WORK_S)
        self.now_s += self.busy_s if is_busy else self.quiet_s

    def sleep(self, seconds):
        assert seconds >= 0
        self.now_s += seconds

    def settle(self):
        self.is_behind = False

    def others(self):
        self.looks += 1
        self.now_s += self.look_s
        return self.is_used

    def pace(self, max_bytes_per_s=0, full_speed=False):
        others = None if full_speed else self.others
        return ReadPacer(self.answer, self.settle, others, max_bytes_per_s, lambda: self.now_s, self.sleep)

    def read(self, pace, parts, size=0):
        """How long it takes."""
        began_s = self.now_s
        for _ in range(parts):
            self.now_s += WORK_S
            self.asked_s = self.now_s
            pace.rest(size)
        return self.now_s - began_s


def test_an_unused_source_is_read_without_a_rest():
    source = Source(busy_s=1.0, is_used=False)
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 500) == pytest.approx(500 * WORK_S)
    assert pace.max_batch_rows is None
    assert not pace.is_throttled


def test_a_used_source_that_answers_late_rests_most_of_the_time():
    source = Source(busy_s=0.01)
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 1000) > 8000 * WORK_S
    assert pace.max_batch_rows == THROTTLED_BATCH_ROWS
    assert pace.is_throttled


def test_what_a_copy_on_the_same_machine_still_does_is_no_reason_to_rest_less():
    """Else the source seemed to answer late by itself, and its other clients would wait for the copy."""
    source = Source(busy_s=0.01)
    source.is_behind = True
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 1000) > 8000 * WORK_S


def test_a_used_source_that_answers_in_time_is_soon_read_as_often_as_is_harmless():
    source = Source()
    pace = source.pace()
    pace.begin()
    source.read(pace, 500)
    answers = source.answers
    assert source.read(pace, 100) == pytest.approx(100 / MAX_BATCHES_PER_S, rel=0.2)
    assert source.answers > answers  # somebody still looks
    assert pace.is_throttled


def test_a_source_that_need_not_be_spared_is_read_without_a_rest():
    source = Source(busy_s=1.0)
    pace = source.pace(full_speed=True)
    pace.begin()
    assert source.read(pace, 500) == pytest.approx(500 * WORK_S)
    assert pace.max_batch_rows is None
    assert source.answers == 0
    assert not pace.is_throttled


def test_others_are_noticed_while_it_is_read():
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


def test_a_source_that_is_slow_to_tell_of_others_is_seldom_asked():
    source = Source(is_used=False)
    source.look_s = 5.0
    pace = source.pace()
    pace.begin()
    assert source.read(pace, 50_000) < 1.1 * 50_000 * WORK_S


def test_the_copy_goes_on_at_the_slowest_source():
    source = Source(busy_s=5.0)
    pace = source.pace()
    pace.begin()
    source.read(pace, 100)
    answers, began_s = source.answers, source.now_s
    source.read(pace, 10)
    assert source.now_s - began_s - 5.0 * (source.answers - answers) <= 10 * MAX_SLEEP_S + 0.001


@pytest.mark.parametrize("is_used", [True, False])
def test_a_stated_rate_is_kept(is_used):
    source = Source(is_used=is_used)
    pace = source.pace(max_bytes_per_s=1000)
    pace.begin()
    assert source.read(pace, 200, size=500) == pytest.approx(200 * 0.5, rel=0.05)


@pytest.mark.parametrize(("rate", "at_once"), [(0, None), (1, 1), (500 * RATE_LIMITED_BATCHES_PER_S, 500)])
def test_an_answer_brings_its_share_of_a_stated_rate(rate, at_once):
    assert Source().pace(rate).max_batch_bytes == at_once


def test_neither_a_pause_nor_the_work_for_a_part_changes_a_stated_rate():
    source = Source(is_used=False)
    pace = source.pace(max_bytes_per_s=1000)
    for _ in range(2):
        source.now_s += 60
        pace.begin()
        assert source.read(pace, 3, size=500) == pytest.approx(1.5)


@pytest.mark.parametrize("passed_s", [0.0, 0.1, 5.0])
def test_others_are_looked_for_once_they_had_time_to_show_and_then_now_and_then(passed_s):
    source = Source(is_used=False)
    source.now_s = 100.0
    pace = source.pace()
    source.now_s += passed_s
    for _ in range(3):
        pace.begin()
    assert (source.looks, source.now_s) == (1, pytest.approx(100 + max(FIRST_LOAD_CHECK_S, passed_s)))
    source.read(pace, int(3.5 * LOAD_CHECK_INTERVAL_S / WORK_S))
    assert (source.looks, source.answers) == (4, 0)


def test_a_used_source_is_asked_how_it_is_seldom_and_with_rests():
    """Enough before the copy begins; later once for some answers while it reads."""
    source = Source(quiet_s=0.0, busy_s=0.0)
    pace = source.pace()
    pace.begin()
    assert source.answers == MIN_SAMPLES
    assert source.now_s == pytest.approx(FIRST_LOAD_CHECK_S + MIN_SAMPLES * BASELINE_PROBE_INTERVAL_S)
    source.answers = 0
    took_s = source.read(pace, 200)
    busy, source.answers = source.answers, 0
    assert 0.7 * took_s / PROBE_INTERVAL_S < busy <= took_s / PROBE_INTERVAL_S + 1
    pace.begin()
    assert source.answers == int(busy * BASELINE_PROBE_RATIO)
    source.answers, source.is_behind = 0, True
    pace.begin()
    assert (source.answers, source.is_behind) == (0, True), "nothing is waited for"


def test_a_source_that_others_have_left_is_not_asked_how_it_is():
    source = Source()
    pace = source.pace()
    pace.begin()
    source.is_used = False
    source.read(pace, 300)
    source.answers = 0
    pace.begin()
    assert source.read(pace, 100) == pytest.approx(100 * WORK_S)
    assert source.answers == 0
