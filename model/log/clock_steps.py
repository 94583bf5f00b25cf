"""Records steps of the log clock, and computes from them which entries have wrong timestamps.

The leader writes a system document whenever it steps the log clock (`server.host.log_clock`). Readers derive from these
which entries had a wrong timestamp and by how much, assuming that the current clock is correct. All other entries
keep their recorded timestamps. The module is pure.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import accumulate
from typing import Any, Final

from msgspec import Struct

from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DeleteSystem, PutSystem

CLOCK_STEPS: Final = "clock_steps"
"""The system collection of clock steps."""
MAX_STEPS: Final = 200
TOLERANCE_MS: Final = 5000  # steps whose sum is within this tolerance cancel out


@dataclass(frozen=True, slots=True, order=True)
class ClockStep:
    """The log clock was stepped by `by_ms` after entry `last_index`.

    Attributes:
        first_index: The first entry written with the clock setting before the step.
        doubted_index: The entry from which other clocks showed the new time.
    """

    first_index: int
    doubted_index: int
    last_index: int
    by_ms: int


class SkewedRange(Struct, frozen=True):
    """A range of entries whose timestamps are `ahead_ms` too late (too early if negative)."""

    first_index: int
    last_index: int
    ahead_ms: int


def parse_steps(documents: Iterable[Mapping[str, Any]]) -> list[ClockStep]:
    """Parses step documents, in log order. Invalid ones are skipped, since a vault's contents are untrusted."""
    found = []
    for document in documents:
        numbers = [document.get(name) for name in ClockStep.__slots__]
        first, doubted, last, by_ms = (number if type(number) is int else 0 for number in numbers)
        if 0 < first <= doubted <= last:
            found.append(ClockStep(first, doubted, last, by_ms))
    return sorted(found)


def merge_steps(effects: Iterable[Effect], known: Iterable[ClockStep] = ()) -> list[ClockStep]:
    """Merges `known` with the steps recorded by effects from the log or from a base backup's catalog."""
    put = (one.document for one in PutSystem.among(effects) if one.collection == CLOCK_STEPS)
    return sorted({*known, *parse_steps(put)})


def step_effects(known: Mapping[str, object], step: ClockStep) -> list[Effect]:
    """The effects that record `step` and prune the oldest of the existing documents `known`."""
    surplus = sorted(known)[: max(len(known) + 1 - MAX_STEPS, 0)]
    put_step: Effect = PutSystem(CLOCK_STEPS, f"{step.last_index:016x}", asdict(step))
    return [*(DeleteSystem(CLOCK_STEPS, key) for key in surplus), put_step]


def skewed_ranges(steps: Sequence[ClockStep]) -> list[SkewedRange]:
    """The ranges of entries with wrong timestamps, newest first.

    If a series of steps returns to an earlier setting, that setting was right and those in between were wrong.
    Otherwise, a backward step shows that the clock had been ahead since it was last set. A forward step may mean that
    the machine was paused, so only the entries from `doubted_index` on count as behind.
    """
    found, end, ahead_ms = [], len(steps), 0
    while end:
        sums = list(accumulate(step.by_ms for step in reversed(steps[:end])))
        same = max((count for count, by_ms in enumerate(sums, 1) if abs(by_ms) <= TOLERANCE_MS), default=0)
        for count, by_ms in enumerate(sums[:same], 1):
            step = steps[end - count]
            first = step.first_index if count == same else steps[end - count - 1].last_index + 1
            found.append(SkewedRange(first, step.last_index, ahead_ms - by_ms))
        end -= same
        if not end or same:
            continue
        end -= 1
        step = steps[end]
        is_back = step.by_ms < 0
        found.append(
            SkewedRange(step.first_index if is_back else step.doubted_index, step.last_index, ahead_ms - step.by_ms)
        )
        is_joined = end > 0 and steps[end - 1].last_index + 1 == step.first_index
        ahead_ms = ahead_ms - step.by_ms if is_back and is_joined else 0
    return found


def corrected_ms(wrong: Iterable[SkewedRange], log_index: int, time_ms: int) -> int:
    """The corrected timestamp of an entry."""
    return time_ms - next((one.ahead_ms for one in wrong if one.first_index <= log_index <= one.last_index), 0)
