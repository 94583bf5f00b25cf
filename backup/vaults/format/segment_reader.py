"""Reads archived segments while compaction replaces them.

A reader works from a listing that may be hours old. By then a small segment may have been merged and deleted, and a
merged segment that was not yet verified may be damaged. In both cases other segments hold the same entries.
"""

import threading
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final

from rewinddb.backup.vaults.format.entries import StoredEntry
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, entry_times
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import list_segments, read_segment
from rewinddb.model.errors import UnfitArchive

MAX_LISTINGS: Final = 3  # per segment: its replacement may be replaced too


class SegmentReader:
    """Reads the segments of one vault. Thread-safe."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._lock = threading.Lock()
        self._listed: Sequence[SliceName] = ()
        self._reached: list[int] = []  # the highest last index up to each position of `_listed`
        self._held: tuple[SliceName, ArchivedSegment] | None = None  # a merged segment replaces many reads in a row

    def read(self, segment: SliceName) -> ArchivedSegment:
        """Returns a segment's entries. Raises the error of its own object if no others hold them."""
        try:
            return read_segment(self._vault, segment)
        except NotInVault, UnfitArchive:
            if (found := self.read_elsewhere(segment)) is None:
                raise
            return found

    def read_elsewhere(self, segment: SliceName) -> ArchivedSegment | None:
        """Returns a segment's entries from the other segments, or None if they lack any."""
        with self._lock:
            for _ in range(MAX_LISTINGS):
                if (found := self._assemble(segment)) is not None:
                    return found
                if (listed := list_segments(self._vault)) == self._listed:
                    return None
                self._listed, self._reached = listed, list(accumulate((one.last_index for one in listed), max))
            return self._assemble(segment)

    def _assemble(self, segment: SliceName) -> ArchivedSegment | None:
        entries: list[StoredEntry] = []
        clusters = set()
        while (index := segment.first_index + len(entries)) <= segment.last_index:
            part = self._read_from(index, segment)
            if part is None:
                return None
            first = part.entries[0].log_index
            entries += part.entries[index - first : segment.last_index + 1 - first]
            clusters.add(part.cluster_id)
        # In a forked vault, another history has the same indexes, but with other timestamps.
        is_same = max([segment.first_ms, *entry_times(entries)]) == segment.last_ms
        return ArchivedSegment(clusters.pop(), entries) if is_same and len(clusters) == 1 else None

    def _read_from(self, index: int, replaced: SliceName) -> ArchivedSegment | None:
        """Returns an intact segment other than `replaced` that holds the entry."""
        at = bisect_right(self._listed, index, key=lambda one: one.first_index)
        start = bisect_right(self._reached, index - 1)
        holders = [one for one in self._listed[start:at] if one.last_index >= index and one.name != replaced.name]
        if self._held is not None and self._held[0] in holders:
            return self._held[1]
        for holder in sorted(holders, key=lambda one: -one.last_index):
            with suppress(NotInVault, UnfitArchive):
                self._held = (holder, read_segment(self._vault, holder))
                return self._held[1]
        return None
