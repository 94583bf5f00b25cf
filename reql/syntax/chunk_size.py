"""Adapts a stream's chunk size, so that a response batch meets its time limit and a chunk of large rows stays small.

Queries whose terms may be slow for a single row start with one row per chunk. All others start with full chunks, and
shrink them if they take too long. The size of the next rows is estimated from the last ones.
"""

from typing import Any, Final

from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import FINDS_ROWS, MAY_BE_SLOW

MAX_ROWS: Final = 256  # see `stream_base.MAX_CHUNK`
MAX_BYTES: Final = 1 << 20  # target size of a chunk's rows
FIRST_ROWS: Final = 16  # the first chunk size of most streams
CHUNKS_PER_BATCH: Final = 16  # target number of chunks per batch time limit
GROWTH: Final = 4


def fitting_rows(count: int, size: int) -> int:
    """Returns how many rows a chunk may have, given that the last `count` rows had `size` bytes."""
    return MAX_ROWS if size * MAX_ROWS <= count * MAX_BYTES else max(1, count * MAX_BYTES // size)


class ChunkSize:
    """The number of rows that go through a stream's operations at once."""

    __slots__ = ("_row_s", "_waited_s", "rows")

    def __init__(self, rows: int = MAX_ROWS) -> None:
        self.rows = rows
        self._row_s = 0.0  # recent time per row
        self._waited_s = 0.0

    def note_wait(self, waited_s: float) -> None:
        """Excludes a scan's wait for the disk from the time of this chunk, since smaller chunks would wait more."""
        self._waited_s = waited_s

    def adapt(self, took_s: float, response_s: float, max_rows: int = MAX_ROWS) -> None:
        """Adjusts the size, up to `max_rows`, after a chunk took `took_s`. `response_s` is the batch time limit."""
        took_s, self._waited_s = took_s - self._waited_s, 0.0
        target_s = response_s / CHUNKS_PER_BATCH
        rows = self.rows if took_s <= target_s else min(self.rows, FIRST_ROWS)  # the chunk may have been smaller
        self._row_s = row_s = max(took_s / rows, self._row_s / 2)
        fitting = MAX_ROWS if row_s * MAX_ROWS <= target_s else max(1, int(target_s / row_s))
        self.rows = min(fitting, self.rows * GROWTH, max_rows)


FULL_CHUNKS: Final = ChunkSize()  # for consumers without a time limit; never adapted


def may_be_slow_per_row(
    raw: Any, pace: MaybeYield = never_yield, in_function: bool = False, finds_rows: bool = False
) -> bool:
    """Whether a raw tree may be slow for one row, because it makes external calls or loops beyond the row."""
    while raw.__class__ is list and raw:
        term = raw[0]
        if term == Term.DATUM or term.__class__ not in (int, float):
            return False  # data, not a term
        if has_trait(int(term), MAY_BE_SLOW) or (
            in_function and (term == Term.RANGE or (term == Term.TABLE and not finds_rows))
        ):
            return True
        if len(raw) < 2 or raw[1].__class__ is not list:
            return False
        in_function |= term == Term.FUNC
        first, *others = raw[1] or [None]
        if any(may_be_slow_per_row(other, pace, in_function) for other in stepwise(others, pace)):
            return True
        has_optargs = len(raw) > 2 and raw[2].__class__ is dict
        if has_optargs and any(may_be_slow_per_row(v, pace, in_function) for v in raw[2].values()):
            return True
        raw, finds_rows = first, has_trait(int(term), FINDS_ROWS)
    return raw.__class__ is dict and any(
        may_be_slow_per_row(value, pace, in_function) for value in stepwise(raw.values(), pace)
    )
