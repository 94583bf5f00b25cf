"""`RaftLog` against a plain list, under random appends, syncs, snapshots and reads."""

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from rewinddb.consensus.messages import Entry, Snapshot, entries_bytes, limit_entries
from rewinddb.consensus.raftlog import Compacted, RaftLog, Unavailable
from rewinddb.model.errors import Corrupt
from tests.example_counts import examples
from tests.memory_storage import MemoryStorage


class LogModel(RuleBasedStateMachine):
    """`entries` is the model. Writes reach storage in the order in which they were handed out."""

    def __init__(self) -> None:
        super().__init__()
        self.storage = MemoryStorage()
        self.log = RaftLog(self.storage)
        self.entries: list[Entry] = []
        self.start, self.start_term = 0, 0
        self.term = 1
        self.writes: list[tuple[list[Entry], Snapshot | None, int, tuple[int, int]]] = []
        self.writes_are_old = 0

    @property
    def last(self) -> int:
        return self.start + len(self.entries)

    @rule(count=st.integers(1, 4), back=st.integers(0, 3), newer=st.booleans())
    def append(self, count: int, back: int, newer: bool) -> None:
        """Appends entries, or replaces the uncommitted suffix in a newer term."""
        first = max(self.last + 1 - back, self.log.committed + 1)
        if newer or first <= self.last:
            self.term += 1
        new = [Entry(first + at, self.term, data=b"%d" % (first + at)) for at in range(count)]
        previous = first - 1
        agreed = self.log.try_append(previous, self.term_at(previous), new, self.log.committed)
        assert agreed == first + count - 1
        self.entries[first - self.start - 1 :] = new

    def term_at(self, index: int) -> int:
        return self.start_term if index == self.start else self.entries[index - self.start - 1].raft_term

    @rule(upto=st.integers(0, 100))
    def commit(self, upto: int) -> None:
        self.log.commit_to(min(self.log.committed + upto, self.last))

    @rule()
    def hand_out(self) -> None:
        """Hands out the unstable entries, as a `Ready` does."""
        entries, snapshot = self.log.next_unstable(), self.log.next_snapshot()
        known = (self.log.last_index, self.log.last_term)
        self.log.accept_unstable()
        self.writes.append((entries, snapshot, self.term, known))
        assert (self.log.next_unstable(), self.log.next_snapshot()) == ([], None), "it is handed out once"

    @precondition(lambda self: self.writes)
    @rule()
    def sync(self) -> None:
        """Completes the oldest write. If the term is unchanged, its entries become stable."""
        entries, snapshot, term, known = self.writes.pop(0)
        if snapshot is not None:
            self.storage.apply_snapshot(snapshot)
            self.log.stable_snapshot_to(snapshot.index)
        self.storage.append(entries)
        if term == self.term:
            self.log.stable_to(*known)

    @rule(beyond=st.integers(1, 5))
    def restore(self, beyond: int) -> None:
        """A snapshot from a leader."""
        self.term += 1
        snapshot = Snapshot(self.last + beyond, self.term)
        self.log.restore(snapshot)
        self.entries = []
        self.start, self.start_term = snapshot.index, snapshot.raft_term

    @invariant()
    def the_log_reads_as_the_list(self) -> None:
        log = self.log
        assert (log.last_index, log.last_term) == (self.last, self.term_at(self.last))
        first = self.start + 1
        assert log.first_index() == first
        for index in range(self.start, self.last + 1):
            assert log.term(index) == self.term_at(index)
        with pytest.raises(Unavailable):
            log.term(self.last + 1)
        expected = self.entries[first - self.start - 1 :]
        assert log.read_from(first, 1 << 30) == expected
        for size in (0, 30, 45):
            assert log.read_from(first, size) == limit_entries(expected, size)
        if first > 1:
            with pytest.raises(Compacted):
                log.slice(first - 1, first, 10)
            with pytest.raises(Compacted):
                log.term(first - 2)


TestLogModel: Any = LogModel.TestCase
TestLogModel.settings = settings(max_examples=examples(60), stateful_step_count=30)


def log_of(*terms: int) -> RaftLog:
    storage = MemoryStorage()
    storage.append([Entry(at + 1, term) for at, term in enumerate(terms)])
    return RaftLog(storage)


@pytest.mark.parametrize(
    ("index", "term", "found"),
    [(6, 2, (3, 2)), (6, 5, (6, 5)), (5, 4, (5, 3)), (2, 0, (0, 0)), (9, 9, (9, 0))],
)
def test_conflict_by_term(index: int, term: int, found: tuple[int, int]) -> None:
    assert log_of(1, 2, 2, 3, 3, 5).conflict_by_term(index, term) == found


def test_slice_spans_stable_and_unstable_entries() -> None:
    log = log_of(1, 1)
    log.append([Entry(3, 1, data=b"x" * 9), Entry(4, 1), Entry(5, 1)])
    whole = log.storage.entries(1, 3, 1 << 20) + log.entries
    for low in range(1, 6):
        for high in range(low, 7):
            for size in (0, 12, 24, 40, 45, 46, 57, 1 << 20):
                assert log.slice(low, high, size) == limit_entries(whole[low - 1 : high - 1], size)
    with pytest.raises(Corrupt, match="a log that ends at 5"):
        log.slice(4, 7, 1 << 20)


def test_entries_before_pending_snapshot_are_compacted() -> None:
    log = log_of(1, 1, 1)
    log.restore(Snapshot(20, 4))
    assert [log.term_or_zero(index) for index in (3, 19, 20, 21)] == [0, 0, 4, 0]
    with pytest.raises(Compacted):
        log.term(3)


@pytest.mark.slow
def test_unsynced_entries_are_not_applied() -> None:
    log = log_of(1, 1)
    log.append([Entry(3, 1), Entry(4, 1)])
    log.commit_to(4)
    assert [entry.index for entry in log.next_committed(allow_unstable=False)] == [1, 2]
    assert [entry.index for entry in log.next_committed(allow_unstable=True)] == [1, 2, 3, 4]


def test_a_commit_beyond_the_end_is_corruption() -> None:
    with pytest.raises(Corrupt):
        log_of(1, 1).commit_to(3)


def test_committed_entries_are_not_replaced() -> None:
    log = log_of(1, 1)
    log.commit_to(2)
    with pytest.raises(Corrupt):
        log.append([Entry(2, 2)])


def test_applied_index_cannot_exceed_commit_index() -> None:
    log = log_of(1, 1)
    with pytest.raises(Corrupt):
        log.applied_to(1, 0)


def test_applying_is_limited_by_bytes() -> None:
    storage = MemoryStorage()
    storage.append([Entry(index, 1, data=b"x" * 10) for index in range(1, 6)])
    log = RaftLog(storage, max_applying_bytes=50)
    log.commit_to(5)
    batches = []
    while log.has_next_committed(allow_unstable=True):
        entries = log.next_committed(allow_unstable=True)
        size = entries_bytes(entries)
        log.accept_applying(entries[-1].index, size, allow_unstable=True)
        assert log.applying_paused or entries[-1].index == 5
        assert not log.next_committed(allow_unstable=True) or not log.applying_paused
        log.applied_to(entries[-1].index, size)
        batches.append(len(entries))
    assert batches == [2, 2, 1]


def test_unapplied_handed_out_entries_count_towards_limit() -> None:
    storage = MemoryStorage()
    storage.append([Entry(index, 1, data=b"x" * 10) for index in range(1, 11)])
    log, handed_out = RaftLog(storage, max_applying_bytes=50), list[int]()
    for index in range(1, 11):
        log.commit_to(index)
        for entry in log.next_committed(allow_unstable=True):
            log.accept_applying(entry.index, entries_bytes([entry]), allow_unstable=True)
            handed_out.append(entry.index)
    assert handed_out == [1, 2, 3]
    log.applied_to(2, 44)
    assert [entry.index for entry in log.next_committed(allow_unstable=True)] == [4]


@pytest.mark.parametrize(
    ("index", "raft_term", "synced"), [(1, 1, 2), (2, 1, 2), (2, 3, 2), (3, 2, 3), (4, 3, 4), (4, 2, 2), (5, 3, 2)]
)
def test_stale_sync_does_not_make_entry_appliable(index: int, raft_term: int, synced: int) -> None:
    log = log_of(1, 1)
    fresh = [Entry(3, 2), Entry(4, 3)]
    log.append(fresh)
    log.commit_to(4)
    log.stable_to(index, raft_term)
    assert (log.appliable_index(allow_unstable=False), log.next_unstable()) == (synced, fresh[synced - 2 :])


@pytest.mark.parametrize("first", range(1, 8))
def test_replacement_entries_are_always_written(first: int) -> None:
    """Entries 1 and 2 are synced, 3 and 4 are being written, 5 and 6 are only in memory."""
    log = log_of(1, 1)
    old = [Entry(index, 1) for index in range(1, 7)]
    log.append(old[2:4])
    log.accept_unstable()
    log.append(old[4:])
    new = [Entry(first, 2), Entry(first + 1, 2)]
    assert log.try_append(0, 0, old[: first - 1] + new, 0) == first + 1
    assert log.read_from(1, 1 << 20) == old[: first - 1] + new
    assert log.next_unstable() == old[4 : first - 1] + new


def test_append_next_extends_log() -> None:
    log = log_of(1, 1)
    assert log.append_next(3, b"x") == 3
    assert (log.term(3), log.next_unstable()) == (3, [Entry(3, 3, data=b"x")])


def test_snapshot_replaces_unstable_entries() -> None:
    log = log_of(1, 1)
    for index in (10, 20):
        log.append([Entry(log.last_index + 1, 2)])
        log.accept_unstable()
        log.restore(Snapshot(index, 3))
        assert (log.next_snapshot(), log.next_unstable(), log.committed) == (Snapshot(index, 3), [], index)
    log.append([Entry(21, 3)])
    log.stable_snapshot_to(10)
    assert (log.first_index(), log.read_from(21, 1 << 20), log.next_committed(allow_unstable=True)) == (
        21,
        [Entry(21, 3)],
        [],
    )
    log.storage.apply_snapshot(Snapshot(20, 3))  # type: ignore[attr-defined]
    for _ in range(2):
        log.stable_snapshot_to(20)
        assert (log.first_index(), log.snapshot) == (21, None)


def test_only_last_compacted_term_is_known() -> None:
    storage = MemoryStorage()
    storage.append([Entry(index, index + 1) for index in range(1, 6)])
    storage.compact(3)
    log = RaftLog(storage)
    assert (log.committed, log.applied) == (3, 3)
    assert [log.term_or_zero(index) for index in range(2, 7)] == [0, 4, 5, 6, 0]
    assert [log.matches(index, index + 1) for index in range(2, 7)] == [False, True, True, True, False]
    assert log.conflict_by_term(5, 1) == (2, 0)


def test_short_storage_read_leaves_no_gap() -> None:
    log = log_of(1, 1)
    log.append([Entry(3, 1)])
    log.storage.entries = lambda low, high, max_bytes: [Entry(low, 1)]  # type: ignore[method-assign]
    assert log.slice(1, 4, 1 << 20) == [Entry(1, 1)]


def test_applied_index_is_monotonic() -> None:
    log = log_of(1, 1, 1)
    log.commit_to(3)
    for _ in range(2):
        log.applied_to(2, 0)
    assert log.next_committed(allow_unstable=False) == [Entry(3, 1)]
    with pytest.raises(Corrupt, match="2 to 3"):
        log.applied_to(1, 0)
