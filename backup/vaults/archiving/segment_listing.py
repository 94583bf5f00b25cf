"""The archiver's in-memory listing of a vault's segments.

The lease holder adds what it writes and removes what it deletes. It lists the vault only to notice what others did:
retention, `vault sync`, a late write, or a loss. The cost of that is independent of the vault's age:

- A full listing is repeated after a time proportional to its length.
- In between, only the end of the log is listed, if the store can do that cheaply or a late write is possible.
- Segments that need no more work are forgotten until the next full listing.

Invariant: the listing only proposes work. Nothing is deleted unless a direct read shows that another segment holds it.
"""

import threading
from collections.abc import Iterable
from math import inf
from operator import attrgetter
from typing import Final

from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, decode_segment
from rewinddb.backup.vaults.format.sealing import UnknownKey, unseal
from rewinddb.backup.vaults.format.vault import NotInVault, ObjectArchived
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import UnfitArchive

REFRESH_INTERVAL_S: Final = 50.0  # shorter than a minute, so that a round each minute always refreshes
FULL_INTERVAL_S: Final = 900.0
FULL_INTERVAL_PER_SEGMENT_S: Final = 0.5
UNRANGED_INTERVAL_PER_SEGMENT_S: Final = 0.02  # for stores that can only list everything
MAX_LATE_WRITE_MS: Final = 3_600_000  # a write request cannot arrive later than this
CACHE_BYTES: Final = 40 << 20  # two merges: one that is due, and one that is not quite
CACHE_ITEM_BYTES: Final = 256  # overhead of one cached segment


class SegmentListing:
    """`add` and `segments` may be called from any thread, the other methods from one thread at a time.

    Attributes:
        damaged, undecryptable: names of the segments that could not be read.
        settled_index: segments that end before this entry need no more work.
        full_listings: how many there have been.
        is_complete: nothing has been forgotten since the last one.
    """

    def __init__(self, vault: WritableVault, seconds: MonotonicClock) -> None:
        self._vault = vault
        self._seconds = seconds
        self._lock = threading.Lock()
        self._segments: dict[str, SliceName] = {}
        self._added: dict[str, SliceName] = {}  # since the last listing began, which may have missed them
        self._cache: dict[str, bytes] = {}  # the stored bytes of the newest segments, oldest first
        self._cache_bytes = 0
        self._refresh_due_s = self._full_due_s = -inf
        self._end_index = 0  # the first entry of the newest segment at the last listing
        self._late_index = 0
        self._late_until_s = -inf
        self.damaged: set[str] = set()
        self.undecryptable: set[str] = set()
        self.settled_index = 0
        self.full_listings = 0
        self.is_complete = False

    def segments(self) -> list[SliceName]:
        """Returns the known segments in log order."""
        with self._lock:
            found = list(self._segments.values())
        return sorted(found, key=attrgetter("first_index"))

    def has(self, segment: SliceName) -> bool:
        return segment.name in self._segments

    def add(self, segment: SliceName, stored: bytes, is_final: bool = False) -> SliceName:
        """Records a segment that was just stored, and caches it unless it `is_final`. Returns it with its size."""
        sized = SliceName(segment.first_index, segment.last_index, segment.first_ms, segment.last_ms, len(stored))
        name = sized.name
        with self._lock:
            self._segments[name] = self._added[name] = sized
            self._evict(name)
            if not is_final:
                self._cache[name] = stored
                self._cache_bytes += len(stored) + CACHE_ITEM_BYTES
            while self._cache_bytes > CACHE_BYTES:
                self._evict(next(iter(self._cache)))
        return sized

    def delete(self, segments: Iterable[SliceName]) -> None:
        names = [segment.name for segment in segments]
        self._vault.delete_many(names)
        self.damaged.difference_update(names)
        with self._lock:
            for name in names:
                self._segments.pop(name, None)
                self._added.pop(name, None)
                self._evict(name)

    # -- reading

    def read_if_intact(self, segment: SliceName) -> ArchivedSegment | None:
        """Reads a segment from the vault. Returns None if it is gone, damaged or encrypted with an unknown key."""
        stored = self.fetch(segment)
        return None if stored is None else self.decode_if_intact(segment, stored)

    def take(self, segment: SliceName) -> ArchivedSegment | None:
        """Like `read_if_intact`, but uses up the copy in memory if there is one."""
        with self._lock:
            stored = self._evict(segment.name)
        return self.read_if_intact(segment) if stored is None else self.decode_if_intact(segment, stored)

    def fetch(self, segment: SliceName) -> bytes | None:
        """Returns a segment's bytes in the vault, or None if it is gone."""
        try:
            return self._vault.get_stored(segment.name)
        except NotInVault:
            self.invalidate()
            return None
        except ObjectArchived:
            self.undecryptable.add(segment.name)  # likewise intact, and left as it is
            return None

    def decode_if_intact(self, segment: SliceName, stored: bytes) -> ArchivedSegment | None:
        name = segment.name
        try:
            content = decode_segment(unseal(name, stored, self._vault.keyring), segment)
        except UnknownKey:
            self.undecryptable.add(name)
            return None
        except UnfitArchive:
            if name not in self.damaged:
                self.damaged.add(name)
                self.invalidate()  # a repair needs its neighbors, which may have been forgotten
            return None
        self.damaged.discard(name)
        return content

    # -- listing

    def invalidate(self) -> None:
        """Makes the next `refresh` list everything, because the vault differs from this listing."""
        self._refresh_due_s = self._full_due_s = -inf

    @property
    def is_invalid(self) -> bool:
        return self._full_due_s == -inf

    def watch_for_late_writes(self) -> None:
        """Includes the recent segments in each refresh for as long as an earlier writer's request may arrive."""
        if segments := self.segments():
            since_ms = max(one.last_ms for one in segments) - MAX_LATE_WRITE_MS
            self._late_index = min(one.first_index for one in segments if one.last_ms >= since_ms)
            self._late_until_s = self._seconds() + MAX_LATE_WRITE_MS / 1000

    def refresh(self) -> bool:
        """Lists as much of the vault as is due. Returns False if nothing was."""
        now_s = self._seconds()
        if now_s < self._refresh_due_s:
            return False
        is_watching = now_s < self._late_until_s
        first = min(self._end_index, self._late_index) if is_watching else self._end_index
        if now_s >= self._full_due_s:
            self.reload()
        elif (is_watching or self._vault.traits.lists_ranges) and self._list_from(first):
            self.reload()  # whatever deleted these may have deleted earlier ones too
        else:
            self._forget_before(min(self.settled_index, first) if is_watching else self.settled_index)
            self._refresh_due_s = now_s + REFRESH_INTERVAL_S
        return True

    def reload(self) -> None:
        """Lists all segments."""
        now_s = self._seconds()
        self._list_from(0)
        with self._lock:
            count = len(self._segments)
            self.damaged &= self._segments.keys()
            self.undecryptable &= self._segments.keys()
        if self._vault.traits.lists_ranges:
            interval_s = max(FULL_INTERVAL_S, count * FULL_INTERVAL_PER_SEGMENT_S)
        else:
            interval_s = max(REFRESH_INTERVAL_S, count * UNRANGED_INTERVAL_PER_SEGMENT_S)
        self._refresh_due_s, self._full_due_s = now_s + REFRESH_INTERVAL_S, now_s + interval_s
        self.full_listings += 1
        self.is_complete = True

    def _list_from(self, first_index: int) -> bool:
        """Lists the segments that begin at or after an entry. Returns whether any that were known are gone."""
        with self._lock:
            self._added.clear()
        found = list_segments(self._vault, first_index)
        listed = {one.name: one for one in found}
        with self._lock:
            listed |= self._added
            known = [name for name, one in self._segments.items() if one.first_index >= first_index]
            gone = [name for name in known if name not in listed]
            for name in gone:
                del self._segments[name]
                self._evict(name)
            self._segments |= listed
        self._end_index = found[-1].first_index if found else first_index
        return bool(gone)

    def _forget_before(self, index: int) -> None:
        index = min(index, self._end_index)  # a part that is listed again needs the merged segment that covers it
        with self._lock:
            for name in [name for name, one in self._segments.items() if one.last_index < index]:
                del self._segments[name]
                self.is_complete = False

    def _evict(self, name: str) -> bytes | None:
        stored = self._cache.pop(name, None)
        if stored is not None:
            self._cache_bytes -= len(stored) + CACHE_ITEM_BYTES
        return stored
