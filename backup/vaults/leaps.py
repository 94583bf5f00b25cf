"""Which entry was the last one at a time, in a log that was written by a clock that leapt.

What the log tells of its own time is corrected first (`model.clock_steps`). Logs of older versions tell nothing: a leap
there and back is recognized by its size.

One rule: nothing is guessed. Where a time may be that of two entries, both are named, and the user chooses.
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

CLOSE_MS: Final = 2000  # entries that are in the wrong order by less are of the same moment
LIKE: Final = 2.0  # a leap there and one back may differ by this factor, since nothing was written for a while


class TwoMoments(RewindError):
    """A time that the log has twice."""


@dataclass(frozen=True, slots=True)
class _Piece:
    """A slice of the log, and the times between which its entries are."""

    log_slice: SliceName
    first_ms: int
    last_ms: int


def stop_at(contents: VaultContents, wanted_ms: int, read: ReadEntries) -> Stop:
    """What a plan for a time stops at: the last entry until then, or the time itself where the log is in order."""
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
    return Stop(index=following - 1)  # entries without a time change nothing, and an image may be of one of them


# -- what has to be read


def _chain(slices: Iterable[SliceName]) -> list[SliceName]:
    """The slices in order, without those that lie inside others."""
    chain: list[SliceName] = []
    for piece in sorted(slices, key=lambda piece: (piece.first_index, -piece.last_index)):
        if not chain or piece.last_index > chain[-1].last_index:
            chain.append(piece)
    return chain


def _told_since(image: ImageManifest, chain: Sequence[SliceName], read: ReadEntries) -> tuple[set[ClockStep], int]:
    """The steps that the log tells of from where its time first goes back, and the earliest time at its end.

    That place may be inside a slice, and the step that makes up for it looks like a quiet time: so all that follows is
    read. A slice that cannot be read is left to those who need it.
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
    """The slices that tell which entry was the last one at a time; none if their names say enough.

    Slices belong together as long as a later one has an earlier time.
    """
    highest = list(accumulate((piece.last_ms for piece in pieces), max))
    lowest = list(accumulate((piece.first_ms for piece in reversed(pieces)), min))[::-1]
    ends = [at for at in range(1, len(pieces)) if highest[at - 1] <= lowest[at]] + [len(pieces)]
    chosen = next((at for at, end in enumerate(ends) if end == len(pieces) or lowest[end] > wanted_ms), 0)
    begin, end = ends[chosen - 1] if chosen else 0, ends[chosen]
    following = ends[chosen + 1] if end < len(pieces) else end
    if following - end > 1 and highest[end - 1] < wanted_ms:
        end = following  # the clock may have leapt right behind it
    is_moved = pieces[begin].first_ms != pieces[begin].log_slice.first_ms
    if end - begin == 1 and end < len(pieces) and not is_moved:
        return []
    return [piece.log_slice for piece in pieces[max(begin - 1, 0) : end + 1]]


def _plan(image: ImageManifest, pieces: Iterable[SliceName]) -> Plan:
    replays = tuple(Replay(piece, piece.first_index, piece.last_index) for piece in pieces)
    return Plan(image, replays, None)


def _check_end(contents: VaultContents, log_index: int, time_ms: int, wanted_ms: int) -> None:
    """Raises EndsEarly if the log may go on, before the wanted time, after what there is of it."""
    end = max(piece.last_index for piece in contents.slices)
    quiet_until_ms = max((mark.time_ms for mark in contents.marks if mark.index == end), default=0)
    if log_index == end and max(time_ms, quiet_until_ms) < wanted_ms:
        raise EndsEarly(
            f"The log is known up to entry {end}; nothing says what happened between it and the wanted time.",
            "Restore to `latest`, or wait until the log is shipped.",
        )


# -- times in the wrong order


def last_at(times: Sequence[int], wanted_ms: int, name: Callable[[int], int]) -> int | None:
    """The place of the last entry until a time; None if there is none. name: the log index of a place.

    Raises TwoMoments if the log has that time twice, and nothing tells which one is right.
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
    """The times as they would be without leaps there and back; and the places where the time goes back without that."""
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
