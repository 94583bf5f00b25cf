"""Tailing the log from another process returns exactly the committed entries, across truncations and segments."""

import threading

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import Entry, EntryKind
from rewinddb.wal.log_tail import READ_BYTES, EntriesGone, Known, LogTail
from rewinddb.wal.record import HEADER_BYTES
from tests.example_counts import examples
from tests.wal.lossy_disk import FOLDER, LossyDisk

ALL = 1 << 40


class Written:
    """A log writer with a tail. Entries are identified by index and term."""

    def __init__(self, read_bytes=READ_BYTES):
        self.disk = LossyDisk()
        self.store = LogStore(FOLDER, 0, files=self.disk, segment_bytes=3000)
        self.tail = LogTail(FOLDER, self.disk, read_bytes)
        self.log = []

    def append(self, back, count, raft_term, size):
        del self.log[len(self.log) - back :]
        first = len(self.log) + 1
        fresh = [
            Entry(index, raft_term, EntryKind.NORMAL, b"%d/%d" % (index, raft_term) * size)
            for index in range(first, first + count)
        ]
        self.log += fresh
        synced = threading.Event()
        self.store.append(fresh, None, synced.set)
        assert synced.wait(60)
        self.store.mark_synced()

    def known(self, last_index):
        first = self.store.first_index()
        return Known(first, last_index, self.store.term_runs(first, last_index))

    def close(self):
        """Closes the tail first, so that it keeps no removed file open."""
        self.tail.close()
        self.store.close()

    def entries(self, first, last):
        return [(entry.index, entry.raft_term, entry.data) for entry in self.log[first - 1 : last]]


def as_entries(records):
    return [(record.log_index, record.raft_term, record.payload) for record in records]


steps = st.tuples(st.integers(0, 5), st.integers(1, 6), st.integers(1, 150), st.integers(0, 8), st.integers(1, 4000))


@pytest.mark.slow
@settings(max_examples=examples(80))
@given(st.lists(steps, max_size=14), st.sampled_from([HEADER_BYTES, 300, READ_BYTES]))
def test_returns_only_committed_entries(steps, read_bytes):
    written, raft_term, committed, shipped = Written(read_bytes), 1, 0, 0
    for back, count, size, more, max_bytes in steps:
        back = min(back, len(written.log) - committed)
        raft_term += bool(back) or size % 3 == 0  # some new terms truncate nothing
        written.append(back, count, raft_term, size)
        committed = min(len(written.log), committed + more)
        known = written.known(committed)
        while found := written.tail.read(shipped + 1, known, max_bytes):
            assert as_entries(found) == written.entries(shipped + 1, shipped + len(found))
            shipped += len(found)
        assert shipped == committed
    written.close()


def test_entry_of_an_unreported_term_is_read_once_it_is_committed():
    written = Written()
    written.append(0, 2, raft_term=1, size=1)
    written.append(0, 2, raft_term=2, size=1)
    assert as_entries(written.tail.read(1, written.known(2), ALL)) == written.entries(1, 2)
    assert as_entries(written.tail.read(3, written.known(4), ALL)) == written.entries(3, 4)
    written.close()


def test_released_entry_raises():
    written = Written()
    for _ in range(30):
        written.append(0, 5, 1, 60)
    written.store.release_before(100)
    first = written.store.first_index()
    assert 1 < first <= 100
    with pytest.raises(EntriesGone):
        written.tail.read(1, written.known(150), ALL)
    assert as_entries(written.tail.read(first, written.known(150), ALL)) == written.entries(first, 150)
    written.close()


def test_unreported_release_raises():
    written = Written()
    for _ in range(30):
        written.append(0, 5, 1, 60)
    known, names = written.known(150), written.disk.names(FOLDER)
    written.store.release_before(100)
    written.append(0, 1, 1, 60)
    with pytest.raises(EntriesGone, match="holds entry 1"):
        written.tail.read(1, known, ALL)
    written.disk.names = lambda directory: names
    with pytest.raises(EntriesGone):
        written.tail.read(1, known, ALL)
    written.close()


def test_missing_segment_raises():
    written = Written(read_bytes=300)
    for _ in range(30):
        written.append(0, 5, 1, 60)
    known = written.known(150)
    assert written.tail.read(1, known, 1)
    written.store.release_before(100)
    written.append(0, 1, 1, 60)
    read = 1
    with pytest.raises(EntriesGone):
        while found := written.tail.read(read + 1, known, 1):
            assert [record.log_index for record in found] == list(range(read + 1, read + 1 + len(found)))
            read += len(found)
    written.close()


def test_unwritten_entries_are_read_later():
    written = Written()
    written.append(0, 5, 1, 60)
    known = Known(1, 10, [(1, 1)])
    assert as_entries(written.tail.read(1, known, ALL)) == written.entries(1, 5)
    assert written.tail.read(6, known, ALL) == []
    written.append(0, 5, 1, 60)
    assert as_entries(written.tail.read(6, known, ALL)) == written.entries(6, 10)
    written.close()


def test_missing_directory_raises(tmp_path):
    (tmp_path / "kept").mkdir()
    with pytest.raises(FileNotFoundError):
        LogTail(tmp_path / "log", older=tmp_path / "kept").read(1, Known(1, 1, [(1, 1)]), ALL)


def test_read_can_seek():
    written = Written()
    for _ in range(20):
        written.append(0, 5, 1, 60)
    known = written.known(100)
    for first in (90, 3, 41, 100, 1):
        assert as_entries(written.tail.read(first, known, 2000))[0] == written.entries(first, first)[0]
    assert written.tail.read(101, known, ALL) == []
    written.close()


def test_retained_segments_are_found(tmp_path):
    """Their directory is created with the first move, possibly while the tail is open."""
    log, kept = tmp_path / "log", tmp_path / "kept"
    store = LogStore(log, 0, segment_bytes=1 << 12)
    entries = [Entry(index, 1, EntryKind.NORMAL, b"x" * 500) for index in range(1, 31)]
    for entry in entries:
        synced = threading.Event()
        store.append([entry], None, synced.set)
        assert synced.wait(60)
        store.mark_synced()
    tail = LogTail(log, older=kept)
    known = Known(1, 30, store.term_runs(1, 30))
    assert tail.read(1, known, 1)[0].log_index == 1
    first = store.segments[0].path
    kept.mkdir()
    first.rename(kept / first.name)
    found = []
    while len(found) < len(entries):
        found += tail.read(len(found) + 1, known, 1000)
    assert [record.log_index for record in found] == list(range(1, 31))
    tail.close()
    store.close()


def written_log(read_bytes=READ_BYTES):
    """Entries 10 to 49 have 240 bytes each; they are in several files."""
    written = Written(read_bytes)
    for _ in range(10):
        written.append(0, 5, 1, 60)
    return written


@pytest.mark.parametrize("read_bytes", [HEADER_BYTES, 700, READ_BYTES])
def test_read_stops_at_size_limit_or_commit_index(read_bytes):
    written = written_log(read_bytes)
    for max_bytes, last_index, count in ((1, 49, 1), (240, 49, 1), (241, 49, 2), (4800, 49, 20), (ALL, 31, 22)):
        found = written.tail.read(10, written.known(last_index), max_bytes)
        assert as_entries(found) == written.entries(10, 9 + count)
    written.tail.close()
    assert as_entries(written.tail.read(32, written.known(49), 1)) == written.entries(32, 32), "it opens again"
    written.close()


def test_sequential_read_lists_directory_only_at_segment_end():
    written = written_log(read_bytes=300)
    disk, sizes, listed = written.disk, [], []
    known, files, pread, names = written.known(49), len(written.store.segments), disk.pread, disk.names
    disk.pread = lambda handle, size, offset: sizes.append(size) or pread(handle, size, offset)
    disk.names = lambda directory: listed.append(directory) or names(directory)
    assert written.tail.read(12, known, 1)
    assert sizes == [READ_BYTES], "the file that has it is searched in large steps"
    for index in range(13, 50):
        assert as_entries(written.tail.read(index, known, 1)) == written.entries(index, index)
    assert set(sizes[1:]) == {300} and len(sizes) <= 38 + 3 * files and len(listed) <= files
    sizes.clear()
    assert (written.tail.read(50, known, ALL), sizes) == ([], [])
    written.close()


def test_data_is_read_once_and_files_are_read_only():
    written = Written()
    written.append(0, 8, 1, 60)
    known, offsets, pread, writable = written.known(8), [], written.disk.pread, set(written.disk.writable)
    written.disk.pread = lambda handle, size, offset: offsets.append(offset) or pread(handle, size, offset)
    for index in range(1, 8):
        assert as_entries(written.tail.read(index, known, 1)) == written.entries(index, index)
    assert offsets == sorted(set(offsets)) and written.disk.writable == writable
    written.close()


def test_last_write_before_segment_switch_is_not_skipped():
    written = Written()
    written.append(0, 5, 1, 60)
    known, names = Known(1, 30, [(1, 1)]), written.disk.names
    assert len(written.tail.read(1, known, ALL)) == 5

    def after_more_was_written(directory):
        written.disk.names = names
        written.append(0, 25, 1, 60)
        return names(directory)

    written.disk.names = after_more_was_written
    assert as_entries(written.tail.read(6, known, ALL)) == written.entries(6, 30)
    written.close()


def test_entry_reported_as_released_is_not_read():
    written = written_log()
    with pytest.raises(EntriesGone, match="begins with entry 11; entry 10 is gone"):
        written.tail.read(10, Known(11, 49, [(1, 1)]), ALL)
    written.close()


def test_term_before_first_run_is_unknown():
    known = Known(3, 9, [(3, 1), (5, 4)])
    assert [known.term(index) for index in range(2, 7)] == [None, 1, 1, 4, 4]
