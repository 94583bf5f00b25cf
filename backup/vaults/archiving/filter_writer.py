"""Stores the key filters (`key_filters`) of merged and large segments, and deletes those whose segment is gone.

Filters and query summaries that are missing, as after a crash or an upgrade, are written later, a few in each round.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from rewinddb.backup.vaults.archiving.compaction_plan import is_large
from rewinddb.backup.vaults.archiving.segment_listing import SegmentListing
from rewinddb.backup.vaults.archiving.write_guard import WriteGuard
from rewinddb.backup.vaults.format.key_filters import FILTERS, build_filters, filter_name, summary_name
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName
from rewinddb.backup.vaults.format.sealing import seal
from rewinddb.backup.vaults.format.segment_ranges import outermost
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive

MAX_QUEUED: Final = 10_000
LATE_PER_ROUND: Final = 8


class FilterWriter:
    """`enqueue` may be called from any thread. The other methods block."""

    def __init__(self, vault: WritableVault, listing: SegmentListing, guard: WriteGuard) -> None:
        self._vault = vault
        self._listing = listing
        self._guard = guard
        self._queued: deque[SliceName] = deque(maxlen=MAX_QUEUED)
        self._late: list[SliceName] = []  # oldest first
        self._existing: set[str] = set()  # their filters, which a locked store would refuse to replace
        self._cleaned_listing = 0

    def enqueue(self, segment: SliceName) -> None:
        """Requests the filter of a segment that is too large to be merged."""
        self._queued.append(segment)

    def write(self, segment: SliceName, content: ArchivedSegment) -> None:
        """The caller must have verified the lease."""
        for name, built in build_filters(segment, content).items():
            if name not in self._existing:
                self._put(name, built)

    def _put(self, name: str, content: bytes) -> None:
        stored = seal(name, content, self._vault.keyring, self._vault.level).stored
        try:
            self._vault.put_stored(name, stored, sync_directory=False, is_new=True)
        except UnfitArchive:  # that of a segment that was damaged and has been written again
            self._vault.delete(name)
            self._vault.put_stored(name, stored, sync_directory=False, is_new=True)

    def write_queued(self, should_yield: Callable[[], bool]) -> None:
        while self._late and len(self._queued) < LATE_PER_ROUND:
            self._queued.append(self._late.pop())
        if self._queued:
            self._guard.verify()
        for _ in range(len(self._queued)):
            if should_yield():
                return
            segment = self._queued.popleft()
            if (content := self._listing.take(segment)) is not None:
                self.write(segment, content)

    def remove_orphans(self) -> None:
        """Once after each full listing, deletes the filters of segments that are gone, and notes the missing ones."""
        if self._listing.full_listings == self._cleaned_listing or not self._listing.is_complete:
            return
        segments, stored = self._listing.segments(), {name for name, _ in self._vault.names(FILTERS)}
        lacking = (one for one in outermost(segments) if summary_name(one) not in stored)
        self._late = [one for one in lacking if is_large(one) or filter_name(one) in stored]
        self._existing = stored.intersection(map(filter_name, self._late))
        self._late = sorted(set(self._late).difference(self._queued.copy()), key=lambda one: one.first_index)
        if orphans := sorted(stored.difference(map(filter_name, segments), map(summary_name, segments))):
            self._guard.verify()
            self._vault.delete_many(orphans)
        self._cleaned_listing = self._listing.full_listings
