"""Merges small segments into large ones, as `compaction_plan` chooses them, and deletes their parts later.

Invariant: the log in the vault is contiguous after every request. A part is deleted only right after the merged segment
was read from the vault and found to hold the same entries. Until then, readers fall back on the parts if the merged
segment is damaged; afterwards, on the merged segment if their listing is old (`segment_reader`).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Final, NamedTuple

from rewinddb.backup.vaults.archiving.compaction_plan import LARGE_BYTES, Run, due_merges, find_runs, is_large
from rewinddb.backup.vaults.archiving.filter_writer import FilterWriter
from rewinddb.backup.vaults.archiving.segment_listing import SegmentListing
from rewinddb.backup.vaults.archiving.write_guard import WriteGuard
from rewinddb.backup.vaults.format.entries import StoredEntry
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment, merged_name
from rewinddb.backup.vaults.format.sealing import digest, seal
from rewinddb.backup.vaults.format.segment_ranges import group_by_cover
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import is_truncated
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import UnfitArchive

REMOVAL_DELAY_S: Final = 600.0  # most readers that listed the parts have finished by then
ROUND_S: Final = 30.0  # a backlog is merged in rounds, so that repairs need not wait for all of it
MAX_CONTENT_BYTES: Final = 32 << 20  # of a merged segment in memory; readers hold several
ENTRY_BYTES: Final = 128  # overhead of one entry in memory


class HistoryMismatch(UnfitArchive):
    """The vault holds a different log history from this server's."""


@dataclass(eq=False, repr=False)
class Compactor:
    """Compacts the log of one vault. All methods block."""

    vault: WritableVault
    listing: SegmentListing
    guard: WriteGuard
    filters: FilterWriter
    cluster_id: str
    seconds: MonotonicClock

    def __post_init__(self) -> None:
        self._parts = _CoveredParts(self.listing, self.guard, self.seconds, merge_again=self._merge)
        self._oversized: set[SliceName] = set()  # small in the vault, but too large in memory to be merged again
        self._rejected: set[str] = set()  # names of merges that must not be made

    def compact(self, last_index: float, should_yield: Callable[[], bool]) -> SliceName | None:
        """Does what is due among the segments up to an entry. Returns the last segment that it merged, if any."""
        until_s, merged = self.seconds() + ROUND_S, None

        def should_stop() -> bool:
            return self.listing.is_invalid or self.seconds() >= until_s or should_yield()

        self._parts.remove_due(self._usable(), should_stop)
        oversized_bytes = float("inf")  # once one is found, others of about its size are not even fetched

        def is_final(segment: SliceName) -> bool:
            return is_large(segment) or segment in self._oversized or segment.stored_bytes >= oversized_bytes

        while True:
            settled = self.listing.settled_index
            segments = [one for one in self._usable() if settled <= one.last_index <= last_index]
            runs = find_runs(segments, is_final)
            groups = [group for run in runs for group in due_merges(run)]
            groups = [group for group in groups if merged_name(group).name not in self._rejected]
            if not groups:
                self._settle(runs, segments[-1:])
                return merged
            for group in groups:
                if should_stop():
                    return merged
                if (result := self._merge(group)) is not None:
                    merged = result
                elif sizes := [one.stored_bytes for one in group if one in self._oversized]:
                    oversized_bytes = min(sizes) / 2
                    break

    def _usable(self) -> list[SliceName]:
        unreadable = self.listing.damaged | self.listing.undecryptable
        segments = [one for one in self.listing.segments() if not is_truncated(one)]
        return [one for one in segments if one.name not in unreadable] if unreadable else segments

    def _settle(self, runs: list[Run], newest: list[SliceName]) -> None:
        """Records that only the parts that await deletion, their runs and the last run may need more work."""
        waiting = [run for run in runs if self._parts.may_remove(chain(*run.parts.values()))]
        growing = [run for run in runs[-1:] if not run.is_closed]
        unsettled = [*(run.segments[0] for run in waiting + growing), *self._parts.waiting, *newest]
        index = min((one.first_index for one in unsettled), default=self.listing.settled_index)
        self.listing.settled_index = index
        self._oversized = {one for one in self._oversized if one.last_index >= index}

    # -- merging

    def _merge(self, group: Sequence[SliceName]) -> SliceName | None:
        """Merges as many of the first segments as fit in memory. Returns None if one must be left out."""
        if not self.vault.exists(group[0].name):  # expired, oldest first; its copy in memory must not bring it back
            self.listing.invalidate()
            return None
        parts: list[ArchivedSegment] = []
        size = 0
        for segment in group:
            part = self.listing.take(segment)
            if part is None:
                return None
            part_size = sum(len(data) + ENTRY_BYTES for _, _, _, data in part.entries)
            if part_size > MAX_CONTENT_BYTES // 2:
                self._oversized.add(segment)
                return None
            if size + part_size > MAX_CONTENT_BYTES:
                break
            parts.append(part)
            size += part_size
        if any(part.cluster_id != self.cluster_id for part in parts):
            raise HistoryMismatch(f"The vault {self.vault.url} holds segments of another cluster's log.")
        name = merged_name(group[: len(parts)]).name
        # raft_term never decreases, so otherwise two servers wrote these (see `histories`).
        is_one_log = all(after.entries[0][1] >= before.entries[-1][1] for before, after in pairwise(parts))
        if not is_one_log or name in self.listing.undecryptable:
            self._rejected.add(merged_name(group).name)
            return None
        merged = self._store(group[: len(parts)], [entry for part in parts for entry in part.entries])
        if size > MAX_CONTENT_BYTES // 2:
            self._oversized.add(merged)
        return merged

    def _store(self, group: Sequence[SliceName], entries: list[StoredEntry]) -> SliceName:
        merged, vault = merged_name(group), self.vault
        content = ArchivedSegment(self.cluster_id, entries)
        sealed = seal(merged.name, encode_segment(content), vault.keyring, vault.level, is_log=True)
        self.guard.verify()
        if self.listing.has(merged):
            self.listing.delete([merged])  # it is damaged, or its parts would not have been chosen
        try:
            vault.put_stored(merged.name, sealed.stored, is_new=True)
        except (VaultUnavailable, UnfitArchive) as error:
            self.listing.invalidate()  # it may exist now, or someone else has written it
            raise VaultUnavailable(f"Could not store a merged segment. {error}") from error
        self._parts.on_merged(merged, sealed.sha256, group)
        merged = self.listing.add(merged, sealed.stored, is_final=len(sealed.stored) >= LARGE_BYTES)
        self.filters.write(merged, content)
        return merged


class _OwnMerge(NamedTuple):
    """What this process has stored. While the vault returns the same bytes, these parts need no comparison."""

    sha256: str
    parts: frozenset[SliceName]


@dataclass(eq=False, repr=False)
class _CoveredParts:
    """Deletes the segments that a merged one covers. `merge_again` replaces a damaged cover from its parts.

    A part waits for REMOVAL_DELAY_S. It is then deleted if its cover holds its entries, and kept if they differ.
    """

    listing: SegmentListing
    guard: WriteGuard
    seconds: MonotonicClock
    merge_again: Callable[[Sequence[SliceName]], object]

    def __post_init__(self) -> None:
        self.waiting: dict[SliceName, float] = {}  # with the time at which each was first seen to be covered
        self._kept: set[SliceName] = set()
        self._own: dict[str, _OwnMerge] = {}  # by the name of the cover

    def on_merged(self, cover: SliceName, sha256: str, parts: Sequence[SliceName]) -> None:
        self._own[cover.name] = _OwnMerge(sha256, frozenset(parts))
        self.waiting |= dict.fromkeys(parts, self.seconds())

    def may_remove(self, parts: Iterable[SliceName]) -> bool:
        """Whether any of these parts may still be deleted."""
        return not self._kept.issuperset(parts)

    def remove_due(self, segments: list[SliceName], should_stop: Callable[[], bool]) -> None:
        """Forgets what is no longer among the vault's `segments`, and deletes the parts that have waited."""
        now_s = self.seconds()
        groups = [(cover, parts) for cover, parts in group_by_cover(segments) if parts]
        covered = [part for _, parts in groups for part in parts]
        self._kept.intersection_update(covered)
        self.waiting = {part: self.waiting.get(part, now_s) for part in covered if part not in self._kept}
        self._own = {cover.name: self._own[cover.name] for cover, _ in groups if cover.name in self._own}
        for cover, parts in groups:
            due = [part for part in parts if now_s - self.waiting.get(part, now_s) >= REMOVAL_DELAY_S]
            if due and not should_stop():
                self._remove_covered(cover, due)

    def _remove_covered(self, cover: SliceName, parts: list[SliceName]) -> None:
        stored = self.listing.fetch(cover)
        content = None if stored is None else self.listing.decode_if_intact(cover, stored)
        if stored is None or content is None:  # the parts are the only readable copy
            if cover.name in self.listing.damaged and _add_up_to(parts, cover):
                self.merge_again(parts)
            return
        own = self._own.get(cover.name)
        known = own.parts if own is not None and own.sha256 == digest(stored) else ()
        held = [part for part in parts if part in known or self._is_held_by(part, content)]
        if held:
            self.guard.verify()
            self.listing.delete(held)
        for part in held:
            self.waiting.pop(part, None)

    def _is_held_by(self, segment: SliceName, cover: ArchivedSegment) -> bool:
        """Compares a part with its merged segment. One that differs came from another server and is kept."""
        part = self.listing.read_if_intact(segment)
        if part is None:
            return False
        start = segment.first_index - cover.entries[0][0]
        if cover.entries[start : start + len(part.entries)] == part.entries:
            return True
        self._kept.add(segment)
        return False


def _add_up_to(parts: Sequence[SliceName], whole: SliceName) -> bool:
    is_contiguous = all(after.first_index == before.last_index + 1 for before, after in pairwise(parts))
    return is_contiguous and merged_name(parts).name == whole.name
