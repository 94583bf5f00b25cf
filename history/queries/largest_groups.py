"""Selects the groups of `write_groups` that changed or deleted many rows, which are the marks of `rethinkdb.activity`.

A user's text that does so on several occasions of a day is routine. Only its largest group of that day is listed, so
that a frequent job does not hide a single mistake. Ordinary traffic looks like a loop of single-row queries, so loops
are listed separately, and never displace a large query.
"""

from collections.abc import Iterable, Iterator
from heapq import nlargest
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from rewinddb.backup.recovery.reading.query_scan import CHANGED, DELETED
from rewinddb.history.queries.write_groups import (
    MAX_GAP_MS,
    MIN_LOOP_ROWS,
    MIN_ROWS,
    QueryForm,
    WriteGroup,
    WriteGrouper,
)

DAY_MS: Final = 86_400_000
ROUTINE_TIMES: Final = 3
STEADY_MS: Final = 1_800_000  # queries that go on for this long are routine too
MAX_KEPT: Final = 10_000  # while the log is read; beyond that, occasions are undercounted
MAX_LISTED: Final = 50  # of loops, and of other groups


class LargeGroup(NamedTuple):
    """`times` counts the occasions of its user and text on its day."""

    group: WriteGroup
    times: int

    @property
    def is_routine(self) -> bool:
        is_steady = self.group.queries > 1 and self.group.last_ms - self.group.first_ms >= STEADY_MS
        return is_steady or self.times >= ROUTINE_TIMES

    @property
    def rank(self) -> tuple[bool, int, int]:
        return not self.is_routine, _touched_rows(self.group), self.group.first_index


class LargestGroups(WriteGrouper):
    """Groups writes, and keeps the large groups when it has to drop some."""

    def __init__(self) -> None:
        super().__init__(MAX_KEPT, largest=True)

    def within(self, from_ms: int, to_ms: int) -> list[LargeGroup]:
        """Returns those that began in a period, the likeliest accident first, and loops last. Call it once."""
        groups = [group for of_origin in self._by_origin.values() for group in self._with_last_batches(of_origin)]
        found = [one for of_shape in _by_shape(groups) for one in of_shape[: 1 if _is_job(of_shape) else None]]
        found = [one for one in found if from_ms <= one.group.first_ms < to_ms]
        kinds = ([one for one in found if _is_loop(one.group) is is_loop] for is_loop in (False, True))
        return [one for kind in kinds for one in nlargest(MAX_LISTED, kind, key=attrgetter("rank"))]

    def _with_last_batches(self, groups: list[WriteGroup]) -> Iterator[WriteGroup]:
        """`limit(100).delete()` of 201 rows ends with a query of one row, whose form has begun another group."""
        yield groups[0]
        for batches, last in pairwise(groups):
            is_script = batches.form is QueryForm.MANY_ROWS and batches.queries > 1
            is_next = not self._dropped and last.first_ms - batches.last_ms <= MAX_GAP_MS
            if is_script and is_next and last.form is QueryForm.ONE_ROW and last.rows == 1:
                batches.newest, batches.queries = last.newest, batches.queries + 1
                batches.count(last.last_index, last.last_ms, last.tables, ())
            else:
                yield last

    def _listed(self, groups: Iterable[WriteGroup]) -> list[WriteGroup]:
        ranked = ((-at, one.rank, one.group) for of_shape in _by_shape(groups) for at, one in enumerate(of_shape))
        return [group for *_, group in nlargest(self.limit, ranked, key=lambda one: one[:2])]


def _touched_rows(group: WriteGroup) -> int:
    return sum(counts[CHANGED] + counts[DELETED] for counts in group.tables.values())


def _is_loop(group: WriteGroup) -> bool:
    return group.queries > 1 and group.rows < MIN_ROWS * (group.queries - 1)


def _is_job(of_shape: list[LargeGroup]) -> bool:
    return of_shape[0].times >= ROUTINE_TIMES


def _by_shape(groups: Iterable[WriteGroup]) -> Iterator[list[LargeGroup]]:
    """Yields the large groups of each day, user and text, largest first."""
    shapes: dict[tuple[int, tuple[str, str], bool], list[WriteGroup]] = {}
    for group in groups:
        is_loop = _is_loop(group)
        if group.rows >= MIN_ROWS and _touched_rows(group) >= (MIN_LOOP_ROWS if is_loop else MIN_ROWS):
            shapes.setdefault((group.first_ms // DAY_MS, group.origin.shape, is_loop), []).append(group)
    for of_shape in shapes.values():
        times, until_ms = 0, -MAX_GAP_MS - 1
        for group in sorted(of_shape, key=attrgetter("first_ms")):  # workers on several hosts are one occasion
            times += group.first_ms - until_ms > MAX_GAP_MS
            until_ms = max(until_ms, group.last_ms)
        yield sorted((LargeGroup(group, times) for group in of_shape), key=attrgetter("rank"), reverse=True)
