"""Resolves a recovery target time to a log index when the server's clock has jumped.

Timestamps are first corrected with the clock steps recorded in the log (`model.log.clock_steps`). Logs of older
versions record none; there, a jump and its reversal are recognized by their similar size.

An ambiguous time is an error that names both candidate entries.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Final

from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import StopPoint, ends_before_time, is_unknown_at
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges, outermost
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import HistoryListing
from rewinddb.backup.vaults.planning.vault_time import known_steps
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.clock_steps import ClockStep, SkewedRange, corrected_ms, merge_steps, skewed_ranges
from rewinddb.model.log.effect import decode_stored

JUMP_THRESHOLD_MS: Final = 2000  # timestamps that are out of order by less than this do not count as a jump
JUMP_SIZE_RATIO: Final = 2.0  # a jump and its reversal may differ by this factor, because they include idle time


class AmbiguousTime(RewindError):
    """The target time occurs twice in the log."""


@dataclass(frozen=True, slots=True)
class _DatedSegment:
    """An archived segment and the bounds of its corrected timestamps."""

    segment: SliceName
    first_ms: int
    last_ms: int


def resolve_time(contents: HistoryListing, target_ms: int, log: Log) -> StopPoint:
    """Returns the stop for a target time: a log index, or the time itself if the timestamps are in order."""
    newest = max(
        (image for image in contents.images if image.is_whole_server), key=lambda one: one.log_index, default=None
    )
    chain = outermost(contents.segments)
    if newest is None or not chain:
        return StopPoint(time_ms=target_ms)
    steps = set(known_steps(contents.images, contents.clock_steps))
    if contents.has_all_clock_steps:
        corrections = skewed_ranges(sorted(steps))
        dated_segments = [_dated(segment, corrections) for segment in chain]
    else:
        since = next((at for at, dated in enumerate(chain) if dated.last_index >= newest.log_index), len(chain) - 1)
        found, end_ms = _steps_logged_since(chain[since:], log)
        corrections = skewed_ranges(sorted(steps | found))
        dated_segments = [_dated(segment, corrections) for segment in chain]
        dated_segments[-1] = replace(dated_segments[-1], first_ms=min(dated_segments[-1].first_ms, end_ms))
    needed = IndexRanges.of(_segments_to_read(dated_segments, target_ms))
    entries = [(index, time_ms) for part in needed for index, _, time_ms, _ in log.read(*part) if time_ms]
    times = [corrected_ms(corrections, index, time_ms) for index, time_ms in entries]
    if times == [time_ms for _, time_ms in entries] == sorted(times):
        return StopPoint(time_ms=target_ms)
    at = last_entry_at(times, target_ms, lambda at: entries[at][0])
    if at is None:
        return StopPoint(time_ms=target_ms)
    if entries[at][0] == (end := chain[-1].last_index) and is_unknown_at(target_ms, end, times[at], contents.marks):
        raise ends_before_time(end)
    following = entries[at + 1][0] if at + 1 < len(entries) else entries[at][0] + 1
    return StopPoint(index=following - 1)  # entries without a timestamp change nothing, and a base backup may be at one


# -- selecting the segments to read


def _steps_logged_since(chain: Sequence[SliceName], log: Log) -> tuple[set[ClockStep], int]:
    """Returns the clock steps logged since time first went backwards, and the earliest time in the last segment.

    The jump may be inside a segment, and the step that reverses it looks like idle time, so all later segments are
    read. Unreadable segments are skipped; an operation that needs them reports the error.
    """
    steps: set[ClockStep] = set()
    end_ms = chain[-1].first_ms
    back = (
        at for at, (dated, after) in enumerate(pairwise(chain)) if after.first_ms < dated.last_ms - JUMP_THRESHOLD_MS
    )
    for segment in chain[next(back, -1) :]:
        with suppress(UnfitArchive, NotInVault):
            for _, _, time_ms, payload in log.read(segment.first_index, segment.last_index):
                if payload:
                    steps.update(merge_steps(decode_stored(payload).effects))
                    end_ms = min(end_ms, time_ms) if segment is chain[-1] else end_ms
    return steps, end_ms


def _dated(segment: SliceName, corrections: Iterable[SkewedRange]) -> _DatedSegment:
    first, last = segment.first_index, segment.last_index
    by = [0, *(-one.ahead_ms for one in corrections if one.first_index <= last and one.last_index >= first)]
    return _DatedSegment(segment, segment.first_ms + min(by), segment.last_ms + max(by))


def _segments_to_read(dated_segments: Sequence[_DatedSegment], target_ms: int) -> list[SliceName]:
    """Returns the segments to read in order to resolve a time, or none if their names suffice.

    Segments are grouped for as long as a later one contains an earlier timestamp.
    """
    # A group ends where nothing before it is later than anything after it:
    #
    #     times of the segments    0-10 | 10-90  20-30  30-95 | 95-99
    #
    # The time 25 may be in more than one segment of the middle group, so their names cannot resolve it.
    highest = list(accumulate((dated.last_ms for dated in dated_segments), max))
    lowest = list(accumulate((dated.first_ms for dated in reversed(dated_segments)), min))[::-1]
    ends = [at for at in range(1, len(dated_segments)) if highest[at - 1] <= lowest[at]] + [len(dated_segments)]
    chosen = next((at for at, end in enumerate(ends) if end == len(dated_segments) or lowest[end] > target_ms), 0)
    begin, end = ends[chosen - 1] if chosen else 0, ends[chosen]
    following = ends[chosen + 1] if end < len(dated_segments) else end
    if following - end > 1 and highest[end - 1] < target_ms:
        end = following  # the clock may have jumped right after this group
    is_moved = dated_segments[begin].first_ms != dated_segments[begin].segment.first_ms
    if end - begin == 1 and end < len(dated_segments) and not is_moved:
        return []
    return [dated.segment for dated in dated_segments[max(begin - 1, 0) : end + 1]]


# -- out-of-order timestamps


def last_entry_at(times: Sequence[int], target_ms: int, name: Callable[[int], int]) -> int | None:
    """Returns the position in `times` of the last entry at or before a time, or None.

    `name` maps a position to its log index. Raises AmbiguousTime if the time is ambiguous.
    """
    corrected, unknown = remove_jumps(times)
    later = next((at for at, time_ms in enumerate(corrected) if time_ms > target_ms), len(corrected))
    earlier = next((at for at in reversed(range(len(corrected))) if corrected[at] <= target_ms), -1)
    if any(later < at <= earlier for at in unknown):
        first, second = name(max(later - 1, 0)), name(earlier)
        raise AmbiguousTime(
            f"The server's clock jumped, so the log has the target time twice: at entry {first} and at entry {second}.",
            f"Choose one: index:{first} or index:{second}.",
        )
    return earlier if earlier >= 0 else None


def remove_jumps(times: Sequence[int]) -> tuple[list[int], list[int]]:
    """Returns the times with reversed jumps removed, and the positions of unexplained backward jumps."""
    # A step backwards is certainly a jump, but a step forwards may be idle time. So each backward step needs a forward
    # step of a similar size on exactly one side. In seconds:
    #
    #     100 101 702 703 104 105      the clock was ahead: 702 and 703 move back
    #     700 701 102 103 704 705      the clock was behind: 102 and 103 move forward
    #     700 701 102 103              either pair may be right, so the position is returned as unexplained
    corrected, unknown = list(times), []
    ahead = [at for at in range(1, len(corrected)) if corrected[at] - corrected[at - 1] > JUMP_THRESHOLD_MS]
    for at in range(1, len(corrected)):
        by_ms = corrected[at - 1] - corrected[at]
        if by_ms <= JUMP_THRESHOLD_MS:
            continue
        middle = bisect_left(ahead, at)
        least_ms, most_ms = by_ms - JUMP_THRESHOLD_MS, JUMP_SIZE_RATIO * by_ms
        there = next((one for one in reversed(ahead[:middle]) if corrected[one] - corrected[one - 1] >= least_ms), None)
        back = next((one for one in ahead[middle:] if corrected[one] - corrected[one - 1] >= least_ms), None)
        was_ahead = there is not None and corrected[there] - corrected[there - 1] <= most_ms
        was_behind = back is not None and corrected[back] - corrected[back - 1] <= most_ms
        if was_ahead == was_behind:
            unknown.append(at)
        elif was_ahead:
            assert there is not None
            corrected[there:at] = [time_ms - by_ms for time_ms in corrected[there:at]]
        else:
            assert back is not None
            corrected[at:back] = [time_ms + by_ms for time_ms in corrected[at:back]]
    return corrected, unknown
