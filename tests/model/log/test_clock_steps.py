"""Deriving corrected timestamps from recorded clock steps."""

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.clock_steps import (
    CLOCK_STEPS,
    MAX_STEPS,
    ClockStep,
    SkewedRange,
    corrected_ms,
    merge_steps,
    parse_steps,
    skewed_ranges,
    step_effects,
)
from rewinddb.model.log.effect import Kind

HOUR = 3_600_000
DAY = 24 * HOUR


def test_backward_step_marks_whole_period_as_ahead():
    wrong = skewed_ranges([ClockStep(1, 40, 50, -HOUR)])
    assert [corrected_ms(wrong, index, 5 * HOUR) for index in (1, 50, 51)] == [4 * HOUR, 4 * HOUR, 5 * HOUR]


def test_forward_step_marks_only_time_after_pause():
    wrong = skewed_ranges([ClockStep(1, 40, 50, HOUR)])
    assert [corrected_ms(wrong, index, HOUR) for index in (39, 40, 50, 51)] == [HOUR, 2 * HOUR, 2 * HOUR, HOUR]


def test_jump_followed_by_its_reversal():
    for by_ms in (HOUR, -HOUR):
        steps = [ClockStep(1, 40, 50, by_ms), ClockStep(51, 60, 70, -by_ms + 900)]
        assert skewed_ranges(steps) == [SkewedRange(51, 70, by_ms - 900), SkewedRange(1, 50, -900)]


def test_several_steps_returning_to_first_setting():
    steps = [ClockStep(1, 40, 50, -HOUR), ClockStep(51, 60, 70, DAY), ClockStep(71, 80, 90, HOUR - DAY)]
    assert skewed_ranges(steps) == [SkewedRange(71, 90, DAY - HOUR), SkewedRange(51, 70, -HOUR), SkewedRange(1, 50, 0)]


def test_correction_in_two_steps():
    steps = [ClockStep(1, 40, 50, -DAY), ClockStep(51, 60, 70, -HOUR)]
    assert skewed_ranges(steps) == [SkewedRange(51, 70, HOUR), SkewedRange(1, 50, DAY + HOUR)]
    apart = [ClockStep(1, 40, 50, -DAY), ClockStep(55, 60, 70, -HOUR)]
    assert skewed_ranges(apart) == [SkewedRange(55, 70, HOUR), SkewedRange(1, 50, DAY)], (
        "the machine restarted in between"
    )


def test_steps_round_trip_through_catalog():
    steps = [ClockStep(1, 40, 50, -HOUR), ClockStep(51, 60, 70, 5)]
    catalog, effects = Catalog(), []
    for step in steps:
        effects += step_effects(catalog.documents(CLOCK_STEPS), step)
        catalog.apply(effects[-1])
    assert parse_steps(catalog.documents(CLOCK_STEPS).values()) == steps == merge_steps(effects[1:], steps[:1])


def test_only_the_newest_steps_are_kept():
    known = {f"{index:016x}": {} for index in range(MAX_STEPS)}
    [gone, results] = step_effects(known, ClockStep(900, 900, 900, HOUR))
    assert gone == (Kind.DELETE_SYSTEM, CLOCK_STEPS, f"{0:016x}") and results[2] == f"{900:016x}"


def test_invalid_step_documents_are_skipped():
    right = {"first_index": 1, "doubted_index": 2, "last_index": 3, "by_ms": 4}
    assert len(parse_steps([right])) == 1
    assert (
        parse_steps([{}, {**right, "first_index": "1"}, {**right, "last_index": 1}, {**right, "first_index": -5}]) == []
    )
