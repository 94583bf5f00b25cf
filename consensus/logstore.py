"""Raft log storage on top of the WAL: the core reads it and the node writes it.

Invariant: reads see every appended entry, synced or not. Recent entries come from a cache, older ones from disk.

Methods are called on the reactor thread. Sync callbacks may run on any thread.
"""

import errno
import struct
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, Protocol

from rewinddb.consensus.confchange import state_after
from rewinddb.consensus.messages import (
    EMPTY_HARD_STATE,
    ENTRY_OVERHEAD_BYTES,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Snapshot,
    decode_conf_change,
    decode_conf_state,
    encode_conf_state,
    limit_entries,
)
from rewinddb.consensus.raftlog import Compacted, SnapshotUnavailable, Unavailable, Unreadable
from rewinddb.model.errors import Corrupt, RewindError
from rewinddb.wal.async_sync import AsyncSyncer
from rewinddb.wal.files import Files
from rewinddb.wal.log_state import LogState
from rewinddb.wal.reader import DAMAGE_HINT, EntryReader, OpenedLog, open_log
from rewinddb.wal.record import FIRST_ENTRY_KIND, Kind, Record, new_record
from rewinddb.wal.recycling import retain_none
from rewinddb.wal.segment import DEFAULT_SEGMENT_BYTES, Segment
from rewinddb.wal.writer import LogWriter

DEFAULT_CACHE_BYTES: Final = 16 << 20  # entry cache for lagging members; older entries are read from disk
SINGLE_MEMBER_CACHE_BYTES: Final = 256 << 10  # cache size without followers; fits in the CPU cache
_VOTE: Final = struct.Struct("<Q")
_KINDS: Final = {FIRST_ENTRY_KIND + kind: kind for kind in EntryKind}


class StateBehindLog(Corrupt):
    """The applied state ends before the log begins."""


class SegmentRetainer(Protocol):
    """Retains released segments for readers of past states."""

    def record_terms(self, terms: list[tuple[int, int]]) -> None:
        """Receives the (first index, raft_term) runs of the entries about to be released."""

    def take(self, segment: Segment) -> bool:
        """Moves a released segment's file elsewhere, or returns False to decline. Called on the writer thread."""


class LogStore:
    """Implements `raftlog.Storage` and the node's log writes.

    Args:
        applied_index: The state machine's durable index, from which the core starts.
        installed: The last snapshot installed in the state machine. If the server stopped before the log was restarted
            after it, that is done now.
        check_replay: Receives a sole voter's payloads after `applied_index`, and may raise before the log changes.
        on_unreadable: Called on any thread when a read fails.

    Raises:
        Corrupt: The log is damaged or does not cover `applied_index`.
    """

    def __init__(
        self,
        directory: Path,
        applied_index: int = 0,
        *,
        installed: Snapshot | None = None,
        files: Files | None = None,
        segment_bytes: int = DEFAULT_SEGMENT_BYTES,
        cache_bytes: int = DEFAULT_CACHE_BYTES,
        syncs: AsyncSyncer | None = None,
        older: SegmentRetainer | None = None,
        check_replay: Callable[[Iterator[bytes]], object] = lambda payloads: None,
        on_unreadable: Callable[[], object] = lambda: None,
    ) -> None:
        def needs_restart(state: LogState) -> bool:
            return installed is not None and installed.index == applied_index and _needs_restart(state, installed)

        def check(opened: OpenedLog) -> None:
            if needs_restart(state := opened.log_state):
                return
            if not state.first_index - 1 <= applied_index <= state.last_index:
                raise (StateBehindLog if applied_index < state.first_index - 1 else Corrupt)(
                    f"The log in {directory} has entries {state.first_index} to {state.last_index},"
                    f" but the stored data is as of entry {applied_index}: part of the log or of the data is lost.",
                    DAMAGE_HINT,
                )
            if state.conf_states and len(decode_conf_state(state.conf_states[-1].payload).voters) == 1:
                records = opened.entries(applied_index + 1)
                check_replay(one.payload for one in records if _KINDS[one.kind] == EntryKind.NORMAL)

        opened = open_log(directory, files, check)
        log_state = opened.log_state
        is_behind = needs_restart(log_state)
        self._on_unreadable = on_unreadable
        self.directory = directory
        self._older = older
        self.on_failure: Callable[[RewindError], None] | None = None  # called on any thread
        self.synced_index = log_state.last_index
        self.snapshot_source: Callable[[], Snapshot] | None = None
        self._first_index = log_state.first_index
        self._last_index = log_state.last_index
        self._terms = log_state.terms
        self._hard_state = _hard_state_of(log_state.hard_state, applied_index)
        self._written_state: HardState | None = self._hard_state
        self._cache: list[Entry] = []  # the newest entries, up to the last one
        self._cache_first = self._last_index + 1
        self._cache_bytes = 0
        self._cache_limit = cache_bytes
        self._pending: deque[int] = deque()  # the last index of each unsynced append
        self._writer = LogWriter(
            opened,
            files=files,
            segment_bytes=segment_bytes,
            syncs=syncs,
            on_failure=self._report,
            retain_segment=retain_none if older is None else older.take,
        )
        self.sync_times = self._writer.sync_times
        self._reader = self._writer.reader()
        self._conf_state = self._conf_state_at(log_state, applied_index)
        self._writer.start()
        if installed is not None and is_behind:
            self.restart_after(installed)

    # -- what the core reads

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The hard state, and the configuration as of the applied index; both empty for a new member."""
        return self._hard_state, self._conf_state

    def first_index(self) -> int:
        """The oldest retained index, or the last index plus one if the log is empty."""
        return self._first_index

    def last_index(self) -> int:
        """The last appended index, synced or not."""
        return self._last_index

    def term(self, index: int) -> int:
        """The raft_term of an index in [first_index - 1, last_index]. Raises Compacted or Unavailable."""
        if index > self._last_index:
            raise Unavailable(f"The log ends at entry {self._last_index}, before {index}.")
        if index < self._first_index - 1:
            raise Compacted(f"The log begins with entry {self._first_index}, after {index}.")
        return self._terms.term(index)

    def term_runs(self, low: int, high: int) -> list[tuple[int, int]]:
        """(first entry, raft_term) pairs for the entries low to high, as far as they exist."""
        return self._terms.runs(low, high)

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries in [low, high), up to `max_bytes` but at least one; maybe fewer. Raises Compacted, Unavailable."""
        if low < self._first_index:
            raise Compacted(f"The log begins with entry {self._first_index}, after {low}.")
        if high > self._last_index + 1:
            raise Unavailable(f"The log ends at entry {self._last_index}, before {high - 1}.")
        first = self._cache_first
        if low >= first:
            return limit_entries(self._cache[low - first : high - first], max_bytes)
        return self.read_synced(low, min(high, first), max_bytes)

    def read_synced(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Reads entries from disk; all must be synced. May be called from any thread. Raises Corrupt, Unreadable."""
        try:
            records = self._reader.read(low, high, max_bytes)
        except Corrupt, FileNotFoundError:
            self._on_unreadable()
            raise
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            self._on_unreadable()
            raise Unreadable(error.errno, error.strerror, str(self.directory)) from error
        found = [Entry(index, raft_term, _KINDS[kind], data) for kind, raft_term, index, data in records]
        return limit_entries(found, max_bytes)

    def snapshot(self) -> Snapshot:
        """The newest snapshot of the applied state. Raises SnapshotUnavailable."""
        if self.snapshot_source is None:
            raise SnapshotUnavailable("This member does not create snapshots.")
        return self.snapshot_source()

    # -- what the node writes

    @property
    def failed(self) -> RewindError | None:
        """The error that stopped the writer, or None."""
        return self._writer.failed

    def wait_for_space(self, should_yield: Callable[[], bool]) -> None:
        """Makes writes wait instead of failing while the disk is full, and while `should_yield()` returns true."""
        self._writer.space.begin(should_yield)

    @property
    def is_out_of_space(self) -> bool:
        """Whether a write waits for free space."""
        return self._writer.space.is_waiting

    def drop_spares(self) -> None:
        """Deletes released files instead of keeping them for reuse, since the disk is short of space."""
        self._writer.drop_spares()

    def keep_spares(self) -> None:
        """Reverses `drop_spares`."""
        self._writer.keep_spares()

    @property
    def queued_bytes(self) -> int:
        """Bytes appended and not yet synced."""
        return self._writer.queued_bytes

    @property
    def segments(self) -> tuple[Segment, ...]:
        """The log's files, oldest first."""
        return self._writer.segments

    @property
    def reader(self) -> EntryReader:
        """Reads synced entries as records, from any thread."""
        return self._reader

    def bootstrap(self, conf_state: ConfState) -> None:
        """Writes the initial configuration of a new log. Raises RewindError if the log is already in use."""
        if self._last_index or self._conf_state.voters or self._hard_state != EMPTY_HARD_STATE:
            raise RewindError(f"The log in {self.directory} already belongs to a group.")
        self._conf_state = conf_state
        self._writer.append([Record(Kind.CONF_STATE, 0, 0, encode_conf_state(conf_state))])

    def append(
        self, entries: Sequence[Entry], hard_state: HardState | None, on_synced: Callable[[], None] | None
    ) -> bool:
        """Appends entries, replacing any conflicting suffix of the log, and the hard state.

        A hard state that changes only the commit index is deferred and written with the next entries. It must not be
        deferred longer. A restarted member starts from the durably applied configuration, and the commit index makes it
        apply later changes before it may campaign. This way at most one change can be unknown to it, and the majorities
        before and after one change overlap. If two were unknown, the member could elect itself.

        `on_synced` is called on any thread once everything is on disk; the caller must then call `mark_synced` on the
        reactor thread. Returns False, and never calls `on_synced`, if there is nothing to write. Raises the writer's
        error if the log has failed.
        """
        records: list[Record] = []
        if entries:
            self._append_entries(entries, records)
        if hard_state is not None:
            self._hard_state = hard_state
        state, written = self._hard_state, self._written_state
        if state is not written and (entries or written is None or not _same_term_and_vote(state, written)):
            records.append(Record(Kind.HARD_STATE, state.raft_term, state.commit, _VOTE.pack(state.vote)))
            self._written_state = state
        if not records:
            return False
        self._pending.append(self._last_index)
        self._writer.append(records, on_synced)
        return True

    def defer_commit(self, hard_state: HardState) -> None:
        """Stores a hard state that changes only the commit index. It is written with the next entries."""
        self._hard_state = hard_state

    def mark_synced(self) -> None:
        """Marks the oldest unmarked append as synced."""
        self.synced_index = max(self.synced_index, self._pending.popleft())
        if self._cache_bytes > self._cache_limit:
            self._shrink_cache(self._cache_limit * 3 // 4, self.synced_index)  # extra 25% to do this rarely

    def release_cache(self, index: int) -> None:
        """Evicts cached entries up to `index`. They must be applied, and no follower may need them."""
        if self._cache_bytes > SINGLE_MEMBER_CACHE_BYTES:
            self._shrink_cache(0, index)

    def save_conf_state(self, index: int, conf_state: ConfState) -> None:
        """Stores the configuration as of the applied entry `index`."""
        self._conf_state = conf_state
        self._writer.append([Record(Kind.CONF_STATE, 0, index, encode_conf_state(conf_state))])

    def restart_after(self, snapshot: Snapshot) -> None:
        """Discards all entries and restarts the log after a snapshot that the state machine holds durably.

        The next `append` always writes the hard state, and the restart is durable once that is synced.
        """
        self.save_conf_state(snapshot.index, snapshot.conf)
        self._writer.append([Record(Kind.RESTART, snapshot.raft_term, snapshot.index)])
        self._truncate_cache(self._cache_first - 1)
        self._cache_first = snapshot.index + 1
        self._pending = deque(snapshot.index for _ in self._pending)
        self._first_index = snapshot.index + 1
        self._last_index = self.synced_index = snapshot.index
        self._terms.restart(snapshot.index, snapshot.raft_term)
        self._written_state = None

    def release_before(self, index: int) -> None:
        """Releases the segments whose entries are all before `index`; the first index moves at once."""
        first = self._first_index
        for segment in self._writer.segments[1:]:
            if segment.first_index > index:
                break
            first = max(first, segment.first_index)
        if first > self._first_index:
            if self._older is not None:
                self._older.record_terms(self._terms.runs(self._first_index - 1, first))
            self._first_index = first
            self._terms.release_before(first - 1)
        if any(segment.first_index <= min(index, first) for segment in self._writer.segments[1:]):
            self._writer.release_before(first)

    def roll(self) -> None:
        """Seals the open segment, so that all of it can be archived."""
        self._writer.roll()

    def recreate_open_segment(self) -> None:
        """Saves the entries of the open segment after its file was deleted."""
        self._writer.recreate_open_segment()

    def close(self) -> None:
        """Writes all appended data and stops the writer. Blocks until done."""
        if self._writer.failed is None and self._hard_state is not self._written_state:
            state = self._hard_state
            self._writer.append([Record(Kind.HARD_STATE, state.raft_term, state.commit, _VOTE.pack(state.vote))])
        self._writer.close()

    # -- internals

    def _conf_state_at(self, log_state: LogState, applied_index: int) -> ConfState:
        """The configuration as of the applied index. Later changes will be applied again.

        A configuration record is written after its change is applied, so the applied state can reach the disk first.
        After a power loss, the missing changes are replayed from the log entries.
        """
        known = [record for record in log_state.conf_states if record.log_index <= applied_index]
        state, first = (decode_conf_state(known[-1].payload), known[-1].log_index + 1) if known else (ConfState(), 1)
        missed = [index for index in log_state.conf_change_indexes if first <= index <= applied_index]
        if not missed:
            return state
        entries = [self.read_synced(index, index + 1, 1)[0] for index in missed]
        return state_after(state, [decode_conf_change(entry.data) for entry in entries])

    def _report(self, error: RewindError) -> None:
        if self.on_failure is not None:
            self.on_failure(error)

    def _append_entries(self, entries: Sequence[Entry], records: list[Record]) -> None:
        first = entries[0].index
        if first <= self._last_index:
            self._truncate_after(first - 1, records)
        elif first > self._last_index + 1:
            raise Corrupt(f"Cannot append entry {first} to a log that ends at {self._last_index}.")
        note, size = self._terms.note, 0
        raft_term = self._terms.last_term
        for entry in entries:
            data = entry.data
            size += len(data)
            if entry.raft_term != raft_term:
                raft_term = entry.raft_term
                note(entry.index, raft_term)
            records.append(new_record((FIRST_ENTRY_KIND + entry.kind, raft_term, entry.index, data)))
        self._cache.extend(entries)
        self._cache_bytes += size + ENTRY_OVERHEAD_BYTES * len(entries)
        self._last_index = entries[-1].index

    def _truncate_after(self, index: int, records: list[Record]) -> None:
        records.append(Record(Kind.TRUNCATE, self.term(index), index))
        self._terms.truncate_after(index)
        self._truncate_cache(index)
        self._last_index = index
        self.synced_index = min(self.synced_index, index)
        self._pending = deque(min(last, index) for last in self._pending)

    def _truncate_cache(self, index: int) -> None:
        keep = max(index + 1 - self._cache_first, 0)
        self._cache_bytes -= sum(ENTRY_OVERHEAD_BYTES + len(entry.data) for entry in self._cache[keep:])
        del self._cache[keep:]
        self._cache_first = min(self._cache_first, index + 1)

    def _shrink_cache(self, enough_bytes: int, last_index: int) -> None:
        """Evicts the oldest cached entries, up to the synced `last_index`, until at most `enough_bytes` remain."""
        last, size, keep = last_index - self._cache_first, self._cache_bytes, 0
        while size > enough_bytes and keep <= last:
            size -= ENTRY_OVERHEAD_BYTES + len(self._cache[keep].data)
            keep += 1
        del self._cache[:keep]
        self._cache_first += keep
        self._cache_bytes = size


def _needs_restart(log_state: LogState, snapshot: Snapshot) -> bool:
    """Whether the log ends before the snapshot, or has another leader's entry at its index."""
    if snapshot.index > log_state.last_index:
        return True
    return log_state.first_index <= snapshot.index and log_state.terms.term(snapshot.index) != snapshot.raft_term


def _same_term_and_vote(one: HardState, other: HardState) -> bool:
    """Whether they differ at most in the commit index, which can be recovered after a restart."""
    return one.raft_term == other.raft_term and one.vote == other.vote


def _hard_state_of(record: Record | None, applied_index: int) -> HardState:
    """The stored hard state, with its commit index raised to at least the applied index."""
    if record is None:
        return HardState(commit=applied_index) if applied_index else EMPTY_HARD_STATE
    return HardState(record.raft_term, _VOTE.unpack(record.payload)[0], max(record.log_index, applied_index))
