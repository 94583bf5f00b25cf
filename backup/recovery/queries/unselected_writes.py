"""Finds out whether an undo misses writes like those that it reverts, so that its report can warn of them.

An operator who undoes a bad release has to guess when it began and ended. Writes of the same *shape*, meaning the same
user and query text, before or after the selection show that the release began earlier or is still running.

The search works outwards from the selection, and back from the end of the log. Its effort is limited in proportion to
the selection, so the result says how far it got.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.clock_steps import SkewedRange, corrected_ms
from rewinddb.model.effect import decode_stored
from rewinddb.model.effect_types import SingleRowEffect
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import Origin, OriginReader, QueryEffects

logger = logging.getLogger("rewinddb.backup")

ENTRY_COST: Final = 2048  # effort is measured in bytes read; this is added for each entry
EFFECT_COST: Final = 4 * ENTRY_COST  # for each effect that has to be decoded
MIN_BUDGET: Final = 12 << 20  # for each direction
FIRST_BLOCK_ENTRIES: Final = 64
BLOCK_GROWTH: Final = 32
MAX_TEXTS: Final = 50  # with more shapes, entries are preselected by the names of their users


class UnselectedWrites(Struct, frozen=True, kw_only=True):
    """The row writes on one side of a selection, from `time` to `until`.

    If the search ended early, `searched_to` is the time that it reached, and there may be more.
    """

    rows: int
    time: str | None = None
    until: str | None = None
    searched_to: str | None = None


@dataclass(frozen=True, slots=True)
class ShapeFilter:
    """Recognizes the writes of some shapes (user and query text) to some tables. Empty `keys` stand for all."""

    shapes: Collection[tuple[str, str]]
    table_ids: Collection[int]
    address: str | None
    keys: Collection[bytes]

    def count(self, part: QueryEffects) -> int:
        origin = part.origin
        if (
            not isinstance(origin, Origin)
            or origin.shape not in self.shapes
            or self.address not in (None, origin.address)
        ):
            return 0
        return sum(
            one.table_id in self.table_ids and (one.key in self.keys if self.keys else one.key != HIDDEN_KEY)
            for one in SingleRowEffect.among(part.effects)
        )


@dataclass(frozen=True, slots=True)
class Boundary:
    """The first or last targeted write: its entry, and the number of its query among those of that entry."""

    log_index: int
    part: int
    time_ms: int


def find_unselected(
    log: Log, corrections: Sequence[SkewedRange], shapes: ShapeFilter, first: Boundary, last: Boundary, last_index: int
) -> tuple[UnselectedWrites, UnselectedWrites]:
    """Returns the writes before `first`, and those after `last` up to the entry `last_index`."""
    budget = MIN_BUDGET + (last.log_index - first.log_index) * ENTRY_COST
    oldest = max(low for low, _ in log.ranges if low <= first.log_index)
    before, after = (_Search(log, corrections, shapes, one, step) for one, step in ((first, -1), (last, 1)))
    earlier, since_ms = before.read(range(first.log_index, oldest - 1, -1), budget)
    later, until_ms = after.read(range(last.log_index, last_index + 1), budget // 2)
    later, _ = after.read(range(last_index, max(later.start - 1, after.last_counted), -1), budget // 2)
    return before.result(since_ms if earlier else None), after.result(until_ms if later else None)


class _Search:
    """Counts the writes on one side of a boundary: before it if `side` is -1, and after it if that is 1."""

    def __init__(
        self, log: Log, corrections: Sequence[SkewedRange], shapes: ShapeFilter, boundary: Boundary, side: int
    ) -> None:
        self._log = log
        self._corrections = corrections
        self._shapes = shapes
        self._boundary = boundary
        self._side = side
        self._only = rows_of(shapes.table_ids, shapes.keys or None)
        # An entry spells out the origins of its writes, so most entries need no decoding.
        self._words = {(text if len(shapes.shapes) <= MAX_TEXTS else user).encode() for user, text in shapes.shapes}
        self.last_counted = 0  # a log index
        self._rows = 0
        self._times_ms: tuple[int, ...] = ()  # of the first and the last write found

    def read(self, indexes: range, budget: int) -> tuple[range, int]:
        """Reads blocks of entries until the budget is spent. Returns the unread entries and the time reached."""
        size, reached_ms = FIRST_BLOCK_ENTRIES, self._boundary.time_ms
        while indexes and size > 0:
            block = indexes[:size]
            try:
                with rejecting_malformed_effects():
                    cost, times_ms = self._read_block(*sorted((block[0], block[-1])), budget=budget)
            except RewindError as error:  # the undo does not need these entries, and reports them as not searched
                logger.warning("an undo could not search the log around its writes: %s", error)
                break
            if cost > budget:
                break
            reached_ms = (min if self._side < 0 else max)([reached_ms, *times_ms])
            indexes, budget = indexes[size:], budget - cost
            affordable = size * budget * 3 // (4 * max(cost, 1))
            size = min(size * BLOCK_GROWTH, affordable) if affordable >= min(size // 2, len(indexes)) else 0
        return indexes, reached_ms

    def result(self, searched_ms: int | None) -> UnselectedWrites:
        time, until = map(format_time, self._times_ms) if self._rows else (None, None)
        searched_to = None if searched_ms is None else format_time(searched_ms)
        return UnselectedWrites(rows=self._rows, time=time, until=until, searched_to=searched_to)

    def _read_block(self, first: int, last: int, *, budget: int) -> tuple[int, list[int]]:
        """Counts the writes in a range of entries. Returns the cost, and the times of the first and last entry.

        The cost exceeds the budget if the range was not read to its end.
        """
        cost, oldest, newest = 0, None, None
        for log_index, _, time_ms, payload in self._log.read(first, last, only=self._only):
            if cost > budget:
                break
            cost += ENTRY_COST + len(payload)
            if time_ms:
                newest = log_index, time_ms
                oldest = oldest or newest
            for word in self._words:
                if word in payload:
                    cost += self._count_entry(log_index, time_ms, payload)
                    break
        return cost, [corrected_ms(self._corrections, *end) for end in (oldest, newest) if end]

    def _count_entry(self, log_index: int, time_ms: int, payload: bytes) -> int:
        """Counts the matching writes of one entry, and returns the cost of decoding it."""
        self.last_counted = log_index
        parts = OriginReader().read(log_index, decode_stored(payload).effects)
        if log_index == self._boundary.log_index:
            parts = parts[: self._boundary.part] if self._side < 0 else parts[self._boundary.part + 1 :]
        if rows := sum(map(self._shapes.count, parts)):
            times_ms = (*self._times_ms, corrected_ms(self._corrections, log_index, time_ms))
            self._rows, self._times_ms = self._rows + rows, (min(times_ms), max(times_ms))
        return EFFECT_COST * sum(len(part.effects) for part in parts)
