"""Archives the WAL to one vault as segments, repairs gaps and merges small segments.

A segment counts as archived only after it has been read back from the vault. A restore can follow the segments without
a gap at any time: a merge writes and verifies the large segment first, and removes its parts later.

    begin ──► ship, ship, ship ...            (as the log grows)
              mark                            (while it is idle)
              mend, merge                     (at startup, then periodically)
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from rewinddb.backup.vaults.access import VaultMissing, prepare_for_writing
from rewinddb.backup.vaults.histories import conflicting_groups
from rewinddb.backup.vaults.lease import AS_NEW_CLUSTER_HINT
from rewinddb.backup.vaults.manifest import ArchivedSegment, SliceName, decode_segment, encode_segment, merged_name
from rewinddb.backup.vaults.plan import IdleMark
from rewinddb.backup.vaults.sealing import UnknownKey, seal, unseal
from rewinddb.backup.vaults.segment_ranges import covered_segments, gaps_between
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import is_truncated, list_marks, list_segments, mark_name, read_segment
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.effect import is_packed, time_of
from rewinddb.model.errors import UnfitArchive
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record

SEGMENT_BYTES: Final = 4 << 20
MERGED_BYTES: Final = 16 << 20
MIN_MERGE_SEGMENTS: Final = 60  # number of consecutive small segments that triggers a merge
MAX_MERGE_SEGMENTS: Final = 600
MAX_LATE_WRITE_MS: Final = 3_600_000  # a write request cannot arrive later than this
REMOVAL_DELAY_S: Final = 600.0  # keeps merged parts available to restores that began before the merge


class HistoryMismatch(UnfitArchive):
    """The vault holds a different log history from this server's."""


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


class Shipper:
    """Archives the log to one vault. All methods block.

    A call that raises VaultUnavailable can be retried without loss or duplication. After VaultMissing, call `begin`
    again, because the vault may return with less than it had.

    Args:
        clock_ms: wall clock.
        seconds: monotonic clock.
        guard: called before each write; raises if another server holds the lease.
        renew: called during long reads to keep the lease alive.
    """

    def __init__(
        self,
        vault: Vault,
        tail: LogTail,
        cluster_id: str,
        clock_ms: Callable[[], int],
        seconds: MonotonicClock,
        slice_bytes: int = SEGMENT_BYTES,
        guard: Callable[[], None] = lambda: None,
        renew: Callable[[], None] = lambda: None,
    ) -> None:
        self._guard = guard
        self._renew = renew
        self._vault = vault
        self._tail = tail
        self._cluster_id = cluster_id
        self._clock_ms = clock_ms
        self._seconds = seconds
        self._slice_bytes = slice_bytes
        self._in_flight: tuple[SliceName, bytes] | None = None  # sealed, and possibly stored already
        self._mark: IdleMark | None = None
        self._label: dict[str, Any] | None = None
        self._covered: dict[str, float] = {}  # part of a merged segment -> when it was first seen as such
        self._mismatched: set[str] = set()  # covered segments whose entries differ from the merged segment's
        self._not_late: set[str] = set()  # overlapping segments that were checked and are kept
        self._damaged: list[str] = []  # segments to write again
        self._damaged_before: set[str] = set()  # unreadable segments before the newest
        self._undecryptable: set[str] = set()  # segments encrypted with an unknown key
        self._last: SliceName | None = None  # the segment that contains `shipped_index`
        self.shipped_index = 0
        self.shipped_ms = 0

    def begin(self, is_known: bool, start_after: int, known: Known) -> None:
        """Determines where archiving resumes. A new vault is claimed and starts after entry `start_after`.

        `is_known` means that the vault was claimed before. Raises HistoryMismatch.
        """
        prepare_for_writing(self._vault, self._cluster_id, is_known, self._clock_ms())
        self._label = self._vault.label()
        self._damaged.clear()
        for last in sorted(
            list_segments(self._vault), key=lambda segment: (-segment.last_index, -segment.stored_bytes)
        ):
            if self._can_resume_after(last, known):
                break
            self._damaged.append(last.name)
            start_after = max(start_after, last.first_index - 1)
        else:
            self.shipped_index = start_after
            return
        self._last, self.shipped_index, self.shipped_ms = last, last.last_index, last.last_ms
        self._mark = max(list_marks(self._vault), key=lambda mark: (mark.index, mark.time_ms), default=None)

    def _can_resume_after(self, last: SliceName, known: Known) -> bool:
        """Whether archiving can resume after `last`. False if it is damaged and the WAL can replace all of it."""
        try:
            self._check_history(last, known)
        except (HistoryMismatch, UnknownKey):
            raise
        except UnfitArchive:
            if last.first_index < known.first_index or last.last_index > known.last_index:
                raise
            return False
        return True

    def _check_history(self, last: SliceName, known: Known) -> None:
        """Raises HistoryMismatch unless the last archived entry matches this server's log."""
        part = read_segment(self._vault, last)
        index, raft_term, _, data = part.entries[-1]
        same = part.cluster_id == self._cluster_id and index <= known.last_index
        if same and index >= known.first_index:
            local = self._tail.read(index, known._replace(last_index=index), 1)
            same = (local[0].raft_term, local[0].payload) == (raft_term, data)
        if not same:
            raise HistoryMismatch(
                f"The vault {self._vault.url} holds entry {index} of the log, which this server does not have: "
                "the server's data are older than the vault, or of another history.",
                "Give this server a new vault, or restore from this one into a new data directory. "
                f"{AS_NEW_CLUSTER_HINT}",
            )

    def ship(self, known: Known) -> ShippedSegment | None:
        """Archives the next segment of committed entries. Returns None if there are none.

        Raises EntriesGone if they were already released from the WAL; `skip_to` then resumes after the gap.
        """
        if self._in_flight is None:
            records = self._tail.read(self.shipped_index + 1, known, self._slice_bytes)
            if not records:
                return None
            self._in_flight = self._sealed(records, self.shipped_ms)
        segment, stored = self._in_flight
        self._check_location()
        self._check_end()
        while self._damaged:
            self._vault.delete(self._damaged[-1])
            self._damaged.pop()
        self._store(segment, stored)
        self._check_location()
        self._in_flight = None
        self._last, self.shipped_index, self.shipped_ms = segment, segment.last_index, segment.last_ms
        return ShippedSegment(segment.last_index, segment.last_ms, len(stored))

    def _check_location(self) -> None:
        """Checks the lease, and raises VaultMissing if the vault is gone.

        Writes to a mount point succeed even after the volume is unmounted.
        """
        self._guard()
        if self._vault.label() != self._label:
            raise VaultMissing(self._vault)

    def _check_end(self) -> None:
        """Raises LastSegmentMissing if the last archived segment is gone, because the next one would follow a gap."""
        last = self._last
        if last is None or self._vault.exists(last.name):
            return
        merged = [one for one in list_segments(self._vault) if one.first_index <= last.last_index <= one.last_index]
        if not merged:
            self._in_flight = None
            raise LastSegmentMissing(self._vault, last.last_index)
        self._last = merged[0]

    def _store(self, segment: SliceName, stored: bytes) -> None:
        """Stores a segment and reads it back. Retries must pass the same bytes: a failed write may have landed."""
        try:
            self._vault.put_stored(segment.name, stored)
        except UnfitArchive:
            # An earlier process may have stored the same entries, sealed differently.
            try:
                existing = read_segment(self._vault, segment)
            except UnknownKey:
                raise
            except UnfitArchive as error:  # a store without atomic writes may keep a partial object
                raise self._delete_for_retry(segment, error) from error
            local = decode_segment(unseal(segment.name, stored, self._vault.keyring), segment)
            if (existing.cluster_id, existing.entries) != (local.cluster_id, local.entries):
                raise
            return
        try:
            self._vault.read_back(segment.name, stored)
        except UnfitArchive as error:
            raise self._delete_for_retry(segment, error) from error

    def _delete_for_retry(self, segment: SliceName, error: UnfitArchive) -> VaultUnavailable:
        self._vault.delete(segment.name)
        return VaultUnavailable(f"{error} It is removed, to be written again.")

    def skip_to(self, first_index: int) -> None:
        """Resumes at `first_index`, because earlier entries are lost. The vault then needs a new base backup."""
        self._in_flight = self._last = None
        self.shipped_index = max(self.shipped_index, first_index - 1)

    def _sealed(self, records: Sequence[Record], before_ms: int) -> tuple[SliceName, bytes]:
        """Names and seals a segment. `before_ms` is the timestamp of the preceding entry."""
        times = [time_ms for record in records if (time_ms := _time_of(record)) is not None]
        first_ms = times[0] if times else before_ms
        segment = SliceName(records[0].log_index, records[-1].log_index, first_ms, max(times, default=before_ms))
        entries = [(r.log_index, r.raft_term, r.kind - FIRST_ENTRY_KIND, r.payload) for r in records]
        text = encode_segment(ArchivedSegment(self._cluster_id, entries))
        return segment, seal(segment.name, text, self._vault.keyring, self._level_for(records)).stored

    def _level_for(self, records: Sequence[Record]) -> int:
        """Returns the compression level: 0 if the records are mostly compressed already."""
        packed = sum(len(record.payload) for record in records if is_packed(record.payload))
        return 0 if 2 * packed > sum(len(record.payload) for record in records) else self._vault.level

    def mark(self, index: int, time_ms: int) -> None:
        """Records that `index` was still the last entry at `time_ms`, replacing the previous mark."""
        if index != self.shipped_index or not index:
            return
        mark, before = IdleMark(index, time_ms), self._mark
        if before == mark:
            return
        self._check_location()
        self._check_end()
        self._vault.put(mark_name(mark), b"")
        self._mark = mark
        if before is not None:
            self._vault.delete(mark_name(before))

    # -- repair

    def mend(self, known: Known) -> SliceName | None:
        """Archives again one range that is missing or unreadable in the vault and still in the WAL.

        Returns the new segment, or None if nothing more can be repaired.
        """
        segments = []
        for segment in list_segments(self._vault):
            is_suspect = is_truncated(segment) or segment.name in self._damaged_before
            if not is_suspect or self._read_if_intact(segment) is not None:
                segments.append(segment)
            elif known.first_index <= segment.first_index and segment.last_index <= self.shipped_index:
                self._check_location()
                self._vault.delete(segment.name)
        for before, first, last in gaps_between(segments):
            if known.first_index <= last:
                missing = known._replace(last_index=last)
                records = self._tail.read(max(first, known.first_index), missing, self._slice_bytes)
                segment, stored = self._sealed(records, before.last_ms)
                self._check_location()
                self._store(segment, stored)
                return segment
        return None

    def remove_late(self, known: Known) -> list[SliceName]:
        """Deletes segments that another server wrote after losing its lease. The caller must hold the lease.

        An in-flight write can arrive much later. A segment counts as late if it is recent, differs from this server's
        log, and the vault also holds this server's version of the entry. Older segments belong to another history and
        are kept.
        """
        segments = list_segments(self._vault)
        newest_ms = max((one.last_ms for one in segments), default=0)
        found = []
        for group in conflicting_groups(segments):
            for one in group:
                is_new = one.last_ms >= newest_ms - MAX_LATE_WRITE_MS and one.name not in self._not_late
                if is_new and self._is_late(one, group, known):
                    self._guard()
                    self._vault.delete(one.name)
                    found.append(one)
                elif is_new:
                    self._not_late.add(one.name)
        return found

    def _is_late(self, suspect: SliceName, group: Iterable[SliceName], known: Known) -> bool:
        part = self._read_if_intact(suspect)
        first, last = max(suspect.first_index, known.first_index), min(suspect.last_index, known.last_index)
        if part is None or part.cluster_id != self._cluster_id or first > last:
            return False
        local = {one.log_index: one for one in self._tail.read(first, known._replace(last_index=last), MERGED_BYTES)}
        for index, raft_term, _, data in part.entries:
            own = local.get(index)
            if own is not None and (own.raft_term, own.payload) != (raft_term, data):
                others = [one for one in group if one != suspect and one.first_index <= index <= one.last_index]
                return any(self._has(one, own) for one in others)
        return False

    def _has(self, segment: SliceName, record: Record) -> bool:
        part = self._read_if_intact(segment)
        if part is None:
            return False
        _, raft_term, _, data = part.entries[record.log_index - segment.first_index]
        return (raft_term, data) == (record.raft_term, record.payload)

    # -- merging

    def merge(self) -> SliceName | None:
        """Merges one run of small segments. Returns the new segment, or None if there is nothing to merge."""
        unusable, listed = self._damaged_before | self._undecryptable, list_segments(self._vault)
        segments = [one for one in listed if not is_truncated(one) and one.name not in unusable]
        self._remove_covered(segments)
        chosen = segments_to_merge(segments)
        merged = merged_name(chosen) if chosen else None
        if merged is None or merged.name in self._undecryptable:
            return None
        parts = []
        for segment in chosen:
            self._renew()
            part = self._read_if_intact(segment)
            if part is None:
                return None
            parts.append(part)
        if any(part.cluster_id != self._cluster_id for part in parts):
            raise HistoryMismatch(f"The vault {self._vault.url} holds segments of another cluster's log.")
        if any(after.entries[0][1] < before.entries[-1][1] for before, after in pairwise(parts)):
            return None  # raft_term never decreases, so two servers wrote these (see `histories`)
        entries = [entry for part in parts for entry in part.entries]
        text = encode_segment(ArchivedSegment(self._cluster_id, entries))
        self._guard()
        if any(one.name == merged.name for one in listed):  # it is damaged, or its parts would not be chosen
            self._vault.delete(merged.name)
            self._damaged_before.discard(merged.name)
        sha256, _ = self._vault.put(merged.name, text)
        if self._vault.get(merged.name, sha256) != text:
            raise UnfitArchive(f"The merged segment {merged.name} does not read back as it was written.")
        return merged

    def _read_if_intact(self, segment: SliceName) -> ArchivedSegment | None:
        """Reads a segment. Returns None if its key is unknown (it is left alone) or it is damaged (see `mend`)."""
        self._damaged_before.discard(segment.name)
        try:
            return read_segment(self._vault, segment)
        except UnknownKey:
            self._undecryptable.add(segment.name)
        except UnfitArchive:
            self._damaged_before.add(segment.name)
        return None

    def _remove_covered(self, segments: Sequence[SliceName]) -> None:
        """Deletes segments that a merged one has covered for REMOVAL_DELAY_S, after comparing their entries.

        A segment that differs came from another server and is kept.
        """
        now_s = self._seconds()
        covered = covered_segments(segments)
        self._covered = {name: self._covered.get(name, now_s) for name in covered}
        due = [name for name, since_s in self._covered.items() if now_s - since_s >= REMOVAL_DELAY_S]
        covers = {cover.name: self._read_if_intact(cover) for cover in {covered[name] for name in due}}
        for name in due:
            cover = covers[covered[name].name]
            if cover is None:
                continue  # the parts are the only readable copy
            entries = {entry[0]: entry for entry in cover.entries}
            segment = next(segment for segment in segments if segment.name == name)
            part = self._read_if_intact(segment)
            self._guard()
            if part is None:
                continue
            if name not in self._mismatched and all(entries[entry[0]] == entry for entry in part.entries):
                self._vault.delete(name)
                del self._covered[name]
            else:
                self._mismatched.add(name)


def _time_of(record: Record) -> int | None:
    is_batch = record.kind == FIRST_ENTRY_KIND and record.payload
    return time_of(record.payload) if is_batch else None


def segments_to_merge(segments: Sequence[SliceName]) -> list[SliceName]:
    """Returns the first run of consecutive small segments that is worth merging, or []."""
    inside = covered_segments(segments)
    run: list[SliceName] = []
    size = 0
    for segment in segments:
        if segment.name in inside:
            continue
        is_next = not run or segment.first_index == run[-1].last_index + 1
        fits = size + segment.stored_bytes <= MERGED_BYTES and len(run) < MAX_MERGE_SEGMENTS
        if is_next and fits and segment.stored_bytes < MERGED_BYTES // 2:
            run.append(segment)
            size += segment.stored_bytes
            continue
        if _is_worth_merging(run, size, is_closed=is_next):
            return run
        run, size = ([segment], segment.stored_bytes) if segment.stored_bytes < MERGED_BYTES // 2 else ([], 0)
    return run if _is_worth_merging(run, size, is_closed=False) else []


def _is_worth_merging(run: Sequence[SliceName], size: int, is_closed: bool) -> bool:
    return len(run) >= MIN_MERGE_SEGMENTS or (is_closed and len(run) > 1 and size >= MERGED_BYTES // 2)
