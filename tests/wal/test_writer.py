"""The writer thread: group commit, segments, recycling, concurrent readers and fatal failures."""

import errno
import itertools
import random
import threading
from types import SimpleNamespace

import pytest

from rewinddb.model.errors import Corrupt, DiskFull, SyncFailed
from rewinddb.wal import disk_full
from rewinddb.wal import writer as writer_module
from rewinddb.wal.reader import open_log
from rewinddb.wal.record import HEADER_BYTES, Kind, Record, decode
from rewinddb.wal.segment import decode_header, is_spare
from rewinddb.wal.sync_timer import SyncTimer
from rewinddb.wal.synced_end import NAME as SYNCED_NAME
from rewinddb.wal.writer import GROW_BYTES, LogWriter
from tests.wal.kit import entries
from tests.wal.log_session import SEGMENT_BYTES, LogSession
from tests.wal.lossy_disk import FOLDER, PAGE, LossyDisk

pytestmark = pytest.mark.usefixtures("whoever_syncs")


def test_records_queued_before_start_form_one_group():
    disk = LossyDisk()
    opened = open_log(FOLDER, disk)
    writer = LogWriter(opened, files=disk)
    order, done = [], threading.Event()
    for index in range(1, 51):
        writer.append(entries(index, 1), lambda index=index: order.append(index))
    writer.append(entries(51, 1), done.set)
    writer.start()
    assert done.wait(60)
    assert order == list(range(1, 51))
    assert writer.synced_groups == 2  # the segment header, and all entries
    assert writer.queued_bytes == 0
    writer.close()
    assert [record.log_index for record in writer.reader().read(1, 52, 1 << 30)] == list(range(1, 52))


def test_a_log_grows_over_segments_and_reads_back():
    session = LogSession(LossyDisk(short_writes=1000))
    for index in range(1, 60):
        assert session.append(entries(index, 1))
    assert len(session.writer.segments) > 3
    assert all(segment.end <= SEGMENT_BYTES for segment in session.writer.segments)
    session.end()
    again = LogSession(session.files)
    assert again.entries == session.entries
    assert again.opened.broken == []
    again.end()


def test_a_growing_file_is_filled_with_zeros_a_step_ahead():
    """Syncing a growing file costs more, so few groups grow it, and the others write only their own pages."""
    session = LogSession(LossyDisk(), segment_bytes=GROW_BYTES * 3 // 2)
    [sizes, written], pwrite = [[], [0]], session.files.pwrite

    def counting(handle, data, offset):
        written[-1] += len(data)
        return pwrite(handle, data, offset)

    session.files.pwrite = counting
    for index in range(1, 14):
        assert session.append(entries(index, 1, size=50_000))
        sizes.append(len(session.files.contents(session.writer.segments[-1].path.name)))
        written.append(0)
    assert sizes == [GROW_BYTES] * 9 + [GROW_BYTES * 3 // 2] * 4
    assert [size > 200_000 for size in written[:13]] == [True] + 8 * [False] + [True] + 3 * [False]
    session.end()


def test_an_entry_larger_than_a_segment_has_one_to_itself():
    session = LogSession(LossyDisk())
    assert session.append([*entries(1, 1), *entries(2, 1, size=9000), *entries(3, 1)])
    assert [segment.first_index for segment in session.writer.segments] == [1, 2, 3]
    session.end()
    assert LogSession(session.files).entries == session.entries


def test_recycled_file_hides_old_records():
    session = LogSession(LossyDisk())
    for index in range(1, 40):
        session.append(entries(index, 1, size=200))
    session.writer.release_before(30)
    session.settle()
    kept = session.writer.segments[0].first_index
    assert kept > 10
    logs = session.files.files.keys() - {SYNCED_NAME}
    assert sorted(map(is_spare, logs)) == [False] * len(session.writer.segments) + [True, True]
    for index in range(40, 52):
        session.append(entries(index, 1, size=300))
    assert not any(map(is_spare, session.files.files))
    session.end()
    again = LogSession(session.files)
    assert min(again.entries) == again.opened.log_state.first_index == kept
    assert max(again.entries) == 51
    assert again.opened.broken == []
    again.end()


def test_oversized_file_is_not_recycled():
    session = LogSession(LossyDisk())
    for index, size in enumerate((10, 9000, 10, 10), 1):
        session.append(entries(index, 1, size=size))
    session.writer.release_before(3)
    session.settle()
    assert [name for name in session.files.files if is_spare(name)] == ["spare-00000001.wal"]
    session.end()


def test_retained_files_are_not_recycled():
    disk, taken = LossyDisk(), []

    def take(segment):
        taken.append(segment.first_index)
        return segment.first_index < 3  # as moved elsewhere

    writer = LogWriter(open_log(FOLDER, disk), files=disk, retain_segment=take)
    writer.start()
    for index in range(1, 5):
        writer.append(entries(index, 1))
        writer.roll()
    writer.release_before(4)
    writer.close()
    assert taken == [1, 2, 3]
    assert sorted(int(name[:8], 16) for name in disk.files if name[0] == "0") == [1, 2, 4, 5]
    assert [name for name in disk.files if is_spare(name)] == ["spare-00000003.wal"]


def test_a_recycled_file_is_overwritten_in_whole_pages():
    """Half a page would have to be read from the disk first."""
    session = LogSession(LossyDisk())
    writes = []
    pwrite = session.files.pwrite

    def noting(handle, data, offset):
        if session.files.handles[handle] is not session.files.files.get(SYNCED_NAME):
            writes.append(offset + len(data))
        return pwrite(handle, data, offset)

    session.files.pwrite = noting
    for index in range(1, 40):
        session.append(entries(index, 1, size=30))
    session.end()
    assert writes
    assert all(end % PAGE == 0 or end == SEGMENT_BYTES for end in writes)


def test_release_keeps_needed_and_open_segments():
    session = LogSession(LossyDisk())
    for index in range(1, 40):
        session.append(entries(index, 1))
    third = session.writer.segments[2]
    session.writer.release_before(third.first_index - 1)
    session.settle()
    assert session.writer.segments[0].number == third.number - 1
    session.writer.release_before(10_000)
    session.settle()
    assert len(session.writer.segments) == 1
    session.end()


def test_roll_begins_a_segment_unless_the_open_one_is_empty():
    session = LogSession(LossyDisk())
    session.append(entries(1, 1))
    session.writer.roll()
    session.writer.roll()
    session.append(entries(2, 1))
    assert [segment.first_index for segment in session.writer.segments] == [1, 2]
    session.end()


def test_roll_on_new_log():
    disk = LossyDisk()
    writer = LogWriter(open_log(FOLDER, disk), files=disk)
    writer.start()
    writer.roll()
    writer.append(entries(1, 2))
    writer.close()
    assert (len(writer.segments), open_log(FOLDER, disk).log_state.last_index) == (1, 2)


def test_append_after_releasing_everything():
    session = LogSession(LossyDisk())
    session.append(entries(1, 3))
    session.writer.roll()
    session.writer.release_before(4)
    assert session.append(entries(4, 2))
    assert len(session.writer.segments) == 1
    assert [record.log_index for record in session.writer.reader().read(4, 6, 1 << 30)] == [4, 5]
    session.end()


def test_truncated_entries_are_not_read_back():
    session = LogSession(LossyDisk(), segment_bytes=100_000)
    session.append(entries(1, 10))
    session.writer.truncate_after(4, 1)
    assert session.append(entries(5, 2, raft_term=2))
    found = session.writer.reader().read(1, 7, 1 << 30)
    assert [(record.log_index, record.raft_term) for record in found] == [
        (1, 1),
        (2, 1),
        (3, 1),
        (4, 1),
        (5, 2),
        (6, 2),
    ]
    session.end()
    log_state = open_log(FOLDER, session.files).log_state
    assert (log_state.last_index, log_state.last_term, log_state.terms.term(4), log_state.terms.term(5)) == (6, 2, 1, 2)


def test_a_range_is_read_up_to_a_size_but_at_least_one_entry():
    session = LogSession(LossyDisk())
    session.append(entries(1, 20))
    reader = session.writer.reader()
    assert [record.log_index for record in reader.read(3, 9, 1)] == [3]
    assert [record.log_index for record in reader.read(3, 9, 450)] == [3, 4]
    assert [record.log_index for record in reader.read(3, 9, 1 << 20)] == [3, 4, 5, 6, 7, 8]
    session.end()


def test_a_range_over_any_number_of_files_is_read_whole():
    session = LogSession(LossyDisk())
    for index in range(1, 140):
        session.append(entries(index, 1, size=1))
        session.writer.roll()
    assert session.settle()
    reader = session.writer.reader()
    for first in (1, 70):
        assert [record.log_index for record in reader.read(first, 140, 1 << 30)] == list(range(first, 140))
    session.end()


@pytest.mark.parametrize("sizes", [(100, 100, 100), (60_000, 60_000, 60_000), (100, 100_000, 100)])
def test_entries_of_any_size_are_read_back(sizes):
    """A large entry does not fit in one read chunk."""
    session = LogSession(LossyDisk(), segment_bytes=1 << 20)
    written = [entry for index, size in enumerate(sizes, 1) for entry in entries(index, 1, size=size)]
    for record in written:
        assert session.append([record])
        assert session.writer.reader().read(1, record.log_index + 1, 1 << 30) == written[: record.log_index]
    session.end()


def test_corruption_while_open_is_detected():
    session = LogSession(LossyDisk(), segment_bytes=1 << 20)
    session.append(entries(1, 5))
    reader, [segment] = session.writer.reader(), session.writer.segments
    content = session.files.files[segment.path.name].now
    at = content.index(b"4:4:")
    content[at] ^= 1
    assert [record.log_index for record in reader.read(1, 4, 1 << 30)] == [1, 2, 3]
    for first in (1, 4, 5):
        with pytest.raises(Corrupt, match=f"{segment.path.name}, offset [0-9]+: entry 4 does not match its checksum"):
            reader.read(first, 6, 1 << 30)
    content[at] ^= 1
    with pytest.raises(Corrupt, match="Entry 0 is missing"):
        reader.read(0, 6, 1 << 30)
    session.end()


def test_drop_spares_frees_space():
    session = LogSession(LossyDisk())
    for index in range(1, 40):
        session.append(entries(index, 1, size=200))
    session.writer.release_before(20)
    session.settle()
    assert any(map(is_spare, session.files.files))
    session.writer.drop_spares()
    session.settle()
    assert not any(map(is_spare, session.files.files))
    session.writer.release_before(30)
    session.settle()
    assert not any(map(is_spare, session.files.files))
    session.end()
    assert max(LogSession(session.files).entries) == 39


def test_another_thread_reads_while_the_log_is_written():
    session = LogSession(LossyDisk())
    reader, problems, stop = session.writer.reader(), [], threading.Event()
    session.append(entries(1, 20))

    def read():
        try:
            while not stop.is_set():
                found = reader.read(1, 21, 1 << 30)
                assert [record.log_index for record in found] == list(range(1, 21))
        except Exception as error:
            problems.append(error)

    thread = threading.Thread(target=read)
    thread.start()
    try:
        for index in range(21, 150):
            assert session.append(entries(index, 1, size=10))
    finally:
        stop.set()
        thread.join()
        session.end()
    assert problems == []


@pytest.mark.parametrize(
    ("kind", "code", "error"),
    [
        ("sync", errno.EIO, SyncFailed),
        ("write", errno.EIO, SyncFailed),
        ("write", errno.ENOSPC, DiskFull),
        ("sync", errno.EDQUOT, DiskFull),
        ("create", errno.EROFS, DiskFull),
        ("sync folder", errno.EIO, SyncFailed),
    ],
)
def test_failure_is_final_and_reported_once(kind, code, error, caplog):
    disk = LossyDisk()
    disk.only, disk.fail_with = kind, code
    session = LogSession(disk)
    session.append(entries(1, 3))
    disk.fail_at = disk.operations + 1
    index = 4
    while session.append(entries(index, 1)):
        index += 1
    assert [type(failure) for failure in session.failures] == [error]
    assert session.failures[0].hint
    assert caplog.messages[-1] == str(session.failures[0])
    operations = disk.operations
    assert not session.append(entries(index, 1))
    assert session.writer.failed is session.failures[0]
    session.end()
    assert disk.operations == operations  # nothing was retried
    disk.fail_at = None
    assert {n: e for n, e in LogSession(disk).entries.items() if n < index} == session.entries


def test_thread_exception_is_fatal(caplog):
    session = LogSession(LossyDisk())
    assert not session.append([Record(Kind.ENTRY, 1, -5)])
    [failure] = session.failures
    assert isinstance(failure, SyncFailed)
    assert "The log writer stopped" in failure.message and "Restart the server" in failure.hint
    assert [(record.message, bool(record.exc_info)) for record in caplog.records] == [(str(failure), True)]
    session.end()


def test_full_disk_waits_and_release_frees_space():
    disk, done = LossyDisk(), threading.Event()
    writer = LogWriter(open_log(FOLDER, disk), files=disk, segment_bytes=5000, max_spares=2)
    writer.start()
    writer.space.begin()
    for index in range(1, 6):
        written = threading.Event()
        writer.append(entries(index, 1, size=4000), written.set)
        assert written.wait(60)
    disk.fail_with, disk.fail_at, disk.only = errno.ENOSPC, disk.operations + 1, "write"
    removed, remove = [], disk.remove
    disk.remove = lambda path: (removed.append(path), remove(path), setattr(disk, "fail_at", None))
    writer.append(entries(6, 1, size=4000), done.set)  # finds no space, with the release queued behind it
    writer.release_before(4)
    assert done.wait(60)
    assert (writer.failed, writer.space.is_waiting, len(removed)) == (None, False, 3)
    writer.close()
    assert open_log(FOLDER, disk).log_state.last_index == 6


def test_close_while_waiting_for_space_reports_disk_full():
    disk, failures = LossyDisk(), []
    writer = LogWriter(open_log(FOLDER, disk), files=disk, on_failure=failures.append)
    writer.start()
    writer.space.begin()
    disk.fail_with, disk.fail_at = errno.ENOSPC, 1
    writer.append(entries(1, 1))
    writer.close()
    assert [type(failure) for failure in failures] == [DiskFull]


def test_log_yields_free_space_to_engine():
    disk, done, is_asked, needs = LossyDisk(), threading.Event(), threading.Event(), [True]
    writer = LogWriter(open_log(FOLDER, disk), files=disk)
    writer.start()
    writer.space.begin(lambda: is_asked.set() or needs[0])
    writer.append(entries(1, 1), done.set)
    assert is_asked.wait(60)
    assert not done.is_set() and not any(disk.size(disk.open(path, writable=False)) for path in writer.paths.values())
    needs[0] = False
    assert done.wait(60)
    writer.close()


def test_close_writes_despite_yielding_to_engine():
    disk, is_asked, failures = LossyDisk(), threading.Event(), []
    writer = LogWriter(open_log(FOLDER, disk), files=disk, on_failure=failures.append)
    writer.start()
    writer.space.begin(lambda: is_asked.set() or True)
    writer.append(entries(1, 3))
    assert is_asked.wait(60)
    writer.close()
    assert failures == []
    assert open_log(FOLDER, disk).log_state.last_index == 3


@pytest.mark.parametrize(("code", "error"), [(errno.EIO, SyncFailed), (errno.EROFS, DiskFull)])
def test_only_disk_full_errors_are_retried(code, error):
    disk, failures, results = LossyDisk(), [], threading.Event()
    writer = LogWriter(open_log(FOLDER, disk), files=disk, on_failure=lambda e: (failures.append(e), results.set()))
    writer.start()
    writer.space.begin()
    disk.fail_with, disk.fail_at, disk.only = code, 1, "write"
    writer.append(entries(1, 1))
    assert results.wait(60)
    assert ([type(failure) for failure in failures], writer.space.is_waiting) == ([error], False)
    writer.close()


def test_zero_byte_write_is_fatal():
    session = LogSession(LossyDisk())
    session.append(entries(1, 1))
    session.files.pwrite = lambda handle, data, offset: 0
    assert not session.append(entries(2, 1))
    assert isinstance(session.failures[0], SyncFailed)
    session.end()


def test_synced_file_failure_is_not_fatal(caplog):
    """Only a safeguard is lost, which is logged once."""
    session = LogSession(LossyDisk())
    disk, pwrite, datasync = session.files, session.files.pwrite, session.files.datasync

    def unless_it_is_the_note(call, handle, *rest):
        if disk.handles[handle] is disk.files.get(SYNCED_NAME):
            raise OSError(errno.EIO, "the file cannot be written")
        return call(handle, *rest)

    def warnings():
        return sum(record.levelname == "WARNING" for record in caplog.records)

    disk.pwrite = lambda *given: unless_it_is_the_note(pwrite, *given)
    for index in range(1, 4):
        assert session.append(entries(index, 1))
    assert warnings() == 1
    disk.pwrite = pwrite
    assert session.settle()
    disk.datasync = lambda *given: unless_it_is_the_note(datasync, *given)
    assert session.end() == []
    assert warnings() == 2
    assert max(LogSession(disk).entries) == 3


def test_log_without_hard_state_closes_cleanly():
    session = LogSession(LossyDisk())
    session.append(entries(1, 2))
    assert session.end() == []
    again = LogSession(session.files)
    assert (sorted(again.entries), again.end()) == ([1, 2], [])


def test_waiting_flag_is_set_until_space_is_free(caplog):
    seen, pauses, answers = [], [], [errno.ENOSPC, errno.EDQUOT, None]

    def write():
        code = answers.pop(0)
        if code is not None:
            raise OSError(code, "the disk is full")
        return "written"

    waits = disk_full.DiskFullRetry(FOLDER, lambda: seen.append(waits.is_waiting))
    waits.begin()
    waits._ended.wait = pauses.append
    assert waits.retry(write) == "written"
    assert (seen, waits.is_waiting, pauses) == ([True, True], False, [disk_full.RETRY_S] * 2)
    assert waits.retry(lambda: "at once") == "at once"
    assert [(record.levelname, record.args) for record in caplog.records] == [
        ("ERROR", (FOLDER,)),
        ("WARNING", (FOLDER,)),
    ]


def test_synced_file_is_durable_after_close():
    session = LogSession(LossyDisk())
    session.append([Record(Kind.HARD_STATE, 1, 0, b"state"), *entries(1, 5)])
    session.end()
    results = session.files.contents(SYNCED_NAME)
    for seed in range(5):
        assert session.files.after_power_loss(random.Random(seed)).contents(SYNCED_NAME) == results


def test_segment_after_truncation_starts_at_next_index():
    session = LogSession(LossyDisk())
    session.append(entries(1, 10))
    session.append([Record(Kind.TRUNCATE, 1, 5, b"")])
    session.append(entries(6, 1, size=SEGMENT_BYTES))
    assert [segment.first_index for segment in session.writer.segments] == [1, 6]
    session.end()
    assert sorted(LogSession(session.files).entries) == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("seed", range(4))
def test_open_log_matches_model(seed, monkeypatch):
    """After appends, truncations, snapshots and releases, with several anchors per segment."""
    monkeypatch.setattr("rewinddb.wal.log_state._ANCHOR_EVERY_BYTES", 1500)
    rng, session = random.Random(seed), LogSession(LossyDisk())
    writer, terms = session.writer, {0: 0}
    for raft_term in range(1, 50):
        what, last, records = rng.random(), max(terms), []
        first = max([session.first_index, *(segment.first_index for segment in writer.segments[:1])])
        if what < 0.2 and last >= first:
            last = rng.randint(first, last)
            records = [Record(Kind.TRUNCATE, terms[last], last)]
        elif what < 0.3:
            last += rng.choice([0, 9])
            records = [Record(Kind.RESTART, raft_term, last)]
        elif what < 0.4:
            writer.release_before(last - 5)
        records += entries(last + 1, rng.randint(1, 4), raft_term, rng.choice([1, 100, 400]))
        assert session.append(records)
        terms = {index: entry[0] for index, entry in session.entries.items()}
        first = max(session.first_index, writer.segments[0].first_index)
        low = rng.randint(min(first, max(terms)), max(terms))
        found = writer.reader().read(low, max(terms) + 1, 1 << 30)
        assert {each.log_index: (each.raft_term, each.payload) for each in found} == {
            index: entry for index, entry in session.entries.items() if index >= low
        }
        assert writer.paths == {segment.number: segment.path for segment in writer.segments}
        assert all(segment.end + HEADER_BYTES <= SEGMENT_BYTES for segment in writer.segments)
        assert writer.queued_bytes == 0
    session.end()


@pytest.mark.parametrize("gone_by", ["release", "snapshot"])
def test_released_entries_are_not_read(gone_by):
    session = LogSession(LossyDisk())
    session.append(entries(1, 3))
    session.writer.roll()
    if gone_by == "release":
        session.writer.release_before(4)
    else:
        session.append([Record(Kind.RESTART, 1, 3)])
    session.append(entries(4, 1))
    with pytest.raises(Corrupt, match="Entry 1 is missing"):
        session.writer.reader().read(1, 5, 1 << 30)
    session.end()


def test_segment_header_carries_state_across_restarts(monkeypatch):
    monkeypatch.setattr(writer_module, "time", SimpleNamespace(time_ns=lambda: 1_700_000_000_123_456_789))
    states = [
        Record(kind, 1, index, b"%d" % index) for index in (1, 2, 3) for kind in (Kind.HARD_STATE, Kind.CONF_STATE)
    ]
    disk = LossyDisk()
    first = LogSession(disk)
    first.append([*entries(1, 3), *states[:4]])
    first.end()
    second = LogSession(disk)
    second.writer.roll()
    second.append(states[4:])
    second.writer.roll()
    second.end()
    oldest, *later = second.writer.segments
    started = [decode(disk.contents(segment.path.name), segment.number).records for segment in (oldest, *later)]
    assert [records[1:3] for records in started[1:]] == [states[2:4], states[4:]]
    assert [decode_header(records[0], "") for records in started] == [
        (first.writer.log_id, 1_700_000_000_123, end) for end in (0, oldest.end, later[0].end)
    ]


def test_spares_survive_restart():
    session = LogSession(LossyDisk())
    for index in (1, 2):
        session.append(entries(index, 1))
        session.writer.roll()
    session.writer.release_before(3)
    session.end()
    again, spares = LogSession(session.files), []
    for index in (3, 4):
        assert again.append(entries(index, 1))
        spares.append(sum(map(is_spare, again.files.files)))
        again.writer.roll()
    again.end()
    assert (spares, sum(map(is_spare, again.files.files))) == ([2, 1], 0)


def test_a_log_to_which_nothing_was_appended_stays_as_it_was():
    session = LogSession(LossyDisk())
    session.append([*entries(1, 2), Record(Kind.HARD_STATE, 1, 2, bytes(8))])
    session.end()
    disk = session.files
    before = {name: disk.contents(name) for name in disk.files}
    assert LogSession(disk).end() == []
    assert {name: disk.contents(name) for name in disk.files} == before


@pytest.mark.parametrize("kind", ["write", "create"])
def test_every_step_is_retried_on_full_disk(kind, monkeypatch):
    monkeypatch.setattr(disk_full, "RETRY_S", 0)

    class FullOnce(LossyDisk):
        def _count(self, kind):
            try:
                super()._count(kind)
            except OSError:
                self.fail_at = None
                raise

    for step in itertools.count(1):
        disk = FullOnce()
        session = LogSession(disk, segment_bytes=3 * PAGE)
        session.writer.space.begin()
        disk.only, disk.fail_with, disk.fail_at, disk.operations = kind, errno.ENOSPC, step, 0
        for index in range(1, 5):
            assert session.append(entries(index, 1, size=2000)), step
        assert session.end() == []
        if disk.fail_at is not None:
            break
        again = LogSession(disk.after_power_loss(random.Random(step)))
        again.end()
        assert (again.entries, again.opened.broken) == (session.entries, [])
    assert step > 3


def test_each_sync_is_timed():
    session, now = LogSession(LossyDisk()), [0]
    session.writer.sync_times = SyncTimer(lambda: now[0])
    datasync = session.files.datasync
    session.files.datasync = lambda handle: (now.__setitem__(0, now[0] + 3), datasync(handle))
    for index in (1, 2, 3):
        session.kernel.has_room = index < 3
        assert session.append(entries(index, 1))
        assert (session.writer.sync_times.longest_s(), session.writer.queued_bytes) == (3, 0)
    session.end()


def test_callback_on_writer_thread_may_close_log():
    disk, closed = LossyDisk(), threading.Event()
    writer = LogWriter(open_log(FOLDER, disk), files=disk)
    writer.append(entries(1, 1), lambda: (writer.close(), closed.set()))
    writer.start()
    assert closed.wait(60)
    writer.close()
    assert (writer.failed, open_log(FOLDER, disk).log_state.last_index) == (None, 1)


def test_close_error_is_logged_and_loses_nothing(caplog):
    session = LogSession(LossyDisk())
    session.append(entries(1, 2))
    disk, close = session.files, session.files.close

    def failing(handle):
        is_segment = disk.handles[handle] is not disk.files[SYNCED_NAME]
        close(handle)
        if is_segment:
            raise OSError("the disk is gone")

    disk.close = failing
    assert session.end() == []
    assert caplog.messages == ["a file of the log could not be closed: the disk is gone"]


def test_a_log_whose_thread_was_never_started_can_be_closed():
    disk = LossyDisk()
    LogWriter(open_log(FOLDER, disk), files=disk).close()
    assert disk.files == {}


def test_short_group_costs_one_sync_and_few_pages():
    first = LogSession(LossyDisk(), 100_000)
    first.append(entries(1, 3))
    first.end()
    session = LogSession(first.files, 100_000)
    disk, written, synced = session.files, [], []
    pwrite, datasync = disk.pwrite, disk.datasync
    disk.pwrite = lambda handle, data, offset: written.append(len(data)) or pwrite(handle, data, offset)
    disk.datasync = lambda handle: synced.append(handle) or datasync(handle)
    for records in (entries(4, 2), [Record(Kind.TRUNCATE, 1, 4), *entries(5, 2, raft_term=2)], entries(7, 1, 2)):
        del written[:], synced[:]
        assert session.append(records)
        assert len(synced) == 1 and sum(written) <= 2 * PAGE
    session.end()


def test_each_removal_of_a_segment_is_durable_before_the_next_one():
    """A power loss might otherwise keep only the later removal, leaving a gap."""
    session = LogSession(LossyDisk())
    for index in range(1, 5):
        session.append(entries(index, 1))
        session.writer.roll()
    session.settle()
    disk, synced, sync_directory = session.files, [], session.files.sync_directory
    disk.sync_directory = lambda directory: synced.append(sorted(name[7] for name in disk.files if name[0] == "0"))
    session.writer.release_before(5)
    session.settle()
    assert ["".join(numbers) for numbers in synced] == ["2345", "345", "45", "5"]
    disk.sync_directory = sync_directory
    session.end()


def test_spare_files_are_given_up_when_the_disk_is_full(monkeypatch):
    monkeypatch.setattr(disk_full, "RETRY_S", 0)
    session = LogSession(LossyDisk())
    session.append(entries(1, 1))
    session.writer.roll()
    session.writer.release_before(2)
    session.settle()
    disk, pwrite, refused = session.files, session.files.pwrite, itertools.count()
    assert any(map(is_spare, disk.files))

    def full(handle, data, offset):
        if any(map(is_spare, disk.files)):
            raise OSError(errno.ENOSPC if next(refused) < 9 else errno.EIO, "the disk is full")
        return pwrite(handle, data, offset)

    disk.pwrite = full
    session.writer.space.begin()
    assert session.append(entries(2, 1))
    assert session.end() == []
