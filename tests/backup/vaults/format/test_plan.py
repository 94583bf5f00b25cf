"""The targets that a vault lists as restorable are exactly those that can be planned."""

import random
import re
from copy import replace

import pytest

from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import (
    IdleMark,
    LogEndsEarly,
    LogGap,
    NoBaseImage,
    RestorableRange,
    StopPoint,
    covers,
    oldest_restorable_times,
    plan_restore,
    restorable_ranges,
)
from rewinddb.model.errors import RewindError

LAST = 60


def image(index: int, *selection: str) -> ImageManifest:
    at_ms = index * 1000
    return ImageManifest(f"i{index}", "c", index, 1, at_ms, at_ms, at_ms, "1", selection, (), ())


def random_vault(rng: random.Random) -> tuple[list[ImageManifest], list[SliceName]]:
    """Some base backups and a log with gaps. Some segments were merged, and their parts still exist."""
    segments, first = [], 1
    while first <= LAST:
        last = min(first + rng.randrange(8), LAST)
        if rng.random() < 0.85:
            segments.append(SliceName(first, last, first * 1000, last * 1000))
        if rng.random() < 0.2 and first > 9:
            segments.append(SliceName(first - 8, last, (first - 8) * 1000, last * 1000))
        first = last + 1
    images = [image(index) for index in sorted(rng.sample(range(1, LAST + 1), rng.randrange(5)))]
    return images, segments


def has_plan(images: list[ImageManifest], segments: list[SliceName], index: int) -> bool:
    try:
        return plan_restore(images, segments, StopPoint(index=index)).last_index == index
    except RewindError:
        return False


@pytest.mark.parametrize("seed", range(60))
def test_ranges_cover_every_restorable_target(seed: int) -> None:
    images, segments = random_vault(random.Random(seed))
    ranges = restorable_ranges(images, segments)
    covered = [index for found in ranges for index in range(found.first_index, found.last_index + 1)]
    assert covered == [index for index in range(1, LAST + 1) if has_plan(images, segments, index)]
    assert [(found.first_ms, found.last_ms) for found in ranges] == [
        (1000 * found.first_index, 1000 * found.last_index) for found in ranges
    ]


def test_oldest_time_is_that_of_an_image_with_a_contiguous_log() -> None:
    segments = [SliceName(first, first + 9, first * 1000, first * 1000 + 9000) for first in (1, 21, 31)]
    images = [image(5), image(20), image(25), image(8, "shop"), image(33, "shop")]
    assert oldest_restorable_times(images, segments) == {(): 20_000, ("shop",): 33_000}
    assert oldest_restorable_times(images[:1], segments) == {}
    assert oldest_restorable_times([], []) == {}
    assert oldest_restorable_times([image(19)], segments) == {}, "one entry is a hole"


def outcome(images: list[ImageManifest], segments: list[SliceName], stop: StopPoint, marks: list[IdleMark]) -> object:
    """Returns the base backup's entry and the last one applied, or the error and the numbers in its message."""
    try:
        plan = plan_restore(images, segments, stop, marks)
    except RewindError as error:
        assert error.message.startswith(("The vault ", "The log is known", "The oldest base backup")), (
            "the hint comes second"
        )
        return type(error), [int(number) for number in re.findall(r"\d+", error.message.partition("The earliest")[0])]
    have = plan.image.log_index
    for replay in plan.replays:
        piece = replay.segment
        assert piece.first_index <= replay.first_index == have + 1 <= replay.last_index <= piece.last_index
        assert piece.last_index == max(one.last_index for one in segments if one.first_index == piece.first_index)
        have = replay.last_index
    assert (plan.last_index, plan.until_ms) == (have, stop.time_ms)
    assert plan.stored_bytes == 7 * len(plan.replays)
    if stop.time_ms is None:
        return plan.image.log_index, have
    begun = [one for one in plan.replays if one.first_index == one.segment.first_index]
    assert all(one.segment.first_ms <= stop.time_ms for one in begun), "nothing is read in vain"
    return plan.image.log_index, min(have, stop.time_ms // 1000)


def expected(images: list[ImageManifest], segments: list[SliceName], stop: StopPoint, marks: list[IdleMark]) -> object:
    """A model of `outcome` that works entry by entry."""
    there = {index for piece in segments for index in range(piece.first_index, piece.last_index + 1)}
    target = stop.index if stop.time_ms is None else stop.time_ms / 1000
    bases = [one.log_index for one in images if target is None or one.log_index <= target]
    if not bases:
        return NoBaseImage, sorted(one.log_index for one in images)[:1]
    end = max(bases)
    while end + 1 in there:
        end += 1
    lacks_until = min((index - 1 for index in there if index > end), default=None)
    if target is None:
        lacks_until = lacks_until or max((mark.index for mark in marks if mark.index > end), default=None)
    elif target <= end or (stop.time_ms and any(mark.index == end and stop.time_ms <= mark.time_ms for mark in marks)):
        return max(bases), min(end, int(target))
    if lacks_until is not None:
        return LogGap, [end + 1, lacks_until]
    return (max(bases), end) if target is None else (LogEndsEarly, [end] + [target] * (stop.time_ms is None))


@pytest.mark.parametrize("seed", range(25))
def test_every_target_has_a_plan_or_an_error_that_names_the_gap(seed: int) -> None:
    rng = random.Random(seed)
    images, segments = random_vault(rng)
    segments = [replace(piece, stored_bytes=7) for piece in segments[: rng.randrange(len(segments) + 9)]]
    ends = [piece.last_index for piece in rng.sample(segments, len(segments) // 2)] + [rng.randrange(LAST + 5)]
    marks = [IdleMark(end, end * 1000 + after_ms) for end in ends for after_ms in (0, 500)]
    rng.shuffle(images)
    rng.shuffle(segments)
    stops = [StopPoint(newest=True), *(StopPoint(index=index) for index in range(LAST + 2))]
    stops += [StopPoint(time_ms=at * 1000 + after_ms) for at in range(1, LAST + 2) for after_ms in (0, 500, 501)]
    for stop in stops:
        assert outcome(images, segments, stop, marks) == expected(images, segments, stop, marks), stop


@pytest.mark.parametrize(
    ("selection", "requested", "is_covered"),
    [
        ((), (), True),
        ((), ("shop",), True),
        (("shop",), (), False),
        (("shop",), ("shop", "shop.a"), True),
        (("shop",), ("shop.a", "blog.a"), False),
        (("shop.a", "blog"), ("shop.a", "blog.a"), True),
        (("shop.a",), ("shop",), False),
        (("shop.a",), ("shop.b",), False),
    ],
)
def test_partial_backup_serves_selections_that_it_covers(
    selection: tuple[str, ...], requested: tuple[str, ...], is_covered: bool
) -> None:
    assert covers(selection, requested) == is_covered
    images, segments = [image(1), image(2, *selection)], [SliceName(2, 3, 2000, 3000)]
    assert plan_restore(images, segments, StopPoint(newest=True), requested=requested).image == images[is_covered]
    if not is_covered:
        with pytest.raises(NoBaseImage, match=f"^The vault holds no base backup .* only of {selection[0]}"):
            plan_restore(images[1:], segments, StopPoint(newest=True), requested=requested)


def test_range_starts_at_a_full_backup_and_never_ends_before_it() -> None:
    segments = [SliceName(6, 7, 6000, 90_000), SliceName(8, 9, 8000, 9000), SliceName(21, 22, 400, 500)]
    assert restorable_ranges([image(20), image(2, "shop"), image(5)], segments) == [
        RestorableRange(5, 9, 5000, 90_000),
        RestorableRange(20, 22, 20_000, 20_000),
    ]
    assert oldest_restorable_times([image(5), image(30)], segments) == {(): 30_000}
