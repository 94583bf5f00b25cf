"""Adapts a stream's chunk size, so that a response batch meets its time limit.

Queries whose terms may be slow for a single row start with one row per chunk. All others start with full chunks, and
shrink them if they take too long.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.registry import has
from rewinddb.proxy.reql.traits import FINDS_ROWS, MAY_TAKE_LONG

MAX_ROWS: Final = 256  # see `stream_base.MAX_CHUNK`
FIRST_ROWS: Final = 16  # the first chunk size of most streams
STEPS: Final = 16  # target number of chunks per batch time limit
GROWTH: Final = 4


class Portion:
    """The number of rows that go through a stream's operations at once."""

    __slots__ = ("_row_s", "rows")

    def __init__(self, rows: int = MAX_ROWS) -> None:
        self.rows = rows
        self._row_s = 0.0  # recent time per row

    def adapt(self, took_s: float, response_s: float) -> None:
        """Adjusts the size after a chunk took `took_s`. `response_s` is the batch time limit."""
        wanted_s = response_s / STEPS
        rows = self.rows if took_s <= wanted_s else min(self.rows, FIRST_ROWS)  # the chunk may have been smaller
        self._row_s = row_s = max(took_s / rows, self._row_s / 2)
        fitting = MAX_ROWS if row_s * MAX_ROWS <= wanted_s else max(1, int(wanted_s / row_s))
        self.rows = min(fitting, self.rows * GROWTH)


ALL: Final = Portion()  # for consumers without a time limit; never adapted


def may_take_long(raw: Any, in_function: bool = False, finds_rows: bool = False) -> bool:
    """Whether a raw tree may be slow for one row, because it makes external calls or loops beyond the row."""
    while raw.__class__ is list and raw:
        term = raw[0]
        if term == Term.DATUM or term.__class__ not in (int, float):
            return False  # data, not a term
        if has(int(term), MAY_TAKE_LONG) or (
            in_function and (term == Term.RANGE or (term == Term.TABLE and not finds_rows))
        ):
            return True
        if len(raw) < 2 or raw[1].__class__ is not list:
            return False
        in_function |= term == Term.FUNC
        first, *others = raw[1] or [None]
        if any(may_take_long(other, in_function) for other in others):
            return True
        if len(raw) > 2 and raw[2].__class__ is dict and any(may_take_long(v, in_function) for v in raw[2].values()):
            return True
        raw, finds_rows = first, has(int(term), FINDS_ROWS)
    return raw.__class__ is dict and any(may_take_long(value, in_function) for value in raw.values())
