"""Finds gaps and overlaps among archived segments, from their names alone."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rewinddb.backup.vaults.manifest import SliceName


def gaps_between(segments: Iterable[SliceName]) -> Iterator[tuple[SliceName, int, int]]:
    """Yields (preceding segment, first entry, last entry) for each gap between segments."""
    before: SliceName | None = None
    for segment in sorted(segments, key=lambda segment: (segment.first_index, -segment.last_index)):
        if before is not None and segment.first_index > before.last_index + 1:
            yield before, before.last_index + 1, segment.first_index - 1
        if before is None or segment.last_index > before.last_index:
            before = segment


def covered_segments(segments: Iterable[SliceName]) -> dict[str, SliceName]:
    """Maps the name of each segment that is contained in another to the containing segment."""
    covered: dict[str, SliceName] = {}
    cover: SliceName | None = None
    for segment in sorted(segments, key=lambda segment: (segment.first_index, -segment.last_index)):
        if cover is not None and segment.last_index <= cover.last_index:
            covered[segment.name] = cover
        else:
            cover = segment
    return covered
