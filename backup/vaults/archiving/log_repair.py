"""Repairs a vault's log from the WAL: fills gaps, replaces damaged segments, and deletes those of a former writer."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from rewinddb.backup.vaults.archiving.segment_listing import MAX_LATE_WRITE_MS, SegmentListing
from rewinddb.backup.vaults.archiving.segment_writer import seal_records, store_segment
from rewinddb.backup.vaults.archiving.write_guard import WriteGuard
from rewinddb.backup.vaults.format.histories import conflicting_groups
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.segment_ranges import gaps_between
from rewinddb.backup.vaults.format.vault_contents import DAMAGED, is_truncated
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import Record

COMPARED_BYTES: Final = 16 << 20


@dataclass(eq=False, repr=False)
class LogRepair:
    """All methods block."""

    vault: WritableVault
    listing: SegmentListing
    guard: WriteGuard
    tail: LogTail
    cluster_id: str
    slice_bytes: int

    def __post_init__(self) -> None:
        self._not_late: set[str] = set()  # overlapping segments that were checked and are kept

    def repair_next(self, known: Known, shipped_index: int) -> SliceName | None:
        """Archives again one range up to `shipped_index` that is missing or unreadable and still in the WAL.

        Returns the new segment, or None if nothing more can be repaired.
        """
        segments, damaged = [], self.listing.damaged
        for segment in self.listing.segments():
            is_suspect = is_truncated(segment) or (bool(damaged) and segment.name in damaged)
            if not is_suspect or self.listing.read_if_intact(segment) is not None:
                segments.append(segment)
            elif known.first_index <= segment.first_index and segment.last_index <= shipped_index:
                self.guard.verify()
                self.listing.delete([segment])
        for before, first, last in gaps_between(segments):
            if known.first_index <= last <= shipped_index:
                missing = known._replace(last_index=last)
                records = self.tail.read(max(first, known.first_index), missing, self.slice_bytes)
                segment, stored = seal_records(self.vault, self.cluster_id, records, before.last_ms)
                self.guard.verify()
                store_segment(self.vault, segment, stored)
                self.vault.discard(f"{DAMAGED}/{segment.name}")
                self.listing.add(segment, stored)
                self.listing.settled_index = 0  # its neighbors can be merged now
                return segment
        return None

    def remove_late(self, known: Known) -> list[SliceName]:
        """Deletes segments that another server wrote after losing its lease.

        An in-flight write can arrive much later. A segment counts as late if it is recent, differs from this server's
        log, and the vault also holds this server's version of the entry. Older segments belong to another history and
        are kept.
        """
        segments = self.listing.segments()
        newest_ms = max((one.last_ms for one in segments), default=0)
        found = []
        for group in conflicting_groups(segments):
            for one in group:
                if one.last_ms < newest_ms - MAX_LATE_WRITE_MS or one.name in self._not_late:
                    continue
                if self._is_late(one, group, known):
                    self.guard.verify()
                    self.listing.delete([one])
                    found.append(one)
                elif one.last_index <= known.last_index:  # otherwise its last entries are yet to be compared
                    self._not_late.add(one.name)
        return found

    def _is_late(self, suspect: SliceName, group: Iterable[SliceName], known: Known) -> bool:
        first, last = max(suspect.first_index, known.first_index), min(suspect.last_index, known.last_index)
        part = self.listing.read_if_intact(suspect) if first <= last else None
        if part is None or part.cluster_id != self.cluster_id:
            return False
        local = {one.log_index: one for one in self.tail.read(first, known._replace(last_index=last), COMPARED_BYTES)}
        for index, raft_term, _, data in part.entries:
            own = local.get(index)
            if own is not None and (own.raft_term, own.payload) != (raft_term, data):
                others = [one for one in group if one != suspect and one.first_index <= index <= one.last_index]
                return any(self._has(one, own) for one in others)
        return False

    def _has(self, segment: SliceName, record: Record) -> bool:
        part = self.listing.read_if_intact(segment)
        if part is None:
            return False
        _, raft_term, _, data = part.entries[record.log_index - segment.first_index]
        return (raft_term, data) == (record.raft_term, record.payload)
