"""Stores the key filters (`key_filters`) of merged and large segments, and deletes those whose segment is gone.

A filter only saves readers work, so one that a crash or an outage prevents is not written later.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from rewinddb.backup.vaults.archiving.segment_listing import SegmentListing
from rewinddb.backup.vaults.archiving.write_guard import WriteGuard
from rewinddb.backup.vaults.format.key_filters import FILTERS, build_filter, filter_name
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName
from rewinddb.backup.vaults.format.sealing import seal
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive

MAX_QUEUED: Final = 10_000


class FilterWriter:
    """`enqueue` may be called from any thread. The other methods block."""

    def __init__(self, vault: WritableVault, listing: SegmentListing, guard: WriteGuard) -> None:
        self._vault = vault
        self._listing = listing
        self._guard = guard
        self._queued: deque[SliceName] = deque(maxlen=MAX_QUEUED)
        self._cleaned_listing = 0

    def enqueue(self, segment: SliceName) -> None:
        """Requests the filter of a segment that is too large to be merged."""
        self._queued.append(segment)

    def write(self, segment: SliceName, content: ArchivedSegment) -> None:
        """The caller must have verified the lease."""
        name = filter_name(segment)
        stored = seal(name, build_filter(content), self._vault.keyring, self._vault.level).stored
        try:
            self._vault.put_stored(name, stored, sync_directory=False, is_new=True)
        except UnfitArchive:  # that of a segment that was damaged and has been written again
            self._vault.delete(name)
            self._vault.put_stored(name, stored, sync_directory=False, is_new=True)

    def write_queued(self, should_yield: Callable[[], bool]) -> None:
        if self._queued:
            self._guard.verify()
        for _ in range(len(self._queued)):
            if should_yield():
                return
            segment = self._queued.popleft()
            if (content := self._listing.take(segment)) is not None:
                self.write(segment, content)

    def remove_orphans(self) -> None:
        """Once after each full listing, deletes the filters of segments that were merged again or have expired."""
        if self._listing.full_listings == self._cleaned_listing or not self._listing.is_complete:
            return
        needed = set(map(filter_name, self._listing.segments()))
        if orphans := [name for name, _ in self._vault.names(FILTERS) if name not in needed]:
            self._guard.verify()
            self._vault.delete_many(orphans)
        self._cleaned_listing = self._listing.full_listings
