"""`LogStore` against the in-memory reference, across restarts, and its cache and segment release."""

import errno
import random
import threading
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from rewinddb.consensus import logstore
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    MemberChange,
    Snapshot,
    encode_conf_change,
    entries_bytes,
)
from rewinddb.consensus.raftlog import Compacted, SnapshotUnavailable, Unavailable
from rewinddb.model.errors import Corrupt, DiskFull, RewindError
from rewinddb.wal import disk_full
from rewinddb.wal.synced_end import NAME as SYNCED_NAME
from tests.consensus.manual_reactor import cached_indexes
from tests.example_counts import examples
from tests.wal.lossy_disk import FOLDER, LossyDisk

ALL = 1 << 40


class Opened:
    """A store whose appends wait for the sync."""

    def __init__(self, disk, applied_index=0, **options):
        self.disk = disk
        self.store = LogStore(FOLDER, applied_index, files=disk, segment_bytes=4000, **options)
        self.store.on_failure = lambda error: self.answered.set()
        self.answered = threading.Event()

    def append(self, entries=(), hard_state=None):
        self.answered.clear()
        if self.store.append(list(entries), hard_state, self.answered.set):
            assert self.answered.wait(60)
            if self.store.failed is None:
                self.store.mark_synced()

    def reopened(self, applied_index=0, **options):
        self.store.close()
        return Opened(self.disk, applied_index, **options)


@pytest.fixture
def opened():
    return Opened(LossyDisk())


def entries(first, count, raft_term=1, size=10):
    return [
        Entry(i, raft_term, EntryKind.NORMAL, f"{i}/{raft_term}".encode() * size) for i in range(first, first + count)
    ]


def contents(store):
    return store.entries(store.first_index(), store.last_index() + 1, ALL)


appends = st.tuples(st.integers(0, 8), st.integers(1, 6), st.integers(0, 1), st.integers(0, 120))


STEPS = st.sampled_from(["reopen", "let go", "release", "restart"])


@mock.patch.object(logstore, "SINGLE_MEMBER_CACHE_BYTES", 0)
@settings(max_examples=examples(60))
@given(st.lists(st.one_of(appends, appends, STEPS), max_size=20), st.sampled_from([0, 500, ALL]))
@example(
    [*2 * [(0, 1, 0, 0)], (0, 2, 0, 93), "restart", (0, 1, 0, 0), "reopen", *2 * [(0, 1, 0, 0)], (1, 6, 0, 95),
     (8, 6, 0, 0), (2, 6, 0, 2), (1, 3, 1, 42), "release", "reopen"],
    0,
)  # fmt: skip
@example([(0, 2, 0, 0), (0, 4, 0, 96), (0, 5, 0, 107), (1, 1, 0, 0), (2, 6, 0, 0), "release", "reopen"], 0)
@example([(0, 1, 0, 36), *[(8, 6, 1, size) for size in (59, 87, 55, 24, 8, 6)], (5, 1, 0, 0), "release", "reopen"], 0)
def test_matches_reference_storage(steps, cache_bytes):
    """Covers appends, conflicting entries, releases and snapshots, with any cache contents."""
    opened, raft_term = Opened(LossyDisk(), cache_bytes=cache_bytes), 1
    gone, gone_term, log = 0, 0, []  # the last entry before the log, and the log
    written = {}  # entries by index, also released ones
    for step in steps:
        store, last = opened.store, gone + len(log)
        if step == "reopen":
            opened = opened.reopened(gone, cache_bytes=cache_bytes)
            # Released entries reappear if the oldest remaining segment rewrote them.
            back = range(opened.store.first_index(), gone + 1)
            if back:
                gone, log = back[0] - 1, [written[index] for index in back] + log
                gone_term = written[gone].raft_term if gone else 0
        elif step == "let go":
            store.release_cache(gone + len(log) * 2 // 3)
        elif step == "release":
            expected = gone + len(log) * 2 // 3 + 1
            store.release_before(expected)
            released = store.first_index() - 1 - gone
            assert 0 <= released < max(expected - gone, 1)
            if released:
                gone, gone_term, log = gone + released, log[released - 1].raft_term, log[released:]
        elif step == "restart":
            raft_term += 1
            gone, gone_term, log = last + 3, raft_term, []
            written[gone] = entries(gone, 1, raft_term)[0]  # the snapshot has it
            store.restart_after(Snapshot(gone, raft_term, ConfState(voters=(1,))))
            opened.append((), HardState(raft_term, 1, gone))
        else:
            back, count, newer, size = step
            back = min(back, len(log))
            raft_term += newer or bool(back)
            fresh = entries(last - back + 1, count, raft_term, size)
            log = log[: len(log) - back] + fresh
            written |= {entry.index: entry for entry in fresh}
            opened.append(fresh, HardState(raft_term, 1, 0))
        store, last = opened.store, gone + len(log)
        assert entries_bytes([written[index] for index in cached_indexes(store, opened.disk)]) <= cache_bytes
        assert (store.first_index(), store.last_index(), store.synced_index) == (gone + 1, last, last)
        assert store.initial_state()[0].raft_term == (raft_term if last else 0)
        got = [] if not log else contents(store)
        while len(got) < len(log):
            got += store.entries(gone + len(got) + 1, last + 1, ALL)
        assert got == log
        if len(log) > 1:  # and nothing after the requested range
            half = len(log) // 2
            part = store.entries(gone + 1, gone + 1 + half, ALL)
            assert part and part == log[: len(part)] and len(part) <= half
            assert store.entries(last, last + 1, ALL) == log[-1:]
        assert [store.term(index) for index in range(gone, last + 1)] == [gone_term, *(one.raft_term for one in log)]
    opened.store.close()


def test_new_log_is_bootstrapped_once(opened):
    store = opened.store
    assert (store.first_index(), store.last_index(), store.term(0)) == (1, 0, 0)
    assert store.initial_state() == (HardState(), ConfState())
    store.bootstrap(ConfState(voters=(1, 2, 3)))
    with pytest.raises(RewindError):
        store.bootstrap(ConfState(voters=(1,)))
    again = opened.reopened().store
    assert again.initial_state() == (HardState(), ConfState(voters=(1, 2, 3)))
    with pytest.raises(RewindError):
        again.bootstrap(ConfState(voters=(1,)))
    again.close()


def test_entries_that_would_leave_a_gap_are_refused(opened):
    opened.append(entries(1, 3))
    with pytest.raises(Corrupt, match=r"entry 5 .* 3"):
        opened.store.append(entries(5, 1), None, None)
    opened.append(entries(4, 1))
    assert contents(opened.store) == entries(1, 4)
    opened.store.close()


def test_all_entry_kinds_are_read_back():
    opened = Opened(LossyDisk(), cache_bytes=0)
    written = [Entry(index + 1, 1, kind, b"x") for index, kind in enumerate(EntryKind)]
    opened.append(written)
    assert opened.store.entries(1, 4, ALL) == written
    assert opened.reopened().store.entries(1, 4, ALL) == written


def test_size_limit_returns_at_least_one_entry(opened):
    opened.append(entries(1, 9))
    for store in (opened.store, opened.reopened(cache_bytes=0).store):
        assert [entry.index for entry in store.entries(2, 8, 0)] == [2]
        assert [entry.index for entry in store.entries(2, 8, 100)] == [2, 3]
        with pytest.raises(Unavailable):
            store.entries(2, 11, ALL)
        with pytest.raises(Unavailable):
            store.term(10)


def test_commit_index_is_deferred_until_close(opened):
    opened.append(entries(1, 3), HardState(1, 1, 0))
    groups = opened.disk.sync_calls
    assert not opened.store.append([], HardState(1, 1, 3), None)
    assert opened.store.initial_state()[0].commit == 3
    assert opened.disk.sync_calls == groups
    assert opened.reopened().store.initial_state()[0] == HardState(1, 1, 3)


def test_commit_index_is_written_with_next_entries(opened):
    """Otherwise a killed member would not know the configurations that it applied since its last flush."""
    opened.append(entries(1, 3), HardState(1, 1, 0))
    opened.store.defer_commit(HardState(1, 1, 3))
    opened.append(entries(4, 1))
    killed = opened.disk.after_power_loss(random.Random(1))
    assert LogStore(FOLDER, files=killed).initial_state()[0] == HardState(1, 1, 3)


def test_a_vote_is_written_at_once(opened):
    assert opened.store.append([], HardState(4, 2, 0), lambda: None)
    opened.store._writer.close()
    assert LogStore(FOLDER, files=opened.disk).initial_state()[0] == HardState(4, 2, 0)


def test_the_commit_index_is_never_behind_what_is_applied(opened):
    opened.append(entries(1, 5), HardState(1, 1, 0))
    assert opened.reopened(applied_index=4).store.initial_state()[0].commit == 4


def test_the_configuration_is_the_one_at_the_applied_index(opened):
    opened.store.bootstrap(ConfState(voters=(1,)))
    opened.append(entries(1, 10))
    opened.store.save_conf_state(4, ConfState(voters=(1, 2)))
    opened.store.save_conf_state(8, ConfState(voters=(1, 2, 3)))
    for applied_index, voters in ((3, (1,)), (4, (1, 2)), (7, (1, 2)), (8, (1, 2, 3)), (10, (1, 2, 3))):
        opened = opened.reopened(applied_index)
        assert opened.store.initial_state()[1].voters == voters


def test_unsaved_configuration_is_replayed_from_log(opened):
    opened.store.bootstrap(ConfState(voters=(1,)))
    joint = ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2), MemberChange(ChangeKind.ADD_LEARNER, 3)))
    simple = ConfChange((MemberChange(ChangeKind.ADD_VOTER, 3),))
    changes = {3: joint, 5: ConfChange(), 6: simple}
    opened.append(
        [
            Entry(index, 1, EntryKind.CONF_CHANGE_V2, encode_conf_change(changes[index]))
            if index in changes
            else Entry(index, 1, EntryKind.NORMAL, b"")
            for index in range(1, 9)
        ]
    )
    started = ConfState((1, 2), (3,), (1,), (), auto_leave=True)
    left, whole = ConfState((1, 2), (3,)), ConfState((1, 2, 3))
    for applied_index, state in ((2, ConfState((1,))), (3, started), (4, started), (5, left), (6, whole), (8, whole)):
        opened = opened.reopened(applied_index)
        assert opened.store.initial_state()[1] == state
    opened.store.save_conf_state(5, left)
    assert opened.reopened(8).store.initial_state()[1] == whole


def test_truncated_conf_change_is_ignored(opened):
    opened.store.bootstrap(ConfState(voters=(1,)))
    change = encode_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2),)))
    opened.append([Entry(1, 1, EntryKind.NORMAL, b""), Entry(2, 1, EntryKind.CONF_CHANGE_V2, change)])
    opened.append([Entry(2, 2, EntryKind.NORMAL, b"")])
    assert opened.reopened(2).store.initial_state()[1] == ConfState((1,))


def test_conf_change_replaced_by_snapshot_is_ignored(opened):
    opened.store.bootstrap(ConfState(voters=(1,)))
    change = encode_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2),)))
    opened.append([*entries(1, 5), Entry(6, 1, EntryKind.CONF_CHANGE_V2, change)])
    opened.store.restart_after(Snapshot(5, 2, ConfState(voters=(1, 3))))
    opened.append(entries(6, 1, raft_term=2))
    assert opened.reopened(6).store.initial_state()[1] == ConfState((1, 3))


def test_log_ending_before_applied_index_is_rejected(opened):
    opened.append(entries(1, 5))
    with pytest.raises(Corrupt, match=r"entries 1 to 5, but the stored data is as of entry 6"):
        opened.reopened(applied_index=6)


def test_release_keeps_hard_state_and_configuration():
    opened = Opened(LossyDisk())
    opened.store.bootstrap(ConfState(voters=(1, 2)))
    for first in range(1, 100, 5):
        opened.append(entries(first, 5, raft_term=1 + first // 50, size=20), HardState(1 + first // 50, 2, first))
    before = contents(opened.store)
    opened.store.release_before(60)
    first = opened.store.first_index()
    assert 20 < first <= 60
    for _ in range(2):
        store = opened.store
        assert store.first_index() == first
        assert contents(store) == before[first - 1 :]
        assert store.term(first - 1) == before[first - 2].raft_term
        with pytest.raises(Compacted):
            store.entries(first - 1, first + 1, ALL)
        with pytest.raises(Compacted):
            store.term(first - 2)
        assert store.initial_state() == (HardState(2, 2, 96), ConfState(voters=(1, 2)))
        opened = opened.reopened(applied_index=90)
    opened.store.close()


def test_states_are_carried_into_new_segments():
    """Each new segment starts with them, also after a restart."""
    opened = Opened(LossyDisk())
    opened.store.bootstrap(ConfState(voters=(1, 2)))
    opened.append(entries(1, 1), HardState(1, 2, 0))
    opened = opened.reopened(applied_index=1)
    for index in range(2, 200):
        opened.append(entries(index, 1, size=20))
    opened.store.release_before(190)
    assert opened.store.first_index() > 100
    state, configuration = opened.reopened(applied_index=195).store.initial_state()
    assert (state.raft_term, state.vote, configuration) == (1, 2, ConfState(voters=(1, 2)))


def test_spares_are_deleted_when_disk_is_low():
    opened = Opened(LossyDisk())
    for first in range(1, 100, 5):
        opened.append(entries(first, 5, size=20))
    assert opened.store.term_runs(1, 100) == [(1, 1)]
    assert [record.log_index for record in opened.store.reader.read(40, 45, ALL)] == [40, 41, 42, 43, 44]
    files = len(opened.store.segments)
    opened.store.drop_spares()
    opened.store.release_before(60)
    opened.store.close()
    assert len(opened.store.segments) < files
    assert sorted(opened.disk.files) == sorted([SYNCED_NAME, *(segment.path.name for segment in opened.store.segments)])


class Older:
    """Retains each released segment and the terms of its entries."""

    def __init__(self):
        self.terms, self.files = [], []

    def record_terms(self, terms):
        self.terms += terms

    def take(self, segment):
        self.files.append(segment.first_index)
        return False


def test_retainer_receives_terms_of_released_entries():
    older = Older()
    opened = Opened(LossyDisk(), older=older)
    for first in range(1, 100, 5):
        opened.append(entries(first, 5, raft_term=1 + first // 20, size=20))
    for index in (50, 90):
        opened.store.release_before(index)
    kept = opened.store.first_index()
    opened.store.close()
    assert older.files[0] == 1 and older.files[-1] < kept
    for index in range(1, kept):
        raft_term = max(start for start in older.terms if start[0] <= index)[1]
        assert raft_term == 1 + (index - (index - 1) % 5) // 20


def test_store_waits_for_space_and_resumes(monkeypatch):
    monkeypatch.setattr(disk_full, "RETRY_S", 0)
    opened, seen, has_to_yield = Opened(LossyDisk()), [], [False]
    store, disk = opened.store, opened.disk
    store.wait_for_space(lambda: has_to_yield[0])

    def make_room():
        seen.append(store.is_out_of_space)
        disk.fail_at, has_to_yield[0] = None, False

    store._writer.space._free_space = make_room
    disk.fail_with, disk.fail_at = errno.ENOSPC, 1
    opened.append(entries(1, 2))
    has_to_yield[0] = True
    opened.append(entries(3, 2))
    assert (seen, store.is_out_of_space, store.failed) == ([True, True], False, None)
    store.close()


def test_log_starting_after_applied_index_is_rejected():
    opened = Opened(LossyDisk())
    for first in range(1, 100, 5):
        opened.append(entries(first, 5, size=20))
    opened.store.release_before(60)
    with pytest.raises(Corrupt, match="the stored data is as of entry 10"):
        opened.reopened(applied_index=10)


def test_a_snapshot_restarts_the_log(opened):
    opened.store.bootstrap(ConfState(voters=(1,)))
    opened.append(entries(1, 8))
    snapshot = Snapshot(20, 3, ConfState(voters=(1, 2)))
    opened.store.restart_after(snapshot)
    opened.append([], HardState(3, 0, 20))
    for _ in range(2):
        store = opened.store
        assert (store.first_index(), store.last_index(), store.synced_index, store.term(20)) == (21, 20, 20, 3)
        assert store.initial_state() == (HardState(3, 0, 20), ConfState(voters=(1, 2)))
        opened = opened.reopened(applied_index=20)
    opened.append(entries(21, 3, 3))
    assert contents(opened.reopened(applied_index=20, cache_bytes=0).store) == entries(21, 3, 3)


def test_interrupted_snapshot_install_restarts_log(opened):
    opened.append(entries(1, 8))
    snapshot = Snapshot(20, 3, ConfState(voters=(1, 2)))
    again = opened.reopened(applied_index=20, installed=snapshot)
    assert (again.store.first_index(), again.store.last_index(), again.store.initial_state()[1]) == (
        21,
        20,
        snapshot.conf,
    )
    again.append(entries(21, 1, 3), HardState(3, 0, 20))
    assert again.reopened(applied_index=20, installed=snapshot).store.last_index() == 21


def test_snapshot_over_conflicting_entries_restarts_log(opened):
    opened.append(entries(1, 30, 2))
    snapshot = Snapshot(20, 3, ConfState(voters=(1, 2)))
    store = opened.reopened(applied_index=20, installed=snapshot).store
    assert (store.first_index(), store.last_index(), store.term(20)) == (21, 20, 3)
    store.close()


def test_log_continuing_from_snapshot_is_kept(opened):
    opened.append(entries(1, 30, 3))
    store = opened.reopened(applied_index=20, installed=Snapshot(20, 3)).store
    assert (store.first_index(), store.last_index()) == (1, 30)


def test_snapshot_comes_from_snapshot_source(opened):
    with pytest.raises(SnapshotUnavailable):
        opened.store.snapshot()
    opened.store.snapshot_source = lambda: Snapshot(3, 1)
    assert opened.store.snapshot() == Snapshot(3, 1)


def test_recent_entries_are_read_from_cache(opened):
    opened.append(entries(1, 50))
    assert opened.store.sync_times.longest_s() > 0
    opened.disk.pread = None
    assert [entry.index for entry in opened.store.entries(1, 51, ALL)] == list(range(1, 51))
    opened.store.close()


@mock.patch.object(logstore, "SINGLE_MEMBER_CACHE_BYTES", 0)
@pytest.mark.parametrize("synced", [3, 4])
def test_unsynced_entries_are_never_evicted(synced):
    disk, may_sync = LossyDisk(), threading.Event()
    opened = Opened(disk)
    opened.append(entries(1, synced))
    datasync = disk.datasync
    disk.datasync = lambda handle: may_sync.wait(60) and datasync(handle)
    late, results = entries(synced + 1, 3), threading.Event()
    opened.store.append(late, None, results.set)
    opened.store.release_cache(synced)
    assert opened.store.entries(synced + 1, synced + 4, ALL) == late
    may_sync.set()
    assert results.wait(60)
    opened.store.mark_synced()
    opened.store.close()


def test_applied_entries_are_evicted_above_threshold(opened):
    opened.append(entries(1, 50, size=2000))
    opened.store.release_cache(40)
    assert cached_indexes(opened.store, opened.disk) == list(range(41, 51))
    opened.store.release_cache(50)
    assert cached_indexes(opened.store, opened.disk) == list(range(41, 51)), "the cache is below the threshold"
    assert contents(opened.store) + opened.store.entries(41, 51, ALL) == entries(1, 50, size=2000)
    opened.store.close()


def test_full_disk_is_reported_and_remembered(opened):
    opened.append(entries(1, 3))
    opened.disk.fail_at, opened.disk.fail_with = opened.disk.operations + 1, 28
    opened.append(entries(4, 1))
    assert isinstance(opened.store.failed, DiskFull)
    with pytest.raises(DiskFull):
        opened.store.append(entries(5, 1), None, None)
    opened.store.defer_commit(HardState(1, 1, 3))
    opened.store.close()  # without a second report
    opened.disk.fail_at = None
    assert contents(LogStore(FOLDER, files=opened.disk))[:3] == entries(1, 3)


def test_truncation_lowers_synced_index():
    """Other processes read the files up to that index."""
    opened = Opened(LossyDisk(), cache_bytes=0)
    store, seen = opened.store, []
    opened.append(entries(1, 4))
    for fresh in (entries(5, 2), entries(3, 1, 2), entries(4, 2, 2)):
        store.append(fresh, None, None)
    for _ in range(2):
        seen.append(store.synced_index)
        store.close()
        store.mark_synced()
    assert (seen, store.synced_index) == ([2, 2], 3)


def test_entries_that_a_snapshot_has_replaced_never_count_as_synced(opened):
    opened.store.append(entries(1, 30), None, None)
    opened.store.restart_after(Snapshot(20, 3))
    opened.store.mark_synced()
    assert opened.store.synced_index == 20
    opened.store.close()


def test_full_cache_keeps_unsynced_and_newest_entries():
    opened = Opened(LossyDisk(), cache_bytes=entries_bytes(entries(1, 4)))
    store = opened.store
    opened.append(entries(1, 5))
    assert cached_indexes(store, opened.disk) == [3, 4, 5]
    written = threading.Event()
    store.append(entries(6, 1), None, None)
    store.append(entries(7, 9), None, written.set)
    assert written.wait(60)
    store.mark_synced()  # only the first of the two
    assert cached_indexes(store, opened.disk) == list(range(7, 16))
    store.close()


@pytest.mark.parametrize(
    ("state", "is_written"), [(HardState(2, 1, 0), True), (HardState(1, 2, 0), True), (HardState(1, 1, 1), False)]
)
def test_term_or_vote_is_written_once_without_entries(opened, state, is_written):
    opened.append(entries(1, 1), HardState(1, 1, 0))
    assert [opened.store.append([], state, None) for _ in range(2)] == [is_written, False]
    assert opened.reopened().store.initial_state()[0] == state


def test_append_after_snapshot_always_syncs(opened):
    opened.append(entries(1, 1), HardState(1, 1, 0))
    opened.store.restart_after(Snapshot(20, 1))
    assert opened.store.append([], None, None)
    opened.store.close()


@pytest.mark.parametrize(("written", "state"), [(entries(1, 1), None), ([], HardState(1))])
def test_used_log_cannot_be_bootstrapped(opened, written, state):
    opened.append(written, state)
    with pytest.raises(RewindError):
        opened.store.bootstrap(ConfState(voters=(1,)))
    opened.store.close()


def test_commit_index_defaults_to_applied_index(opened):
    opened.append(entries(1, 3))
    assert opened.reopened(applied_index=2).store.initial_state()[0] == HardState(commit=2)


@pytest.mark.parametrize(
    ("snapshot", "applied_index", "log"),
    [
        (Snapshot(5, 1), 5, (1, 5)),
        (Snapshot(5, 2), 5, (6, 5)),
        (Snapshot(1, 2), 1, (2, 1)),
        (Snapshot(6, 1), 6, (7, 6)),
        (Snapshot(9, 2), 3, (1, 5)),  # the state machine had not installed it yet
    ],
)
def test_log_restarts_only_for_applied_uncovered_snapshot(opened, snapshot, applied_index, log):
    opened.append(entries(1, 5))
    store = opened.reopened(applied_index, installed=snapshot).store
    assert (store.first_index(), store.last_index()) == log
    store.close()


def test_a_sealed_file_is_released_once_none_of_its_entries_is_needed(opened):
    for first in (1, 4, 7):
        opened.append(entries(first, 3))
        opened.store.roll()
    opened.append(entries(10, 1))
    firsts = []
    for index in (3, 4, 2, 9, 10):
        opened.store.release_before(index)
        firsts.append(opened.store.first_index())
    assert firsts == [1, 4, 4, 7, 10]
    with pytest.raises(Corrupt, match="as of entry 8"):
        opened.reopened(applied_index=8)
