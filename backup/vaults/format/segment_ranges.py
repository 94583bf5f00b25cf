"""Finds gaps and overlaps among archived segments, from their names alone."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import inf

from rewinddb.backup.vaults.format.manifest import SliceName


class IndexRanges:
    """A set of log indexes. It iterates as (first, last) ranges, in order, with gaps between them."""

    def __init__(self, ranges: Iterable[tuple[int, int]]) -> None:
        self._ranges: list[tuple[int, int]] = []
        self.last = 0
        for first, last in sorted(one for one in ranges if one[0] <= one[1]):
            is_joined = bool(self._ranges) and first <= self.last + 1
            self.last = max(self.last, last)
            self._ranges.append((self._ranges.pop()[0] if is_joined else first, self.last))

    @classmethod
    def of(cls, segments: Iterable[SliceName]) -> IndexRanges:
        return cls((segment.first_index, segment.last_index) for segment in segments)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(self._ranges)

    def __contains__(self, index: int) -> bool:
        return self.reach(index - 1) >= index

    def reach(self, index: int) -> int:
        """Returns the last index that follows `index` without a gap, or `index` itself."""
        at = bisect_right(self._ranges, (index + 1, inf))
        return max(index, self._ranges[at - 1][1]) if at else index

    def after(self, index: int) -> int | None:
        """Returns the lowest index above `index`, if there is one."""
        at = bisect_right(self._ranges, index, key=lambda one: one[1])
        return max(self._ranges[at][0], index + 1) if at < len(self._ranges) else None

    def between(self, first: int, last: int) -> IndexRanges:
        return IndexRanges((max(low, first), min(high, last)) for low, high in self)

    def gaps(self, first: int, last: int) -> list[tuple[int, int]]:
        held = [(0, first - 1), *self.between(first, last), (last + 1, 0)]
        return [(end + 1, begin - 1) for (_, end), (begin, _) in pairwise(held) if end + 1 < begin]


def gaps_between(segments: Iterable[SliceName]) -> list[tuple[SliceName, int, int]]:
    """Returns (preceding segment, first entry, last entry) for each gap between segments."""
    ends = {segment.last_index: segment for segment in outermost(segments)}
    gaps = IndexRanges.of(ends.values()).gaps(min(ends, default=1), max(ends, default=0))
    return [(ends[first - 1], first, last) for first, last in gaps]


def outermost(segments: Iterable[SliceName]) -> list[SliceName]:
    """Returns, in log order, the segments that no other one contains."""
    return [segment for segment, _ in group_by_cover(segments)]


def group_by_cover(segments: Iterable[SliceName]) -> list[tuple[SliceName, list[SliceName]]]:
    """Returns, in log order, each segment that no other one contains, with the segments that it contains."""
    groups: list[tuple[SliceName, list[SliceName]]] = []
    for segment in sorted(segments, key=lambda segment: (segment.first_index, -segment.last_index)):
        if groups and segment.last_index <= groups[-1][0].last_index:
            groups[-1][1].append(segment)
        else:
            groups.append((segment, []))
    return groups


def covered_segments(segments: Iterable[SliceName]) -> dict[str, SliceName]:
    """Maps the name of each segment that is contained in another to the containing segment."""
    return {part.name: cover for cover, parts in group_by_cover(segments) for part in parts}
