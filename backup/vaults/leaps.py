"""Resolves a recovery target time to a log index when the server's clock has jumped.

Timestamps are first corrected with the clock steps recorded in the log (`model.clock_steps`). Logs of older versions
record none; there, a jump and its reversal are recognized by their similar size.

An ambiguous time is an error that names both candidate entries.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Final

from rewinddb.backup.vaults.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.plan import EndsEarly, Plan, ReadEntries, Replay, Stop
from rewinddb.backup.vaults.vault import NotInVault
from rewinddb.backup.vaults.vault_contents import VaultContents
from rewinddb.model.clock_steps import ClockStep, Wrong, right_ms, steps_told, wrong_times
from rewinddb.model.effect import decode_stored
from rewinddb.model.errors import RewindError, UnfitArchive

CLOSE_MS: Final = 2000  # timestamps that are out of order by less than this do not count as a jump
LIKE: Final = 2.0  # a jump and its reversal may differ by this factor, because they include idle time


class TwoMoments(RewindError):
    """The target time occurs twice in the log."""


@dataclass(frozen=True, slots=True)
class _Piece:
    """An archived segment and the bounds of its corrected timestamps."""

    log_slice: SliceName
    first_ms: int
    last_ms: int


def stop_at(contents: VaultContents, wanted_ms: int, read: ReadEntries) -> Stop:
    """Returns the stop for a target time: a log index, or the time itself if the timestamps are in order."""
    newest = max((image for image in contents.images if image.is_whole), key=lambda one: one.log_index, default=None)
    chain = _chain(contents.slices)
    if newest is None or not chain:
        return Stop(time_ms=wanted_ms)
    steps = {*steps_told(newest.catalog), *contents.clock_steps}
    if contents.tells_all_steps:
        wrong = wrong_times(sorted(steps))
        pieces = [_dated(log_slice, wrong) for log_slice in chain]
    else:
        since = next((at for at, piece in enumerate(chain) if piece.last_index >= newest.log_index), len(chain) - 1)
        found, end_ms = _told_since(newest, chain[since:], read)
        wrong = wrong_times(sorted(steps | found))
        pieces = [_dated(log_slice, wrong) for log_slice in chain]
        pieces[-1] = replace(pieces[-1], first_ms=min(pieces[-1].first_ms, end_ms))
    needed = _around(pieces, wanted_ms)
    entries = [(index, time_ms) for index, _, time_ms, _ in read(_plan(newest, needed)) if time_ms] if needed else []
    times = [right_ms(wrong, index, time_ms) for index, time_ms in entries]
    if times == [time_ms for _, time_ms in entries] == sorted(times):
        return Stop(time_ms=wanted_ms)
    at = last_at(times, wanted_ms, lambda at: entries[at][0])
    if at is None:
        return Stop(time_ms=wanted_ms)
    _check_end(contents, entries[at][0], times[at], wanted_ms)
    following = entries[at + 1][0] if at + 1 < len(entries) else entries[at][0] + 1
    return Stop(index=following - 1)  # entries without a timestamp change nothing, and a base backup may be at one


# -- selecting the segments to read


def _chain(slices: Iterable[SliceName]) -> list[SliceName]:
    """Returns the segments in order, without those contained in others."""
    chain: list[SliceName] = []
    for piece in sorted(slices, key=lambda piece: (piece.first_index, -piece.last_index)):
        if not chain or piece.last_index > chain[-1].last_index:
            chain.append(piece)
    return chain


def _told_since(image: ImageManifest, chain: Sequence[SliceName], read: ReadEntries) -> tuple[set[ClockStep], int]:
    """Returns the clock steps logged since time first went backwards, and the earliest time in the last segment.

    The jump may be inside a segment, and the step that reverses it looks like idle time, so all later segments are
    read. Unreadable segments are skipped; an operation that needs them reports the error.
    """
    steps: set[ClockStep] = set()
    end_ms = chain[-1].first_ms
    back = (at for at, (piece, after) in enumerate(pairwise(chain)) if after.first_ms < piece.last_ms - CLOSE_MS)
    for log_slice in chain[next(back, -1) :]:
        with suppress(UnfitArchive, NotInVault):
            for _, _, time_ms, payload in read(_plan(image, [log_slice])):
                if payload:
                    steps.update(steps_told(decode_stored(payload).effects))
                    end_ms = min(end_ms, time_ms) if log_slice is chain[-1] else end_ms
    return steps, end_ms


def _dated(log_slice: SliceName, wrong: Iterable[Wrong]) -> _Piece:
    first, last = log_slice.first_index, log_slice.last_index
    by = [0, *(-one.ahead_ms for one in wrong if one.first_index <= last and one.last_index >= first)]
    return _Piece(log_slice, log_slice.first_ms + min(by), log_slice.last_ms + max(by))


def _around(pieces: Sequence[_Piece], wanted_ms: int) -> list[SliceName]:
    """Returns the segments to read in order to resolve a time, or none if their names suffice.

    Segments are grouped for as long as a later one contains an earlier timestamp.
    """
    highest = list(accumulate((piece.last_ms for piece in pieces), max))
    lowest = list(accumulate((piece.first_ms for piece in reversed(pieces)), min))[::-1]
    ends = [at for at in range(1, len(pieces)) if highest[at - 1] <= lowest[at]] + [len(pieces)]
    chosen = next((at for at, end in enumerate(ends) if end == len(pieces) or lowest[end] > wanted_ms), 0)
    begin, end = ends[chosen - 1] if chosen else 0, ends[chosen]
    following = ends[chosen + 1] if end < len(pieces) else end
    if following - end > 1 and highest[end - 1] < wanted_ms:
        end = following  # the clock may have jumped right after this group
    is_moved = pieces[begin].first_ms != pieces[begin].log_slice.first_ms
    if end - begin == 1 and end < len(pieces) and not is_moved:
        return []
    return [piece.log_slice for piece in pieces[max(begin - 1, 0) : end + 1]]


def _plan(image: ImageManifest, pieces: Iterable[SliceName]) -> Plan:
    replays = tuple(Replay(piece, piece.first_index, piece.last_index) for piece in pieces)
    return Plan(image, replays, None)


def _check_end(contents: VaultContents, log_index: int, time_ms: int, wanted_ms: int) -> None:
    """Raises EndsEarly if entries before the target time may be missing from the end of the archived log."""
    end = max(piece.last_index for piece in contents.slices)
    quiet_until_ms = max((mark.time_ms for mark in contents.marks if mark.index == end), default=0)
    if log_index == end and max(time_ms, quiet_until_ms) < wanted_ms:
        raise EndsEarly(
            f"The log is known up to entry {end}; nothing says what happened between it and the wanted time.",
            "Restore to `latest`, or wait until the log is shipped.",
        )


# -- out-of-order timestamps


def last_at(times: Sequence[int], wanted_ms: int, name: Callable[[int], int]) -> int | None:
    """Returns the position in `times` of the last entry at or before a time, or None.

    `name` maps a position to its log index. Raises TwoMoments if the time is ambiguous.
    """
    right, unknown = straightened(times)
    later = next((at for at, time_ms in enumerate(right) if time_ms > wanted_ms), len(right))
    earlier = next((at for at in reversed(range(len(right))) if right[at] <= wanted_ms), -1)
    if any(later < at <= earlier for at in unknown):
        first, second = name(max(later - 1, 0)), name(earlier)
        raise TwoMoments(
            f"The clock of the server leapt, so that the log has the wanted time twice: at entry {first} and at entry "
            f"{second}.",
            f"Say which: index:{first} or index:{second}.",
        )
    return earlier if earlier >= 0 else None


def straightened(times: Sequence[int]) -> tuple[list[int], list[int]]:
    """Returns the times with reversed jumps removed, and the positions of unexplained backward jumps."""
    right, unknown = list(times), []
    ahead = [at for at in range(1, len(right)) if right[at] - right[at - 1] > CLOSE_MS]
    for at in range(1, len(right)):
        by_ms = right[at - 1] - right[at]
        if by_ms <= CLOSE_MS:
            continue
        middle = bisect_left(ahead, at)
        there = next((one for one in reversed(ahead[:middle]) if right[one] - right[one - 1] >= by_ms - CLOSE_MS), None)
        back = next((one for one in ahead[middle:] if right[one] - right[one - 1] >= by_ms - CLOSE_MS), None)
        was_ahead = there is not None and right[there] - right[there - 1] <= LIKE * by_ms
        was_behind = back is not None and right[back] - right[back - 1] <= LIKE * by_ms
        if was_ahead == was_behind:
            unknown.append(at)
        elif was_ahead:
            assert there is not None
            right[there:at] = [time_ms - by_ms for time_ms in right[there:at]]
        else:
            assert back is not None
            right[at:back] = [time_ms + by_ms for time_ms in right[at:back]]
    return right, unknown
