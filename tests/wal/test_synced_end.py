"""The note of how far the log was synced: what it tells, when it is not believed, and that its failures are told."""

import errno
import os
import shutil

import pytest

from rewinddb.wal.files import OsFiles
from rewinddb.wal.segment import segment_name
from rewinddb.wal.synced_end import NAME, SyncedEnd, SyncedEndFile, read_synced_end
from tests.wal.lossy_disk import FOLDER, LossyDisk


class ReadOnly(OsFiles):
    """As a disk that was mounted to be looked at."""

    def open(self, path, *, writable, create=False):
        if writable or create:
            raise OSError(errno.EROFS, "Read-only file system")
        return super().open(path, writable=False)


@pytest.fixture
def directory(tmp_path):
    """Its note says that segment 2 was on disk up to offset 500."""
    directory = tmp_path / "log"
    directory.mkdir()
    note = SyncedEndFile(OsFiles(), directory)
    note.note(1, 70_000)
    note.note(2, 500)
    note.close()
    note.close()
    return directory


def test_it_tells_what_was_noted_last_and_nothing_where_there_is_none(directory, tmp_path, caplog):
    assert read_synced_end(ReadOnly(), directory) == SyncedEnd(segment=2, offset=500)
    assert read_synced_end(ReadOnly(), tmp_path) is None
    assert not caplog.records


def test_one_that_is_damaged_tells_nothing_and_that_is_said(directory, caplog):
    whole = (directory / NAME).read_bytes()
    flipped = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole))]
    for content in [*flipped, *(whole[:size] for size in range(5, len(whole)))]:
        caplog.clear()
        (directory / NAME).write_bytes(content)
        assert read_synced_end(ReadOnly(), directory) is None
        assert caplog.messages == [f"{directory / NAME} is damaged, so nothing tells whether the log's end is lost"]


@pytest.mark.parametrize("size", [0, 4, 20])
def test_one_that_never_reached_the_disk_is_no_damage(directory, caplog, size):
    (directory / NAME).write_bytes(bytes(size))
    assert read_synced_end(ReadOnly(), directory) is None
    assert not caplog.records


@pytest.mark.parametrize(
    ("changed", "is_believed"),
    [
        ({2: 101}, True),
        ({1: 99, 2: 101, 3: 99}, True),
        ({2: 100}, False),
        ({1: 101, 2: 99, 3: 101}, False),
        ({1: 101, 3: 101}, False),
    ],
)
def test_a_copy_is_believed_only_if_its_segment_was_copied_after_it(directory, tmp_path, changed, is_believed):
    """changed: when each segment was written; the note was at 100. The original is believed whatever the times."""
    copy = shutil.copytree(directory, tmp_path / "copy")
    for each in (directory, copy):
        os.utime(each / NAME, (100, 100))
        for number, seconds in changed.items():
            path = each / segment_name(number, 7)
            path.touch()
            os.utime(path, (seconds, seconds))
    assert read_synced_end(ReadOnly(), copy) == ((2, 500) if is_believed else None)
    assert read_synced_end(ReadOnly(), directory) == (2, 500)


def test_failures_are_told_once_each_time_that_they_begin(caplog):
    disk = LossyDisk()
    note, told = SyncedEndFile(disk, FOLDER), []
    note.sync()  # there is nothing to sync yet
    for offset, fails in enumerate([True, True, False, True, True, False]):
        disk.fail_at = 1 if fails else None
        note.note(1, offset)
        told.append(len(caplog.records))
    note.close()
    assert told == [1, 1, 1, 2, 2, 2]
    assert caplog.messages[0].startswith(f"{FOLDER / NAME} cannot be written")
    assert read_synced_end(disk, FOLDER) == (1, 5)
