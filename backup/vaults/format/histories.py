"""Detects a forked log in a vault that two servers wrote to, and separates the histories.

With one writer at a time, archived segments are consecutive, and any that overlap (as after a merge) hold equal
entries. Where they differ, the log has forked and each later entry belongs to one of several histories. Entries are
assigned by content, then by `raft_term`, which never decreases within a history, and finally by time.

Segments are read only if their names are inconclusive, so a healthy vault needs no reads.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import pairwise
from typing import Final

from msgspec import Struct

from rewinddb.backup.vaults.format.manifest import ArchivedSegment, ImageManifest, SliceName, merged_name
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.model.errors import UnfitArchive

ID_BYTES: Final = 4
ReadSegment = Callable[[SliceName], ArchivedSegment]


class LogHistory(Struct, frozen=True):
    """One branch of a forked log. `after_index` is the last common entry, `forked_ms` the time of the next."""

    history: str
    after_index: int
    forked_ms: int
    last_index: int
    last_ms: int
    segments: tuple[SliceName, ...]
    images: tuple[ImageManifest, ...]

    def describe(self, own: str) -> str:
        """Returns a one-line summary. `own` is the formatted time of its last entry."""
        newest = max((image for image in self.images), key=lambda image: image.log_index, default=None)
        has_own = newest is not None and newest.log_index > self.after_index
        image = f", newest base backup {newest.image}" if newest is not None and has_own else ""
        return f"{self.history}: entries {self.after_index + 1} to {self.last_index}, until {own}{image}"


@dataclass(slots=True)
class _Branch:
    segments: list[SliceName]
    end: int
    entries: dict[int, tuple[int, bytes]] = field(default_factory=dict)  # index -> raft_term, hash

    @property
    def raft_term(self) -> int:
        return self.entries[self.end][0] if self.end in self.entries else 0

    def add_slice(self, segment: SliceName, entries: dict[int, tuple[int, bytes]]) -> None:
        if segment.last_index > self.end or segment.first_index <= self.segments[-1].first_index:
            self.segments.append(segment)
        self.entries.update(entries)
        self.end = max(self.end, segment.last_index)


def find_histories(
    images: Sequence[ImageManifest], segments: Sequence[SliceName], read: ReadSegment
) -> tuple[LogHistory, ...]:
    """Returns the histories of a forked log, or () if there is no fork. Propagates errors of `read`."""
    groups = list(_overlapping(segments))
    known: dict[str, dict[int, tuple[int, bytes]]] = {}

    def entries_of(segment: SliceName) -> dict[int, tuple[int, bytes]]:
        if segment.name not in known:
            try:
                entries = read(segment).entries
            except NotInVault, UnfitArchive:  # merged since the listing, or damaged (reported elsewhere)
                entries = ()
            known[segment.name] = {
                index: (term, blake2b(data, digest_size=16).digest()) for index, term, _, data in entries
            }
        return known[segment.name]

    for at, group in enumerate(groups):
        if not _is_merge(group) and _differ(map(entries_of, group)):
            common = [segment for earlier in groups[:at] for segment in earlier]
            rest = [segment for later in groups[at:] for segment in later]
            return _build_histories(images, _branches(common, rest, entries_of))
    return ()


def conflicting_groups(segments: Iterable[SliceName]) -> Iterator[list[SliceName]]:
    """Yields the groups of overlapping segments that a merge does not explain."""
    return (group for group in _overlapping(segments) if not _is_merge(group))


def _overlapping(segments: Iterable[SliceName]) -> Iterable[list[SliceName]]:
    """Yields the segments in order, in groups that overlap."""
    group: list[SliceName] = []
    end = 0
    for segment in sorted(segments, key=lambda segment: (segment.first_index, segment.last_index, segment.first_ms)):
        if group and segment.first_index > end:
            yield group
            group = []
        group.append(segment)
        end = max(end, segment.last_index)
    if group:
        yield group


def _is_merge(group: Sequence[SliceName]) -> bool:
    """Whether the names show a single segment, or a merged segment and its parts."""
    if len(group) == 1:
        return True
    whole = max(group, key=lambda segment: (segment.last_index - segment.first_index, segment.name))
    parts = [segment for segment in group if segment is not whole]
    follow = all(after.first_index == before.last_index + 1 for before, after in pairwise(parts))
    return follow and merged_name(parts).name == whole.name


def _differ(parts: Iterable[dict[int, tuple[int, bytes]]]) -> bool:
    seen: dict[int, tuple[int, bytes]] = {}
    return any(seen.setdefault(index, entry) != entry for part in parts for index, entry in part.items())


def _branches(
    common: list[SliceName], rest: Sequence[SliceName], entries_of: Callable[[SliceName], dict[int, tuple[int, bytes]]]
) -> list[_Branch]:
    branches: list[_Branch] = []
    for segment in rest:
        entries = entries_of(segment)
        if not entries:
            continue
        first, raft_term = segment.first_index, entries[segment.first_index][0]
        same = [
            branch
            for branch in branches
            if first <= branch.end
            and all(branch.entries.get(index, entry) == entry for index, entry in entries.items())
        ]
        following = [branch for branch in branches if first > branch.end and raft_term >= branch.raft_term]
        if same:
            same[0].add_slice(segment, entries)
        elif following:  # prefer the branch that ends just before it, in the same raft_term, closest in time
            best = min(
                following,
                key=lambda one: (
                    first - one.end,
                    raft_term - one.raft_term,
                    abs(segment.first_ms - one.segments[-1].last_ms),
                ),
            )
            best.add_slice(segment, entries)
        else:
            branches.append(_fork(branches, common, segment, entries))
    return branches


def _fork(
    branches: Sequence[_Branch], common: list[SliceName], segment: SliceName, entries: dict[int, tuple[int, bytes]]
) -> _Branch:
    """Creates a branch that diverges from an existing one just before `segment`."""
    before = segment.first_index - 1
    first = entries[segment.first_index]

    def distance(branch: _Branch) -> tuple[bool, bool, int, int]:
        """Ranks a branch as parent (lower is better) by first entry, then raft_term, then time."""
        terms = first[0] - branch.entries[before][0]
        last_ms = next(one.last_ms for one in branch.segments if one.last_index >= before)
        return branch.entries.get(before + 1) != first, terms < 0, terms, abs(segment.first_ms - last_ms)

    parent = min((one for one in branches if before in one.entries), key=distance, default=None)
    segments = common if parent is None else [one for one in parent.segments if one.last_index <= before]
    shared = {} if parent is None else {index: entry for index, entry in parent.entries.items() if index <= before}
    return _Branch([*segments, segment], segment.last_index, {**shared, **entries})


def _build_histories(images: Sequence[ImageManifest], branches: Sequence[_Branch]) -> tuple[LogHistory, ...]:
    forks = {id(one): [_first_difference(one, other) for other in branches if other is not one] for one in branches}
    after = min(min(differences) for differences in forks.values()) - 1
    forked_ms = min(segment.first_ms for one in branches for segment in one.segments if segment.last_index > after)
    owner = {image.image: min(branches, key=lambda one: _distance(image, one)) for image in images}
    return tuple(
        LogHistory(
            _name(one, max(forks[id(one)])),
            after,
            forked_ms,
            one.end,
            max(segment.last_ms for segment in one.segments),
            tuple(one.segments),
            tuple(image for image in images if image.log_index <= after or owner[image.image] is one),
        )
        for one in branches
    )


def _first_difference(one: _Branch, other: _Branch) -> int:
    shared = sorted(one.entries.keys() & other.entries.keys())
    return next((index for index in shared if one.entries[index] != other.entries[index]), min(one.end, other.end) + 1)


def _distance(image: ImageManifest, branch: _Branch) -> tuple[bool, int]:
    """Ranks a branch as the owner of a base backup (lower is better) by raft_term, then time."""
    entry = branch.entries.get(image.log_index)
    raft_term = branch.raft_term if entry is None else entry[0]
    nearest = min(branch.segments, key=lambda segment: abs(segment.last_index - image.log_index))
    return raft_term != image.raft_term, abs(nearest.last_ms - image.time_ms)


def _name(branch: _Branch, index: int) -> str:
    raft_term, digest = branch.entries.get(index, branch.entries[branch.end])
    return blake2b(b"%d %d " % (index, raft_term) + digest, digest_size=ID_BYTES).hexdigest()
