"""WAL recovery returns a prefix with every acknowledged record, or refuses to open."""

import itertools
import os
import random
import shutil
import threading
from pathlib import Path

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.model.errors import Corrupt, SyncFailed
from rewinddb.wal import reader
from rewinddb.wal.files import OsFiles
from rewinddb.wal.log_state import EntryMap
from rewinddb.wal.reader import EntryReader, decode_file, open_log
from rewinddb.wal.record import HEADER_BYTES, Kind, Record, decode
from rewinddb.wal.segment import FORMAT_VERSION, segment_name
from rewinddb.wal.synced_end import NAME as SYNCED_NAME
from rewinddb.wal.writer import LogWriter
from tests.example_counts import examples
from tests.wal.groups import encode_all
from tests.wal.log_session import LogSession, state_after
from tests.wal.lossy_disk import FOLDER, PAGE, LossyDisk

steps = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(1, 5), st.integers(0, 2500)),
        st.tuples(st.just("truncate"), st.integers(1, 6), st.integers(0, 900)),
        st.tuples(st.just("restart"), st.integers(1, 9), st.integers(0, 900)),
        st.tuples(st.just("roll"), st.just(0), st.just(0)),
        st.tuples(st.just("release"), st.integers(0, 8), st.just(0)),
        st.tuples(st.just("vote"), st.integers(0, 9), st.just(0)),
    ),
    min_size=1,
    max_size=14,
)


class Workload:
    """Runs steps on one session. Payloads are unique, so a resurrected record is detected."""

    def __init__(self, session, number):
        self.session = session
        self.number = number
        self.index, self.raft_term = session.last
        self.written = 0
        self.unacknowledged = []

    def payload(self, size):
        self.written += 1
        return f"<{self.number}.{self.written}>".encode() + bytes([self.written % 256]) * size

    def entries(self, count, size):
        records = []
        for _ in range(count):
            self.index += 1
            records.append(Record(Kind.ENTRY, self.raft_term, self.index, self.payload(size)))
        return records

    def play(self, step):
        """Whether it was acknowledged."""
        action, count, size = step
        writer, records = self.session.writer, []
        if action == "append":
            records = self.entries(count, size)
        elif action == "truncate":
            keep = max(self.session.first_index - 1, self.index - count)
            if keep in self.session.entries:
                records = [Record(Kind.TRUNCATE, self.session.entries[keep][0], keep)]
                self.index = keep
                self.raft_term += 1
                records += self.entries(1, size)
        elif action == "restart":
            self.index, self.raft_term = self.index + count, self.raft_term + 1
            records = [Record(Kind.RESTART, self.raft_term, self.index), *self.entries(1, size)]
        elif action == "roll":
            writer.roll()
        elif action == "release":
            writer.release_before(self.index - count)
        records.append(Record(Kind.HARD_STATE, self.raft_term, 0, bytes(8)))
        if self.session.append(records):
            return True
        self.unacknowledged = records
        return False


def may_be(found, session, records):
    """Whether `found` has all acknowledged records that were not released. It may have more."""
    state = (session.first_index, session.entries)
    possible = [state, *(state := state_after(state, record) for record in records)]
    released_before, first = session.writer.segments[0].first_index if session.writer.segments else 0, found.first_index
    return any(
        first <= max(first_index, released_before) and found.entries == {i: e for i, e in entries.items() if i >= first}
        for first_index, entries in possible
    )


def play(disk, number, script, rng, fail_after):
    """Runs `script` until the disk fails, optionally cuts the power, and returns the resulting disk."""
    session = LogSession(disk, rng.choice([6000, 30_000]), has_kernel=rng.random() < 0.5)
    workload = Workload(session, number)
    disk.fail_at = disk.operations + fail_after
    for step in script:
        if not workload.play(step):
            break
    disk.fail_at = None
    has_power = rng.random() < 0.3
    session.end()
    disk = disk.after_restart(rng) if has_power else disk.after_power_loss(rng)
    found = LogSession(disk)
    found.end()
    assert may_be(found, session, workload.unacknowledged)
    assert found.opened.log_state.last_index == max(found.entries, default=found.first_index - 1)
    disk = disk.after_power_loss(rng)  # recovered records must never be lost later
    again = LogSession(disk)
    again.end()
    assert (again.first_index, again.entries, again.opened.broken) == (found.first_index, found.entries, [])
    return disk


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(st.lists(steps, min_size=1, max_size=3), st.integers(1, 60), st.integers(0, 10**9))
def test_a_power_cut_loses_nothing_acknowledged_and_revives_nothing(lives, cut_after, seed):
    rng = random.Random(seed)
    disk = LossyDisk(short_writes=rng.choice([None, 700]))
    for number, script in enumerate(lives):
        disk = play(disk, number, script, rng, rng.randint(1, cut_after))


SCRIPT = [
    *[("append", 5, 900)] * 7,
    ("release", 3, 0),
    ("append", 4, 2400),
    ("truncate", 3, 100),
    *[("append", 5, 700)] * 6,
    ("release", 2, 0),
    ("append", 1, 5900),
    ("append", 5, 2500),
    ("roll", 0, 0),
    ("append", 2, 10),
    ("release", 0, 0),
    ("append", 5, 1500),
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_power_loss_at_every_operation_with_recycled_files(seed):
    for fail_after in range(1, 110):
        rng = random.Random(seed * 1000 + fail_after)
        disk = play(LossyDisk(), 0, SCRIPT, rng, fail_after)
        play(disk, 1, SCRIPT[:3], rng, rng.randint(1, 20))


def test_last_group_is_rewritten_after_failed_sync():
    """Otherwise the next power loss discards it, along with the acknowledged records after it."""
    disk = LossyDisk()
    session = LogSession(disk, 1 << 20)
    assert session.append([Record(Kind.ENTRY, 1, 1, b"a" * 20_000)])
    disk.fail_at, disk.only = 1, "sync"
    assert not session.append([Record(Kind.ENTRY, 1, 2, b"b" * 20_000)])
    disk.fail_at = disk.only = None
    session.end()
    again = LogSession(disk, 1 << 20)
    assert again.append([Record(Kind.ENTRY, 1, again.last[0] + 1, b"c" * 20_000)])
    after = LogSession(disk.after_power_loss(random.Random(0)))
    assert after.entries == again.entries
    for each in (again, after):
        each.end()


@pytest.fixture
def log(tmp_path):
    """A small log on the real disk: (directory, entries by index, start offset of the last group)."""
    directory = tmp_path / "log"
    opened = open_log(directory)
    writer = LogWriter(opened, segment_bytes=900)
    writer.start()
    for index in range(1, 21):
        writer.append([Record(Kind.ENTRY, 1, index, f"{index}.".encode() * 20)])
        writer.close() if index == 20 else wait_for(writer)
    return directory


def wait_for(writer):
    done = threading.Event()
    writer.append([], done.set)
    assert done.wait(60)


def indexes(directory):
    opened = open_log(directory)
    log_state = opened.log_state
    paths = {segment.number: segment.path for segment in opened.segments}
    records = EntryReader(log_state.map, paths).read(log_state.first_index, log_state.last_index + 1, 1 << 30)
    for record in records:
        assert record.payload == f"{record.log_index}.".encode() * 20
    return [record.log_index for record in records], opened


def last_segment(directory):
    return max(directory.glob("*.wal"))


@pytest.mark.slow
def test_old_format_log_truncated_anywhere_recovers_prefix(log):
    (log / SYNCED_NAME).unlink()
    all_indexes, opened = indexes(log)
    last = opened.segments[-1]
    before = last.first_index - 1
    seen = set()
    for cut in range(last.end + 1):
        disk = LossyDisk.holding(log)
        del disk.files[last.path.name].now[cut:]
        session = LogSession(disk)
        assert sorted(session.entries) == all_indexes[: len(session.entries)]
        assert len(session.opened.broken) <= 1
        seen.add(len(session.entries))
        session.end()
        again = LogSession(disk)
        assert (again.entries, again.opened.broken) == (session.entries, [])
        again.end()
    assert seen == set(range(before, 21))


def test_a_torn_tail_is_kept_as_a_broken_file_and_new_entries_follow(log, caplog):
    path = last_segment(log)
    _, opened = indexes(log)
    (log / SYNCED_NAME).unlink()
    end = opened.segments[-1].end
    with path.open("r+b") as file:
        file.truncate(end - 5)
    found, reopened = indexes(log)
    assert found == list(range(1, 20))
    assert [broken.name for broken in reopened.broken] == [
        f"{path.stem}-{reopened.segments[-1].end:08x}.broken",
    ]
    assert b"20.20." in reopened.broken[0].read_bytes()
    [warning] = caplog.records
    assert warning.args == (path.name, reopened.segments[-1].end, reopened.broken[-1].name)
    writer = LogWriter(reopened, segment_bytes=900)
    writer.start()
    writer.append([Record(Kind.ENTRY, 2, 20, b"20." * 20)])
    writer.close()
    assert indexes(log)[0] == list(range(1, 21))


@pytest.mark.slow
def test_flipped_byte_before_last_group_is_rejected_with_offset(log):
    _, opened = indexes(log)
    last = opened.segments[-1]
    for segment in opened.segments:
        content = segment.path.read_bytes()
        for at in range(0, segment.end - (len(b"20." * 20) + HEADER_BYTES if segment is last else 0), 3):
            flipped = bytearray(content)
            flipped[at] ^= 0x10
            segment.path.write_bytes(flipped)
            with pytest.raises(Corrupt) as caught:
                open_log(log)
            text = str(caught.value)
            assert segment.path.name in text
            assert int(text.split("offset ")[1].split(":")[0]) <= at
            assert "restore from a backup" in caught.value.hint
            assert segment.path.read_bytes() == flipped  # nothing was changed
        segment.path.write_bytes(content)


def test_a_missing_segment_is_refused(log):
    names = sorted(path.name for path in log.glob("*.wal"))
    (log / names[1]).unlink()
    with pytest.raises(Corrupt, match=f"has no segment 00000002, between {names[0]} and {names[2]}") as caught:
        open_log(log)
    assert caught.value.message.startswith("The log is damaged")


def test_a_segment_of_another_log_is_refused(log, tmp_path):
    other = tmp_path / "other"
    writer = LogWriter(open_log(other), segment_bytes=900)
    writer.start()
    for index in range(1, 21):
        writer.append([Record(Kind.ENTRY, 1, index, f"{index}.".encode() * 20)])
    writer.close()
    name = sorted(path.name for path in log.glob("*.wal"))[1]
    for path in other.glob(f"{name[:8]}*"):
        (log / name).unlink()
        shutil.copy(path, log / path.name)
    with pytest.raises(Corrupt, match="belongs to another log"):
        open_log(log)


@pytest.mark.parametrize(
    ("head", "fragment", "hint"),
    [
        (
            msgpack.packb((FORMAT_VERSION + 1, "new")),
            f"format {FORMAT_VERSION + 1}; this version reads",
            "that wrote it",
        ),
        (msgpack.packb((FORMAT_VERSION, b"id")), "segment header", ""),
        (b"\xc1", "segment header", ""),
    ],
)
def test_unknown_format_version_is_rejected(head, fragment, hint):
    disk = LossyDisk()
    path = FOLDER / segment_name(1, 1)
    handle = disk.open(path, writable=True, create=True)
    disk.pwrite(handle, encode_all([Record(Kind.SEGMENT, 0, 0, head)], 1, 0), 0)
    disk.close(handle)
    with pytest.raises(Corrupt, match=fragment) as caught:
        open_log(FOLDER, disk)
    assert path.name in caught.value.message
    assert hint in caught.value.hint


def test_a_segment_of_zeros_in_the_middle_is_refused(log):
    path = sorted(log.glob("*.wal"))[1]
    path.write_bytes(bytes(path.stat().st_size))
    with pytest.raises(Corrupt, match=f"{path.name}, offset 0: the segment's first record"):
        open_log(log)


def test_a_segment_under_another_name_is_refused(log):
    path = sorted(log.glob("*.wal"))[1]
    path.rename(log / f"{path.name[:9]}{1:016x}.wal")
    with pytest.raises(Corrupt, match="unlike its name"):
        open_log(log)


def test_torn_tail_before_empty_segment_is_rejected(log):
    """A segment is created only after everything before it is synced."""
    (log / SYNCED_NAME).unlink()
    newest = last_segment(log)
    end = open_log(log).segments[-1].end
    with newest.open("r+b") as file:
        file.truncate(end - 5)
    (log / f"{int(newest.name[:8], 16) + 1:08x}-{21:016x}.wal").write_bytes(bytes(4096))
    with pytest.raises(Corrupt, match=f"{newest.name}, offset [0-9]+: its end does not match its checksum"):
        open_log(log)


def test_non_contiguous_entries_are_rejected_with_offset():
    session = LogSession(LossyDisk())
    session.append([Record(Kind.ENTRY, 1, 1, b"one"), Record(Kind.ENTRY, 1, 3, b"three")])
    session.writer.close()
    [name] = session.files.files.keys() - {SYNCED_NAME}
    offset = decode(session.files.contents(name), 1).offsets[-1]
    with pytest.raises(Corrupt, match=f"{name}, offset {offset}: entry 3 of raft term 1 follows entry 1"):
        open_log(FOLDER, session.files)


def test_a_truncated_middle_segment_is_refused(log):
    names = sorted(path.name for path in log.glob("*.wal"))
    with (log / names[0]).open("r+b") as file:
        file.truncate(500)
    with pytest.raises(Corrupt, match=names[0]):
        open_log(log)


def test_clean_shutdown_proves_last_group_was_synced():
    """Damage in the last write is then not mistaken for a torn tail, even without the `synced` file."""
    disk = LossyDisk()
    session = LogSession(disk)
    session.append([Record(Kind.ENTRY, 1, 1, b"one"), Record(Kind.HARD_STATE, 1, 1, bytes(8))])
    session.end()
    name = next(iter(disk.files))
    at = disk.contents(name).index(b"one")
    offsets = decode(disk.contents(name), 1).offsets
    disk.files[name].now[at] ^= 1
    del disk.files[SYNCED_NAME]
    with pytest.raises(Corrupt, match=rf"offset {offsets[1]}: the record there .* \(from offset {offsets[3]}\)"):
        open_log(FOLDER, disk)
    assert not disk.files[name].dirty, "nothing was written"


def lose_nothing(content, end):
    return content


def zero(content, end):
    return content[:end] + bytes(len(content) - end)


def cut(content, end):
    return content[:end]


def overwrite_with_recycled_contents(content, end):
    """A recycled file held records of an earlier segment."""
    return content[:end] + encode_all([Record(Kind.ENTRY, 1, 7, b"older" * 300)], 9_999, 0)[: len(content) - end]


@pytest.mark.parametrize("lose", [zero, cut, overwrite_with_recycled_contents])
@pytest.mark.parametrize("is_killed", [True, False])
def test_lost_acknowledged_tail_is_rejected(lose, is_killed):
    """Whether it starts at a record boundary or inside a record, the log alone cannot reveal the loss."""
    session = LogSession(LossyDisk())
    for index in range(1, 30):
        assert session.append([Record(Kind.ENTRY, 1, index, f"{index}.".encode() * 40)])
    killed = {name: disk_file.now[:] for name, disk_file in session.files.files.items()}
    session.end()
    stored = killed if is_killed else {name: disk_file.now for name, disk_file in session.files.files.items()}
    last = session.writer.segments[-1]
    offsets = decode(bytes(stored[last.path.name]), last.number).offsets
    assert len(offsets) > 3

    def found_after(change, end):
        disk = LossyDisk()
        for name, content in stored.items():
            handle = disk.open(FOLDER / name, writable=True, create=True)
            disk.pwrite(handle, change(bytes(content), end) if name == last.path.name else bytes(content), 0)
            disk.close(handle)
        before = {name: disk.contents(name) for name in disk.files}
        try:
            open_log(FOLDER, disk)
        finally:
            assert before == {name: disk.contents(name) for name in disk.files}

    found_after(lose_nothing, 0)
    for end in [*offsets, offsets[-1] + 5]:
        with pytest.raises(Corrupt, match=last.path.name) as caught:
            found_after(lose, end)
        assert f"offset {max(offset for offset in [0, *offsets] if offset <= end)}" in caught.value.message
        assert "restore from a backup" in caught.value.hint


def test_missing_last_segment_is_rejected_until_synced_file_is_removed(log):
    newest = last_segment(log)
    newest.unlink()
    with pytest.raises(Corrupt, match=f"no segment {newest.name[:8]}") as caught:
        open_log(log)
    assert str(log / SYNCED_NAME) in caught.value.hint
    (log / SYNCED_NAME).unlink()
    found, _ = indexes(log)
    assert found == list(range(1, int(newest.name[9:25], 16)))
    for path in log.glob("*.wal"):
        path.unlink()
    assert indexes(log)[0] == []


def test_synced_file_without_segments_is_rejected(log):
    for path in log.glob("*.wal"):
        path.unlink()
    with pytest.raises(Corrupt, match="has no segment"):
        open_log(log)


def test_live_copy_opens_unless_damaged(log, tmp_path):
    """A copy of a running server's directory has files from different times."""
    copy = tmp_path / "copy"
    shutil.copytree(log, copy)
    newest = last_segment(copy)
    end = open_log(log).segments[-1].end
    with newest.open("r+b") as file:
        file.truncate(end - 5)
    with pytest.raises(Corrupt, match="were on disk"):
        open_log(copy)
    os.utime(newest, (0, 0))
    assert indexes(copy)[0] == list(range(1, 20))


@pytest.mark.parametrize("content", [b"", bytes(12), b"damaged, too"])
def test_missing_synced_file_is_tolerated(log, content):
    (log / SYNCED_NAME).write_bytes(content)
    assert indexes(log)[0] == list(range(1, 21))


def test_empty_last_segment_is_dropped(log):
    found, _ = indexes(log)
    (log / "000000ff-0000000000000015.wal").write_bytes(b"")
    with pytest.raises(Corrupt, match="has no segment"):
        open_log(log)
    (log / "000000ff-0000000000000015.wal").unlink()
    number = int(last_segment(log).name[:8], 16) + 1
    empty = log / f"{number:08x}-0000000000000015.wal"
    empty.write_bytes(bytes(4096))
    assert indexes(log)[0] == found
    assert not empty.exists()


def test_partial_first_group_is_kept_as_broken_file(log):
    """The segment number is reused, and the old records must not reappear."""
    found, opened = indexes(log)
    number = opened.segments[-1].number + 1
    started = log / segment_name(number, 21)
    group = encode_all([Record(Kind.SEGMENT, 1, 20, b"head"), Record(Kind.HARD_STATE, 1, 20, bytes(8))], number, 0)
    started.write_bytes(bytes(HEADER_BYTES) + group[HEADER_BYTES:])
    again, opened = indexes(log)
    assert again == found
    [broken] = opened.broken
    assert (broken, started.exists()) == (started.with_suffix(".broken"), False)
    assert broken.read_bytes()[HEADER_BYTES:] == group[HEADER_BYTES:]


def test_entry_at_wrong_position_is_not_returned():
    session = LogSession(LossyDisk())
    session.append([Record(Kind.ENTRY, 1, index, b"x") for index in (1, 2, 3)])
    [anchor] = session.writer.entry_map.anchors(1, 9)
    wrong = EntryMap()
    wrong.note(2, anchor.segment, anchor.offset)
    with pytest.raises(Corrupt, match=f"offset {anchor.offset}: entry 2 is not there"):
        EntryReader(wrong, session.writer.paths, session.files).read(2, 4, 1 << 20)
    session.end()


def test_dropped_segment_stays_dropped_after_power_loss():
    session = LogSession(LossyDisk())
    session.append([Record(Kind.ENTRY, 1, 1, b"one")])
    session.end()
    disk, name = session.files, "00000002-0000000000000002.wal"
    disk.close(disk.open(FOLDER / name, writable=True, create=True))
    disk.sync_directory(FOLDER)
    assert name in disk.durable_files
    open_log(FOLDER, disk)
    assert name not in disk.files and name not in disk.durable_files


class NothingKept(random.Random):
    """An RNG that makes a power loss keep only synced data."""

    def choice(self, shares):
        return 0.0


def test_power_loss_during_tail_repair_keeps_its_bytes(log):
    (log / SYNCED_NAME).unlink()
    last = open_log(log).segments[-1]
    content = last.path.read_bytes()[: last.end - 5]
    last.path.write_bytes(content)
    begin = decode(content, last.number).valid_end
    for step in itertools.count(1):
        disk = LossyDisk.holding(log)
        disk.fail_at = step
        try:
            [broken] = open_log(FOLDER, disk).broken
        except SyncFailed:
            for seed in range(4):
                left = disk.after_power_loss(random.Random(seed))
                assert any(content[begin:] in left.contents(name) for name in left.files), step
        else:
            break
    left = disk.after_power_loss(NothingKept())
    assert left.contents(broken.name) == content[begin:]
    assert left.contents(last.path.name) == content[:begin].ljust(len(content), b"\0")


def test_open_syncs_directory_entries(log):
    disk = LossyDisk.holding(log)
    del disk.durable_files[last_segment(log).name]
    open_log(FOLDER, disk)
    assert disk.after_power_loss(NothingKept()).files.keys() == disk.files.keys()


@pytest.mark.parametrize("chunk_bytes", [PAGE, 1 << 20])
def test_eviction_after_failed_sync_exposes_only_disk_contents(chunk_bytes, monkeypatch):
    monkeypatch.setattr(reader, "_SCAN_BYTES", chunk_bytes)
    found = set()
    for reads in itertools.count():
        disk = LossyDisk()
        session = LogSession(disk, 30_000)
        assert session.append([Record(Kind.ENTRY, 1, 1, b"a" * 5000)])
        disk.fail_at, disk.only = 1, "sync"
        assert not session.append([Record(Kind.ENTRY, 1, index, b"b" * 5000) for index in (2, 3)])
        session.end()
        disk.fail_at, inode, left = None, disk.files[segment_name(1, 1)], [reads]

        def forgetting(handle, size, offset, disk=disk, inode=inode, left=left):
            left[0] -= 1
            if left[0] == -1:
                inode.forget(sorted(inode.lost)[-1:])
            return LossyDisk.pread(disk, handle, size, offset)

        disk.pread = forgetting
        believed = open_log(FOLDER, disk).log_state.last_index
        assert open_log(FOLDER, disk.after_power_loss(NothingKept())).log_state.last_index == believed
        found.add(believed)
        if left[0] >= 0:
            break
    assert found == {2, 3}


def test_open_reads_in_chunks_and_rewrites_only_last_group(monkeypatch):
    """Startup needs memory for one chunk or the largest entry, not for a segment."""
    monkeypatch.setattr(reader, "_SCAN_BYTES", PAGE)
    session = LogSession(LossyDisk(), 100_000)
    for index, size in enumerate([1000] * 30 + [9000] + [1000] * 30, 1):
        assert session.append([Record(Kind.ENTRY, 1, index, b"x" * size)])
        if index == 40:
            session.writer.roll()
    session.end()
    disk, read, written = session.files, [], []
    pread, pwrite = disk.pread, disk.pwrite
    disk.pread = lambda handle, size, offset: read.append(size) or pread(handle, size, offset)
    disk.pwrite = lambda handle, data, offset: written.append(len(data)) or pwrite(handle, data, offset)
    assert open_log(FOLDER, disk).log_state.last_index == 61
    assert [size for size in read if size > PAGE] == [HEADER_BYTES + 9000]
    assert PAGE <= sum(written) <= 2 * PAGE


def test_small_read_touches_little_of_long_log():
    session = LogSession(LossyDisk(), 1 << 20)
    written = [Record(Kind.ENTRY, 1, index, b"x" * 1000) for index in range(1, 601)]
    session.append(written)
    disk, read, pread = session.files, [], session.files.pread
    disk.pread = lambda handle, size, offset: read.append(size) or pread(handle, size, offset)
    entries = session.writer.reader()
    for low, high, max_bytes, max_reads in ((400, 402, 1 << 30, 1), (400, 601, 2000, 1), (1, 601, 1 << 30, 20)):
        read.clear()
        assert entries.read(low, high, max_bytes) == written[low - 1 : high - 1][: max_bytes // 1000]
        assert len(read) <= max_reads and max(read) <= 64 << 10
    session.end()


@pytest.mark.parametrize("number", [1, 2])
def test_sole_empty_segment_must_be_the_first(number):
    disk = LossyDisk()
    disk.close(disk.open(FOLDER / segment_name(number, 1), writable=True, create=True))
    if number == 1:
        assert (open_log(FOLDER, disk).segments, disk.files) == ([], {})
    else:
        with pytest.raises(Corrupt, match="offset 0: the segment's first record"):
            open_log(FOLDER, disk)


def test_an_unreadable_folder_is_an_error_with_a_hint(tmp_path):
    (tmp_path / "log").write_text("a file")
    with pytest.raises(SyncFailed):
        open_log(tmp_path / "log")


def test_os_files_implement_the_interface(tmp_path):
    files = OsFiles()
    path = tmp_path / "x"
    handle = files.open(path, writable=True, create=True)
    assert files.pwrite(handle, b"hello", 3) == 5
    files.datasync(handle)
    assert (files.size(handle), files.pread(handle, 9, 2)) == (8, b"\0hello")
    files.close(handle)
    files.rename(path, Path(tmp_path / "y"))
    files.sync_directory(tmp_path)
    assert files.names(tmp_path) == ["y"]
    files.remove(tmp_path / "y")
    assert files.names(tmp_path) == []


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(
    st.lists(st.lists(st.integers(0, 700), min_size=1, max_size=4), max_size=6),
    st.integers(HEADER_BYTES, 900),
    st.sampled_from(["whole", "cut", "zeros", "cut and zeros", "flipped", "leftover"]),
    st.data(),
)
def test_chunked_decode_matches_whole_decode(groups, chunk_bytes, outcome, data):
    stored = b""
    for number, sizes in enumerate(groups):
        records = [Record(Kind.ENTRY, 1, number, bytes([7]) * size) for size in sizes]
        stored += encode_all(records, 5, len(stored))
    if "cut" in outcome:
        stored = stored[: data.draw(st.integers(0, len(stored)))]
    if outcome == "flipped" and stored:
        at = data.draw(st.integers(0, len(stored) - 1))
        stored = stored[:at] + bytes([stored[at] ^ 64]) + stored[at + 1 :]
    if outcome != "whole":
        stored += bytes(data.draw(st.integers(0, 2000)))
    if outcome == "leftover":
        stored += encode_all([Record(Kind.ENTRY, 1, 99, b"late")], 5, data.draw(st.sampled_from([0, len(stored)])))
    disk = LossyDisk()
    handle = disk.open(FOLDER / "segment", writable=True, create=True)
    disk.pwrite(handle, stored, 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reader, "_SCAN_BYTES", chunk_bytes)
        assert decode_file(disk, handle, 5) == decode(stored, 5, keep_payloads=False)
    disk.close(handle)
