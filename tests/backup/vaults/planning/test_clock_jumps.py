"""Resolving a time to a log entry when the clock has jumped."""

from copy import replace
from dataclasses import asdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.backup.vaults.format.manifest import LOG_START, ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, LogEndsEarly, StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import VaultContents
from rewinddb.backup.vaults.planning.clock_jumps import (
    JUMP_THRESHOLD_MS,
    AmbiguousTime,
    last_entry_at,
    remove_jumps,
    resolve_time,
)
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.clock_steps import CLOCK_STEPS, ClockStep
from rewinddb.model.log.effect import Effect, Kind, encode
from tests.backup.plain_source import ComputedLog

SECOND = 1000
HOUR = 3600 * SECOND
DAY = 24 * HOUR
BEGAN = 1_800_000_000_000


class Log:
    """Entries with the timestamps that the clock showed, a few per segment."""

    def __init__(self, times, effects=None, per_slice=4, steps=()):
        self.times = [BEGAN + time for time in times]
        self.payloads = [encode((effects or {}).get(at, []), time) for at, time in enumerate(self.times, 1)]
        self.reads = 0
        segments = []
        for first in range(1, len(times) + 1, per_slice):
            part = self.times[first - 1 : first - 1 + per_slice]
            segments.append(SliceName(first, first + len(part) - 1, part[0], max(part)))
        catalog = tuple(step_effect(step) for step in steps)
        image = ImageManifest("first", "c", 0, 1, 1, 1, 1, "", (), catalog, ())
        self.contents = VaultContents((image,), tuple(segments), (), ())

    @property
    def entries(self):
        return ComputedLog(self.contents.segments, self.entry_at)

    def entry_at(self, index):
        self.reads += 1
        return index, 1, self.times[index - 1], self.payloads[index - 1]

    def last_at(self, time):
        """The last entry that a restore to a time applies."""
        stop = resolve_time(self.contents, BEGAN + time, self.entries)
        if stop.index is not None:
            return stop.index
        plan = plan_restore(self.contents.images, self.contents.segments, stop, self.contents.marks)
        last = 0
        for index, _, time_ms, _ in self.entries.read(1, plan.last_index):
            if time_ms > BEGAN + time:
                break
            last = index
        return last


def step_effect(step: ClockStep) -> Effect:
    return (int(Kind.PUT_SYSTEM), CLOCK_STEPS, f"{step.last_index:016x}", asdict(step))


def each_second(count, leaps=()):
    """Returns one timestamp per second. Each jump is (first entry, last entry, how far the clock was ahead)."""
    return [at * SECOND + sum(by for first, last, by in leaps if first <= at <= last) for at in range(1, count + 1)]


def test_ordered_log_is_resolved_from_segment_names():
    log = Log(each_second(40))
    assert resolve_time(log.contents, BEGAN + 17 * SECOND, log.entries) == StopPoint(time_ms=BEGAN + 17 * SECOND)
    assert log.reads <= 8, "the newest slice alone"
    assert [log.last_at(at * SECOND + 1) for at in (1, 17, 39)] == [1, 17, 39]


@pytest.mark.parametrize("by", [DAY, -DAY, 30 * DAY, HOUR, -HOUR, 60 * SECOND])
@pytest.mark.parametrize("per_slice", [1, 4, 100])
def test_jump_and_its_reversal(by, per_slice):
    log = Log(each_second(60, [(20, 26, by)]), per_slice=per_slice)
    found = [log.last_at(at * SECOND + 500) for at in range(1, 60)]
    assert [last for at, last in enumerate(found, 1) if not 18 <= at <= 27] == [*range(1, 18), *range(28, 60)]
    assert all(abs(last - at) <= 2 for at, last in enumerate(found, 1)), "moments in the leap, by a second or two"


@pytest.mark.slow
def test_two_jumps_and_a_small_one():
    log = Log(each_second(90, [(20, 26, DAY), (50, 52, HOUR), (70, 71, 2 * SECOND)]))
    found = [log.last_at(at * SECOND + 500) for at in range(1, 90)]
    assert all(abs(last - at) <= 2 for at, last in enumerate(found, 1))
    assert found[40] == 41 and found[60] == 61 and found[80] == 81


def test_ambiguous_time_is_an_error():
    """The clock was set back by five minutes, which may or may not have been a correction."""
    log = Log([*range(0, 700_000, 10_000), *range(400_000, 900_000, 10_000)])
    with pytest.raises(AmbiguousTime, match="entry 51 and at entry 81") as caught:
        log.last_at(505_000)
    assert "index:51 or index:81" in str(caught.value)
    assert log.last_at(95_000) == 10 and log.last_at(805_000) == 111


def test_logged_clock_step_corrects_a_week():
    week = 7 * DAY
    times = [*(at * HOUR + week for at in range(1, 169)), *(at * HOUR for at in range(169, 200))]
    step = ClockStep(1, 168, 168, -week)
    for log in (
        Log(times, {169: [step_effect(step)]}),  # in the log
        Log(times, {169: [step_effect(step)]}, per_slice=5),  # in the middle of a slice, as after a merge
        Log(times, steps=[step]),  # in the newest image
    ):
        assert [log.last_at(at * HOUR + 1) for at in (1, 2, 100, 168, 169, 198)] == [1, 2, 100, 168, 169, 198]


def test_local_log_has_no_segment_times():
    log = Log(each_second(60, [(20, 26, DAY)]))
    image = replace(log.contents.images[0], image=LOG_START)
    whole, mark = SliceName(1, 60, 0, 0), IdleMark(60, BEGAN + 90 * SECOND)
    log.contents = replace(log.contents, images=(image,), segments=(whole,), marks=(mark,))
    assert [log.last_at(at * SECOND + 1) for at in (10, 40, 80)] == [10, 40, 60]


def test_time_after_the_end_of_the_log():
    log = Log(each_second(60, [(50, 58, DAY)]))
    with pytest.raises(LogEndsEarly):
        log.last_at(70 * SECOND)
    log.contents = replace(log.contents, marks=(IdleMark(60, BEGAN + 80 * SECOND),))
    assert log.last_at(70 * SECOND) == 60


def test_time_before_the_first_entry():
    """Also when a jump right after it causes the entries to be read."""
    log = Log(each_second(12, [(3, 5, DAY)]))
    assert [log.last_at(time) for time in (1, 999, 1000)] == [0, 0, 1]
    assert last_entry_at([5000, 6000], 4999, str) is None
    assert last_entry_at([5000, 6000], 5000, str) == 0


@pytest.mark.slow
@given(
    st.lists(st.integers(0, 30 * SECOND), min_size=3, max_size=60),
    st.integers(1, 58),
    st.integers(1, 20),
    st.integers(HOUR, 400 * DAY),
    st.booleans(),
)
def test_large_jump_is_removed(gaps, first, length, by, is_back):
    """The error is at most the idle time around it."""
    right, now = [], 0
    for gap in gaps:
        now += gap
        right.append(now)
    first = min(first, len(right) - 2)
    last = min(first + length, len(right) - 1)  # the first entry behind it
    times = [time + (-by if is_back else by) if first <= at < last else time for at, time in enumerate(right)]
    found, unknown = remove_jumps(times)
    assert not unknown
    assert all(abs(mine - time) <= 60 * SECOND for mine, time in zip(found, right, strict=True))


@pytest.mark.parametrize("where", ["log", "image", "beside"])
@pytest.mark.parametrize("by", [DAY, -DAY])
@pytest.mark.parametrize("per_slice", [1, 2, 3, 4, 5])
def test_logged_steps_resolve_every_time_for_any_segmentation(where, by, per_slice):
    """Segment names do not show the step that ends a period in which the clock was behind."""
    times = [10 * at * SECOND + by * (9 <= at <= 16) for at in range(1, 31)]
    steps = [ClockStep(1, 8, 8, by), ClockStep(9, 16, 16, -by)]
    effects = {step.last_index + 1: [step_effect(step)] for step in steps}
    log = Log(times, effects if where == "log" else None, per_slice, steps if where == "image" else ())
    [image] = log.contents.images
    others = (replace(image, log_index=-1, catalog=()), replace(image, log_index=99, selection=("shop",), catalog=()))
    log.contents = replace(log.contents, images=(*others, image), segments=log.contents.segments[::-1])
    if where == "beside":
        log.contents = replace(log.contents, clock_steps=tuple(steps), has_all_clock_steps=True)
    for at in range(1, 30):
        assert [log.last_at(10 * at * SECOND + after) for after in (0, 9999)] == [at, at]


def test_steps_are_searched_in_the_log_after_the_newest_image():
    times = [at * HOUR + 7 * DAY * (at <= 20) for at in range(1, 41)]
    log = Log(times, {21: [step_effect(ClockStep(1, 20, 20, -7 * DAY))]})
    [image] = log.contents.images
    for index in (5, 16, 19, 20):
        log.contents = replace(log.contents, images=(image, replace(image, log_index=index, time_ms=BEGAN + 9 * DAY)))
        assert [log.last_at(at * HOUR) for at in (3, 20, 21, 39)] == [3, 20, 21, 39]


@pytest.mark.parametrize("changes", [{}, {"has_all_clock_steps": True}])
def test_ordered_log_needs_few_reads(changes):
    """A segment may start at the time at which the previous one ends, and merged segments coexist with their parts."""
    log = Log([at // 2 * SECOND for at in range(1, 41)])
    inside = [SliceName(at, at, log.times[at - 1], log.times[at - 1]) for at in (5, 6, 8, 37, 40)]
    log.contents = replace(log.contents, segments=(*inside, *log.contents.segments), **changes)
    for second in range(18):
        log.reads = 0
        assert resolve_time(log.contents, BEGAN + second * SECOND, log.entries) == StopPoint(
            time_ms=BEGAN + second * SECOND
        )
        assert log.reads == (0 if changes else 4)
    assert resolve_time(log.contents, BEGAN + DAY, log.entries) == StopPoint(time_ms=BEGAN + DAY)
    assert log.reads == (8 if changes else 16)


def test_time_is_left_to_the_plan_without_a_log_or_full_backup():
    log = Log(each_second(12, [(3, 5, DAY)]))
    part = replace(log.contents.images[0], selection=("shop",))
    for changes in ({"images": ()}, {"images": (part,)}, {"segments": ()}):
        assert resolve_time(replace(log.contents, **changes), 5, log.entries) == StopPoint(time_ms=5)


@pytest.mark.parametrize("error", [UnfitArchive, NotInVault])
def test_unreadable_segment_does_not_affect_earlier_times(error):
    def read(index):
        raise error("It cannot be read.")

    contents = Log(each_second(40)).contents
    assert resolve_time(contents, BEGAN + SECOND, ComputedLog(contents.segments, read)) == StopPoint(
        time_ms=BEGAN + SECOND
    )


def test_entries_without_a_timestamp_belong_to_the_preceding_time():
    """A base backup may be at one of them."""
    log = Log(each_second(12, [(3, 5, DAY)]), per_slice=100)
    for index in (8, 9, 11):
        log.times[index - 1], log.payloads[index - 1] = 0, b""
    assert [log.last_at(at * SECOND) for at in (6, 7, 10, 12)] == [6, 9, 11, 12]


def test_latest_mark_bounds_the_known_log():
    log = Log(each_second(12, [(3, 5, DAY)]))
    marks = (IdleMark(12, BEGAN + 15 * SECOND), IdleMark(12, BEGAN + 20 * SECOND), IdleMark(11, BEGAN + DAY))
    log.contents = replace(log.contents, marks=marks)
    assert log.last_at(20 * SECOND) == 12
    with pytest.raises(LogEndsEarly, match=r"^The log is known up to entry 12"):
        log.last_at(20 * SECOND + 1)


@pytest.mark.parametrize(
    ("seconds", "right", "unknown"),
    [
        ([], [], []),
        ([5, 6, 4.5, 7], [5, 6, 4.5, 7], []),  # of the same moment
        ([0, 101, 1], [0, 1, 1], []),
        ([100, 0, 101], [100, 100, 101], []),
        ([0, 1, 102, 103, 4, 5], [0, 1, 3, 4, 4, 5], []),
        ([0, 99, -1, 0], [0, -1, -1, 0], []),  # a little less there than back
        ([0, 97, -3, 0], [0, 97, -3, 0], [2]),
        ([0, 199, 99], [0, 99, 99], []),  # nothing was written for a while
        ([0, 201, 101], [0, 201, 101], [2]),
        ([100, 0, 99], [100, 100, 99], []),
        ([100, 0, 97], [100, 0, 97], [1]),
        ([100, 0, 199], [100, 100, 199], []),
        ([100, 0, 201], [100, 0, 201], [1]),
        ([0, 100, 0, 100], [0, 100, 0, 100], [2]),  # either
        ([0, 110, 220, 230, 130], [0, 110, 120, 130, 130], []),  # the nearest leap that is large enough
        ([100, 0, 10, 120, 230], [100, 100, 110, 120, 230], []),
        ([500, 600, 700, 200, 300, 50], [500, 600, 700, 200, 300, 50], [3, 5]),
    ],
)
def test_backward_jump_is_reversed_if_one_forward_jump_matches(seconds, right, unknown):
    assert JUMP_THRESHOLD_MS == 2 * SECOND
    assert remove_jumps([int(one * SECOND) for one in seconds]) == ([one * SECOND for one in right], unknown)


@pytest.mark.parametrize(
    ("second", "found"), [(9, None), (10, 0), (14, 0), (15, (0, 4)), (20, (1, 4)), (39, (2, 5)), (40, 5), (99, 6)]
)
def test_only_times_that_occur_twice_are_rejected(second, found):
    times = [one * SECOND for one in (10, 20, 30, 40, 15, 25, 95)]
    if isinstance(found, tuple):
        with pytest.raises(AmbiguousTime, match=f"at entry {found[0]} and at entry {found[1]}"):
            last_entry_at(times, second * SECOND, str)
    else:
        assert last_entry_at(times, second * SECOND, str) == found
    with pytest.raises(AmbiguousTime, match=r"clock jumped.* at entry 0 and at entry 1"):
        last_entry_at([50_000, 10_000], 20_000, str)
