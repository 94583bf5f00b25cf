"""Archives the WAL to one vault as segments.

A segment counts as archived only after it has been read back from the vault, and the lease was held before and after it
was written. On a remote store these are its four requests. Other checks are made only if something is in doubt.

    begin ──┬─► ship, ship, mark, ship ...    (one thread, which also renews the lease)
            └─► remove_late, mend, merge      (another, periodically)

The two threads share only the `SegmentListing`, and neither waits for the other's requests.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from rewinddb.backup.vaults.archiving.compaction import Compactor
from rewinddb.backup.vaults.archiving.compaction_plan import is_large
from rewinddb.backup.vaults.archiving.filter_writer import FilterWriter
from rewinddb.backup.vaults.archiving.lease import WriterLease
from rewinddb.backup.vaults.archiving.lease_tokens import IDLE_RENEW_INTERVAL_S, RENEW_INTERVAL_S
from rewinddb.backup.vaults.archiving.log_repair import LogRepair
from rewinddb.backup.vaults.archiving.resumption import ArchivedLog, WalLog, check_continues
from rewinddb.backup.vaults.archiving.segment_listing import SegmentListing
from rewinddb.backup.vaults.archiving.segment_writer import seal_records, store_segment
from rewinddb.backup.vaults.archiving.write_guard import WriteGuard
from rewinddb.backup.vaults.format.access import prepare_for_writing
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.sealing import UnknownKey, seal
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import (
    MARKS,
    MAX_MARKS,
    expired_index,
    list_marks,
    list_segments,
    mark_name,
)
from rewinddb.backup.vaults.format.writable import DeletionRefused, WritableVault
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import UnfitArchive
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import Record

SEGMENT_BYTES: Final = 4 << 20


class LastSegmentMissing(VaultUnavailable):
    """The newest segment has disappeared from the vault, so the archived position must be determined again."""

    def __init__(self, vault: Vault, index: int) -> None:
        super().__init__(
            f"The vault {vault.url} no longer holds the log up to entry {index}: it was replaced by an older copy, or "
            "files were deleted. The log that this server still has is archived again."
        )


@dataclass(frozen=True, slots=True)
class ShippedSegment:
    """A segment that has been stored and read back."""

    last_index: int
    last_ms: int
    stored_bytes: int


@dataclass(eq=False, repr=False)
class Shipper:
    """Archives the log to one vault. All methods block.

    A call that raises VaultUnavailable can be retried without loss or duplication. After VaultMissing, call `begin`
    again, because the vault may return with less than it had.

    Args:
        clock_ms: wall clock.
        seconds: monotonic clock.
        lease: checked before each write.
        repair_tail: reads the WAL for `mend` and `remove_late`, if they run in another thread.
    """

    vault: WritableVault
    tail: LogTail
    cluster_id: str
    clock_ms: Callable[[], int]
    seconds: MonotonicClock
    slice_bytes: int = SEGMENT_BYTES
    lease: WriterLease | None = None
    repair_tail: LogTail | None = None

    def __post_init__(self) -> None:
        self._guard = guard = WriteGuard(self.vault, self.lease)
        self._listing = listing = SegmentListing(self.vault, self.seconds)
        self._filters = FilterWriter(self.vault, listing, guard)
        self._compactor = Compactor(self.vault, listing, guard, self._filters, self.cluster_id, self.seconds)
        self._repair = LogRepair(
            self.vault, listing, guard, self.repair_tail or self.tail, self.cluster_id, self.slice_bytes
        )
        self._in_flight: tuple[SliceName, bytes] | None = None  # sealed, and possibly stored already
        self.last_mark: IdleMark | None = None
        self._damaged: list[SliceName] = []  # segments at the end, to write again
        self._last: SliceName | None = None  # the segment that contains `shipped_index`
        self._has_begun = False
        self._is_in_doubt = True  # the vault's end may differ from what this process wrote
        self._mark_refusal = self._log_refusal = ""  # why the store did not delete the last of these objects
        self._refused_listing = 0  # `full_listings` at the time of `_log_refusal`
        self._has_old_marks = self._has_skipped_merges = False
        self.shipped_index = 0
        self.shipped_ms = 0

    @property
    def deletion_refusal(self) -> str:
        """Why the store keeps objects that are no longer needed, or ""."""
        return self._token_refusal or self._mark_refusal or self._log_refusal

    @property
    def _token_refusal(self) -> str:
        """Each renewal of the lease shows whether the store deletes at all."""
        return "" if self.lease is None else self.lease.deletion_refusal

    def begin(
        self, is_known: bool, start_after: int, known: Known, wrote: Callable[[int], bool] = lambda index: False
    ) -> None:
        """Determines where archiving resumes. A new vault is claimed and starts after entry `start_after`.

        `is_known` means that the vault was claimed before. `wrote` says whether this cluster is known to have archived
        a log that ends with a given entry. Raises HistoryMismatch.
        """
        if self._has_begun or self._listing.is_invalid:  # otherwise `remove_late` has just listed it
            self._listing.reload()
        prepare_for_writing(self.vault, self.cluster_id, is_known, self.clock_ms(), self._listing.segments())
        self._guard.label = self.vault.label()
        self._listing.watch_for_late_writes()
        self._has_begun = self._is_in_doubt = True
        self._damaged.clear()
        for last in sorted(self._listing.segments(), key=lambda segment: (-segment.last_index, -segment.stored_bytes)):
            if self._can_resume_after(last, known, wrote(last.last_index)):
                break
            self._damaged.append(last)
            start_after = max(start_after, last.first_index - 1)
        else:  # what a successor has expired or purged here must not return
            self.shipped_index = max(start_after, min(expired_index(self.vault), known.last_index))
            return
        self._last, self.shipped_index, self.shipped_ms = last, last.last_index, last.last_ms
        marks = list_marks(self.vault)
        self.last_mark, self._has_old_marks = marks[-1] if marks else None, len(marks) == MAX_MARKS

    def _can_resume_after(self, last: SliceName, known: Known, is_last_writer: bool) -> bool:
        """Whether archiving can resume after `last`. False if it is damaged and the WAL can replace all of it."""
        try:
            archived = ArchivedLog(self.vault, self._listing.segments(), last)
        except UnknownKey:
            raise
        except UnfitArchive:
            if last.first_index < known.first_index or last.last_index > known.last_index:
                raise
            return False
        check_continues(archived, WalLog(self.tail, known), self.cluster_id, is_last_writer)
        return True

    def ship(self, known: Known, fetched: Sequence[Record] = ()) -> ShippedSegment | None:
        """Archives the next segment of committed entries. Returns None if there are none.

        Raises EntriesGone if the WAL begins later, unless they were `fetched` from another member. `skip_to` then
        resumes after the gap.
        """
        if self._in_flight is None:
            first = self.shipped_index + 1
            is_fetched = fetched and all(record.log_index == at for at, record in enumerate(fetched, first))
            records = fetched if is_fetched else self.tail.read(first, known, self.slice_bytes)
            if not records:
                return None
            self._in_flight = seal_records(self.vault, self.cluster_id, records, self.shipped_ms)
        segment, stored = self._in_flight
        self._check_before_write(RENEW_INTERVAL_S)
        is_new, self._is_in_doubt = not self._is_in_doubt, True  # until this attempt has succeeded
        if self._damaged:
            self._listing.delete(self._damaged)
            self._damaged.clear()
        store_segment(self.vault, segment, stored, is_new)
        self._is_in_doubt = not self._guard.check(IDLE_RENEW_INTERVAL_S)
        self._in_flight = None
        if is_large(sized := self._listing.add(segment, stored)):
            self._filters.enqueue(sized)
        self._last, self.shipped_index, self.shipped_ms = segment, segment.last_index, segment.last_ms
        return ShippedSegment(segment.last_index, segment.last_ms, len(stored))

    def _check_before_write(self, max_token_age_s: float) -> None:
        """Raises LastSegmentMissing if the last archived segment is gone, because the next one would follow a gap."""
        if not self._guard.check(max_token_age_s):
            self._is_in_doubt = True
        last = self._last
        if last is None or not (self._is_in_doubt or self.vault.traits.is_local) or self.vault.exists(last.name):
            return
        merged = [one for one in _holders(self._listing.segments(), last.last_index) if self.vault.exists(one.name)]
        merged = merged or _holders(list_segments(self.vault), last.last_index)
        if not merged:
            self._in_flight = None
            raise LastSegmentMissing(self.vault, last.last_index)
        self._last = merged[0]

    def skip_to(self, first_index: int) -> None:
        """Resumes at `first_index`, because earlier entries are lost. The vault then needs a new base backup."""
        self._in_flight = self._last = None
        self.shipped_index = max(self.shipped_index, first_index - 1)

    def mark(self, index: int, time_ms: int) -> bool:
        """Records that `index` was still the last entry at `time_ms`, replacing the previous mark.

        Returns False if there is nothing to record.
        """
        mark, before = IdleMark(index, time_ms), self.last_mark
        if index != self.shipped_index or not index or before == mark:
            return False
        self._check_before_write(RENEW_INTERVAL_S if self.vault.traits.is_local else IDLE_RENEW_INTERVAL_S)
        name = mark_name(mark)
        self.vault.put_stored(name, seal(name, b"", self.vault.keyring).stored, sync_directory=True, is_new=True)
        self.last_mark, self._is_in_doubt = mark, self._in_flight is not None
        if before is not None:
            self._mark_refusal = self._token_refusal or self.vault.discard(mark_name(before))
            self._has_old_marks |= bool(self._mark_refusal)
        return True

    # -- maintenance

    def remove_late(self, known: Known) -> list[SliceName]:
        """See `LogRepair.remove_late`."""
        self._refresh()
        return self._repair.remove_late(known)

    def mend(self, known: Known) -> SliceName | None:
        """See `LogRepair.repair_next`."""
        self._refresh()
        return self._repair.repair_next(known, self.shipped_index)

    def merge(self, should_yield: Callable[[], bool] = lambda: False) -> SliceName | None:
        """Compacts the log until nothing is due or `should_yield`. Returns the last segment that it merged, if any.

        While the store refuses deletions, merging would only add copies, and is skipped.
        """
        listing = self._listing
        self._refresh()
        self._filters.write_queued(should_yield)
        if self._token_refusal or (self._log_refusal and listing.full_listings == self._refused_listing):
            listing.settled_index, self._has_skipped_merges = self.shipped_index, True
            return None
        if self._has_skipped_merges:
            listing.reload()
            listing.settled_index, self._has_skipped_merges = 0, False
        try:
            self._remove_old_marks()
            self._filters.remove_orphans()
            merged = self._compactor.compact(self.shipped_index if self._has_begun else inf, should_yield)
        except DeletionRefused as error:
            self._log_refusal, self._refused_listing = error.reason, listing.full_listings
            return None
        self._log_refusal = ""
        return merged

    def _remove_old_marks(self) -> None:
        if self._has_old_marks and not self._mark_refusal and (mark := self.last_mark) is not None:
            self.vault.delete_many(name for name, _ in self.vault.names(MARKS) if name < mark_name(mark))
            self._has_old_marks = False

    def _refresh(self) -> None:
        last = self._last
        if self._listing.refresh():
            self._guard.check_label()
            if last is not None and not _holders(self._listing.segments(), last.last_index):
                self._is_in_doubt = True


def _holders(segments: Iterable[SliceName], index: int) -> list[SliceName]:
    return [one for one in segments if one.first_index <= index <= one.last_index]
