"""Finds gaps and overlaps among archived segments, from their names alone."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rewinddb.backup.vaults.format.manifest import SliceName


def gaps_between(segments: Iterable[SliceName]) -> Iterator[tuple[SliceName, int, int]]:
    """Yields (preceding segment, first entry, last entry) for each gap between segments."""
    before: SliceName | None = None
    for segment in sorted(segments, key=lambda segment: (segment.first_index, -segment.last_index)):
        if before is not None and segment.first_index > before.last_index + 1:
            yield before, before.last_index + 1, segment.first_index - 1
        if before is None or segment.last_index > before.last_index:
            before = segment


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
