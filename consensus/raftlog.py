"""The Raft core's view of the log: the entries in storage plus the unstable (not yet synced) suffix.

Entries stay in memory until storage has synced them, and only then are they read from storage.

Invariant: an entry is never dropped from memory while an older write of the same index may still reach the disk after
it.

    first_index            offset              offset_in_progress        last_index
    ├─ synced, in storage ─┼─ being written ───┼─ not yet handed out ────┤
                           └─────────────── in `entries` ────────────────┘
"""

from typing import Protocol

from rewinddb.consensus.messages import (
    ENTRY_OVERHEAD_BYTES,
    UNLIMITED,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Snapshot,
    entries_bytes,
    limit_entries,
)
from rewinddb.model.errors import Corrupt, RewindError


class Compacted(RewindError):
    """The index precedes the start of the log and is covered only by a snapshot."""


class Unavailable(RewindError):
    """The log does not reach this index yet."""


class Unreadable(OSError):
    """The device has failed a read of the log. That may pass, as when a network volume reconnects."""


class SnapshotUnavailable(RewindError):
    """No snapshot is ready yet; the core retries later."""


class Storage(Protocol):
    """The core's read-only interface to the stored log, which is written by the code that handles each `Ready`.

    Reads are synchronous and see everything appended so far, synced or not.
    """

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The state to start from: empty for a new member; the configuration as of the last snapshot."""

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries in [low, high) up to `max_bytes`, but at least one. Raises `Compacted` or `Unreadable`."""

    def term(self, index: int) -> int:
        """The term of an entry in [first_index - 1, last_index]. Raises `Compacted` or `Unavailable`."""

    def first_index(self) -> int:
        """The first available index; the one after the snapshot if the log is empty."""

    def last_index(self) -> int:
        """The last index of the log, or the snapshot's when the log is empty."""

    def snapshot(self) -> Snapshot:
        """The newest snapshot. Raises `SnapshotUnavailable` while it is being made."""


class RaftLog:
    """Combines stored and unstable entries into one log, and tracks the committed, applying and applied indexes."""

    __slots__ = (
        "applied",
        "applying",
        "applying_bytes",
        "applying_paused",
        "committed",
        "entries",
        "last_index",
        "last_term",
        "max_applying_bytes",
        "offset",
        "offset_in_progress",
        "read_error",
        "snapshot",
        "snapshot_in_progress",
        "storage",
    )

    def __init__(self, storage: Storage, max_applying_bytes: int = UNLIMITED) -> None:
        self.storage = storage
        first, last = storage.first_index(), storage.last_index()
        self.entries: list[Entry] = []
        """Not known to be synced: `entries[i]` has index `offset + i`."""
        self.offset = last + 1
        self.offset_in_progress = last + 1
        """Entries below this index were handed out to be written."""
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False
        self.last_index = last
        self.last_term = storage.term(last)
        self.committed = self.applying = self.applied = first - 1
        self.max_applying_bytes = max_applying_bytes
        self.applying_bytes = 0
        self.applying_paused = False
        self.read_error: Unreadable | None = None
        """Has paused applying until `retry_reading`."""

    # -- reading

    def first_index(self) -> int:
        return self.snapshot.index + 1 if self.snapshot is not None else self.storage.first_index()

    def term(self, index: int) -> int:
        """The term at `index`. Raises `Compacted` or `Unavailable`."""
        if index == self.last_index:
            return self.last_term
        if index >= self.offset:
            if index > self.last_index:
                raise Unavailable(f"The log ends before index {index}.")
            return self.entries[index - self.offset].raft_term
        if self.snapshot is not None:
            if index == self.snapshot.index:
                return self.snapshot.raft_term
            raise Compacted(f"The log starts after index {index}.")
        if index + 1 < self.storage.first_index():
            raise Compacted(f"The log starts after index {index}.")
        return self.storage.term(index)

    def term_or_zero(self, index: int) -> int:
        """The term at `index`, or 0 where the log has none."""
        try:
            return self.term(index)
        except Compacted, Unavailable:
            return 0

    def matches(self, index: int, raft_term: int) -> bool:
        """Whether this log has that entry."""
        try:
            return self.term(index) == raft_term
        except Compacted, Unavailable:
            return False

    def is_up_to_date(self, index: int, raft_term: int) -> bool:
        """Whether a log ending with the given entry is at least as up to date as this one."""
        # Length alone would favor a cut-off leader: the terms 1 1 1 1 must lose to 1 2, whose end may be committed.
        return raft_term > self.last_term or (raft_term == self.last_term and index >= self.last_index)

    def read_from(self, low: int, max_bytes: int) -> list[Entry]:
        """Entries from `low` to the end, up to `max_bytes`. Raises `Compacted`."""
        if low > self.last_index:
            return []
        return self.slice(low, self.last_index + 1, max_bytes)

    def slice(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries in [low, high) up to `max_bytes`, but at least one. Raises `Compacted`."""
        offset = self.offset
        if low >= offset:
            if high > self.last_index + 1:
                raise Corrupt(f"Entries up to {high} were requested from a log that ends at {self.last_index}.")
            return limit_entries(self.entries[low - offset : high - offset], max_bytes)
        if low < self.first_index():
            raise Compacted(f"The log starts after index {low}.")
        cut = min(high, offset)
        stored = self.storage.entries(low, cut, max_bytes)
        if high <= offset or len(stored) < cut - low:
            return stored
        size = entries_bytes(stored)
        if size >= max_bytes:
            return stored
        fresh = limit_entries(self.entries[: high - offset], max_bytes - size)
        # `limit_entries` returns one entry even beyond the limit, but `stored` already provides the required one.
        if len(fresh) == 1 and size + len(fresh[0].data) + ENTRY_OVERHEAD_BYTES > max_bytes:
            return stored
        return stored + fresh

    def conflict_by_term(self, index: int, raft_term: int) -> tuple[int, int]:
        """Finds the last entry at or before `index` whose term is at most `raft_term`, where the logs may match.

        Returns (index, term), with term 0 if the term is unknown.
        """
        while index > 0:
            try:
                ours = self.term(index)
            except Compacted, Unavailable:
                return index, 0
            if ours <= raft_term:
                return index, ours
            index -= 1
        return 0, 0

    # -- appending

    def append(self, entries: list[Entry]) -> None:
        """Appends entries, replacing any uncommitted suffix that they overlap."""
        first = entries[0].index
        if first <= self.committed:
            raise Corrupt(f"Entries from index {first} would replace committed ones (up to {self.committed}).")
        if first == self.last_index + 1 and first >= self.offset:
            self.entries.extend(entries)
        elif first <= self.offset:
            self.entries = list(entries)
            self.offset = self.offset_in_progress = first
        else:
            del self.entries[first - self.offset :]
            self.entries.extend(entries)
            self.offset_in_progress = min(self.offset_in_progress, first)
        self.last_index = entries[-1].index
        self.last_term = entries[-1].raft_term

    def append_next(self, raft_term: int, data: bytes) -> int:
        """Appends one normal entry of the leader's current term and returns its index."""
        index = self.last_index + 1
        self.entries.append(Entry(index, raft_term, EntryKind.NORMAL, data))
        self.last_index = index
        self.last_term = raft_term
        return index

    def try_append(self, previous: int, previous_term: int, entries: list[Entry], committed: int) -> int | None:
        """Appends a leader's entries if the logs match at `previous`. Returns the last matching index, or None."""
        if not self.matches(previous, previous_term):
            return None
        agreed = previous + len(entries)
        # Only a conflict truncates the log. A delayed copy of the message with entry 3 must not remove entries 4 and 5,
        # which this member may have acknowledged since.
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.raft_term):
                self.append(entries[position:])
                break
        #     log index    1  2  3  4
        #     leader       1  1  3  3     Raft terms; committed up to 4
        #     this log     1  1  2  2
        #
        # A message that ends at entry 2 proves nothing about the rest. Taking over the leader's commit index would
        # apply two entries that are about to be replaced.
        self.commit_to(min(committed, agreed))
        return agreed

    def restore(self, snapshot: Snapshot) -> None:
        """Resets the log to start after a snapshot."""
        self.committed = snapshot.index
        self.entries = []
        self.offset = self.offset_in_progress = snapshot.index + 1
        self.snapshot = snapshot
        self.snapshot_in_progress = False
        self.last_index = snapshot.index
        self.last_term = snapshot.raft_term

    # -- unstable entries

    def next_unstable(self) -> list[Entry]:
        """Entries that were not handed out to be written yet."""
        return self.entries[self.offset_in_progress - self.offset :]

    def next_snapshot(self) -> Snapshot | None:
        """The snapshot to write, unless it was handed out."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept_unstable(self) -> None:
        """Marks the unstable entries and snapshot as handed out for writing."""
        if self.entries:
            self.offset_in_progress = self.last_index + 1
        if self.snapshot is not None:
            self.snapshot_in_progress = True

    def stable_to(self, index: int, raft_term: int) -> None:
        """Drops entries up to `index` from memory. They are synced, and no older write of them is in flight."""
        position = index - self.offset
        # While entry 5 of term 2 was being synced, a new leader may have replaced it with entry 5 of term 3. The
        # acknowledgement of the first must not make the second count as synced.
        if position < 0 or position >= len(self.entries) or self.entries[position].raft_term != raft_term:
            return
        del self.entries[: position + 1]
        self.offset = index + 1
        self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snapshot_to(self, index: int) -> None:
        """Records that the snapshot at `index` is in storage."""
        if self.snapshot is not None and self.snapshot.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    # -- committing and applying

    def commit_to(self, index: int) -> None:
        """Advances the commit index to `index`. It never decreases."""
        if index <= self.committed:
            return
        if index > self.last_index:
            raise Corrupt(
                f"Index {index} is committed, but this member's log ends at {self.last_index}.",
                "Its log was truncated or lost: remove this member and add it again with an empty data directory.",
            )
        self.committed = index

    def appliable_index(self, allow_unstable: bool) -> int:
        """The last index that may be applied now: committed, and synced here unless `allow_unstable`."""
        return self.committed if allow_unstable else min(self.committed, self.offset - 1)

    def has_next_committed(self, allow_unstable: bool) -> bool:
        """Whether there are entries to apply."""
        return (
            self.applying < self.committed
            and (allow_unstable or self.applying < self.offset - 1)
            and not self.applying_paused
            and self.snapshot is None
        )

    def next_committed(self, allow_unstable: bool) -> list[Entry]:
        """The next entries to apply, within the remaining `max_applying_bytes` budget."""
        if not self.has_next_committed(allow_unstable):
            return []
        last = self.appliable_index(allow_unstable)
        try:
            return self.slice(self.applying + 1, last + 1, self.max_applying_bytes - self.applying_bytes)
        except Unreadable as error:
            self.read_error, self.applying_paused = error, True
            return []

    def retry_reading(self) -> None:
        """Ends the pause that a read error has caused."""
        self.read_error = None
        self.applying_paused = self.applying_bytes >= self.max_applying_bytes

    def accept_applying(self, index: int, size: int, allow_unstable: bool) -> None:
        """Marks entries up to `index` as handed out to be applied."""
        self.applying = index
        self.applying_bytes += size
        is_full = self.applying_bytes >= self.max_applying_bytes
        self.applying_paused = is_full or index < self.appliable_index(allow_unstable)

    def applied_to(self, index: int, size: int) -> None:
        """Marks entries up to `index` as applied."""
        if index > self.committed or index < self.applied:
            raise Corrupt(
                f"Index {index} was applied, but is not between the applied and the commit index"
                f" ({self.applied} to {self.committed})."
            )
        self.applied = index
        if index > self.applying:
            self.applying = index
        self.applying_bytes = max(0, self.applying_bytes - size)
        self.applying_paused = self.applying_bytes >= self.max_applying_bytes
