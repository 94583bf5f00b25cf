"""The `synced` file: its contents, when it is ignored, and logging of its failures."""

import errno
import os
import shutil

import pytest

from rewinddb.wal.files import OsFiles
from rewinddb.wal.segment import segment_name
from rewinddb.wal.synced_end import NAME, SyncedEnd, SyncedEndFile, read_synced_end
from tests.wal.lossy_disk import FOLDER, LossyDisk


class ReadOnly(OsFiles):
    """A disk that is mounted read-only."""

    def open(self, path, *, writable, create=False):
        if writable or create:
            raise OSError(errno.EROFS, "Read-only file system")
        return super().open(path, writable=False)


@pytest.fixture
def directory(tmp_path):
    """A disk whose `synced` file records offset 500 of segment 2."""
    directory = tmp_path / "log"
    directory.mkdir()
    note = SyncedEndFile(OsFiles(), directory)
    note.note(1, 70_000)
    note.note(2, 500)
    note.close()
    note.close()
    return directory


def test_returns_last_position_or_none(directory, tmp_path, caplog):
    assert read_synced_end(ReadOnly(), directory) == SyncedEnd(segment=2, offset=500)
    assert read_synced_end(ReadOnly(), tmp_path) is None
    assert not caplog.records


def test_damaged_file_is_ignored_with_warning(directory, caplog):
    whole = (directory / NAME).read_bytes()
    flipped = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole))]
    for content in [*flipped, *(whole[:size] for size in range(5, len(whole)))]:
        caplog.clear()
        (directory / NAME).write_bytes(content)
        assert read_synced_end(ReadOnly(), directory) is None
        assert [(record.levelname, record.args) for record in caplog.records] == [("WARNING", (directory / NAME,))]


@pytest.mark.parametrize("size", [0, 4, 20])
def test_unwritten_file_is_not_damage(directory, caplog, size):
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
def test_copy_is_trusted_only_if_segment_is_newer(directory, tmp_path, changed, is_believed):
    """`changed` has each segment's modification time; the `synced` file's is 100. The original is always trusted."""
    copy = shutil.copytree(directory, tmp_path / "copy")
    for each in (directory, copy):
        os.utime(each / NAME, (100, 100))
        for number, seconds in changed.items():
            path = each / segment_name(number, 7)
            path.touch()
            os.utime(path, (seconds, seconds))
    assert read_synced_end(ReadOnly(), copy) == ((2, 500) if is_believed else None)
    assert read_synced_end(ReadOnly(), directory) == (2, 500)


def test_each_run_of_failures_is_logged_once(caplog):
    disk = LossyDisk()
    note, results = SyncedEndFile(disk, FOLDER), []
    note.sync()  # there is nothing to sync yet
    for offset, fails in enumerate([True, True, False, True, True, False]):
        disk.fail_at = 1 if fails else None
        note.note(1, offset)
        results.append(len(caplog.records))
    note.close()
    assert results == [1, 1, 1, 2, 2, 2]
    assert caplog.messages[0].startswith(f"{FOLDER / NAME} cannot be written")
    assert read_synced_end(disk, FOLDER) == (1, 5)
