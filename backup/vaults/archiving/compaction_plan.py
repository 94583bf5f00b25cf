"""Chooses the segments to merge. It needs only their names and sizes, so every server continues where another stopped.

A merge must yield a large segment, which is never merged again, or one that is 30 times its largest part. So segments
grow by levels (at 1 KB/s: seconds, minutes, an hour), and each byte is written once per level. A segment is not merged
again until its own parts are deleted: readers recognize a merged segment and its parts by their names (`histories`).
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.segment_ranges import group_by_cover

LARGE_BYTES: Final = 2 << 20
MERGED_BYTES: Final = 16 << 20
MIN_MERGE_SEGMENTS: Final = 60
MAX_MERGE_SEGMENTS: Final = 600


@dataclass(slots=True)
class Run:
    """Consecutive small segments. It `is_closed` if a large one follows, so that it cannot grow."""

    segments: list[SliceName] = field(default_factory=list)
    parts: dict[SliceName, list[SliceName]] = field(default_factory=dict)  # of those that still have any
    is_closed: bool = False


def is_large(segment: SliceName) -> bool:
    return segment.stored_bytes >= LARGE_BYTES


def find_runs(segments: Sequence[SliceName], is_final: Callable[[SliceName], bool] = is_large) -> list[Run]:
    """Returns the runs among the segments that no other one covers."""
    runs: list[Run] = []
    for segment, parts in group_by_cover(segments):
        follows = bool(runs) and runs[-1].segments[-1].last_index + 1 == segment.first_index
        if is_final(segment):
            if follows:
                runs[-1].is_closed = True
            continue
        if not follows:
            runs.append(Run())
        runs[-1].segments.append(segment)
        if parts:
            runs[-1].parts[segment] = parts
    return runs


def due_merges(run: Run) -> Iterator[list[SliceName]]:
    """Yields the groups of a run's segments that are worth merging."""
    for ready in _split_at(run.segments, run.parts):
        group: list[SliceName] = []
        size = 0
        for segment in ready:
            if size + segment.stored_bytes > MERGED_BYTES:
                yield group
                group, size = [], 0
            elif len(group) == MAX_MERGE_SEGMENTS:
                yield from list(_growing(group)) or [group]
                group, size = [], 0
            group.append(segment)
            size += segment.stored_bytes
        if run.is_closed and not run.parts and len(group) > 1:
            yield group
        else:
            yield from _growing(group)


def _split_at(segments: Sequence[SliceName], separators: Collection[SliceName]) -> Iterator[Sequence[SliceName]]:
    start = 0
    for at, segment in enumerate(segments):
        if segment in separators:
            yield segments[start:at]
            start = at + 1
    yield segments[start:]


def _growing(segments: list[SliceName]) -> Iterator[list[SliceName]]:
    """Yields the long groups in which no segment is of a higher level than the rest."""
    pending = [segments]
    while pending:
        group = pending.pop()
        if len(group) < MIN_MERGE_SEGMENTS:
            continue
        sizes = [one.stored_bytes for one in group]
        if sum(sizes) >= max(sizes) * MIN_MERGE_SEGMENTS // 2:
            yield group
        else:
            at = sizes.index(max(sizes))
            pending += [group[at + 1 :], group[:at]]
