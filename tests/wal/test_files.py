"""The WAL's file operations on a real disk."""

import errno
import os

import pytest

from rewinddb.model.errors import DiskFull, SyncFailed
from rewinddb.operating_system import os_calls
from rewinddb.wal import files as files_module
from rewinddb.wal.files import OsFiles, fatal_error, read_all, write_all, write_zeros
from tests.wal.lossy_disk import FOLDER, LossyDisk


def test_close_releases_descriptor(tmp_path):
    files = OsFiles()
    handle = files.open(tmp_path / "log", writable=True, create=True)
    assert os.fstat(handle)
    files.close(handle)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(handle)


def test_open_flags_and_permissions(tmp_path):
    files, directory = OsFiles(), tmp_path / "data" / "log"
    for _ in range(2):
        files.make_directory(directory)
    for writable in (False, True):
        with pytest.raises(FileNotFoundError):
            files.open(directory / "segment", writable=writable)
    umask = os.umask(0)
    try:
        files.close(files.open(directory / "segment", writable=True, create=True))
    finally:
        os.umask(umask)
    assert (directory / "segment").stat().st_mode & 0o777 == 0o640
    handle = files.open(directory / "segment", writable=False)
    with pytest.raises(OSError, match="Bad file descriptor"):
        files.pwrite(handle, b"x", 0)
    files.close(handle)


def test_syncs_reach_the_system(tmp_path, monkeypatch):
    files, synced = OsFiles(), []
    for module, name in ((files_module, "sync_data"), (os_calls, "sync_file")):
        monkeypatch.setattr(module, name, lambda handle: synced.append(os.fstat(handle).st_ino))
    handle = files.open(tmp_path / "segment", writable=True, create=True)
    files.datasync(handle)
    files.sync_directory(tmp_path)
    assert synced == [files.inode(handle), tmp_path.stat().st_ino]
    files.close(handle)


@pytest.mark.parametrize("most", [1, 3, 6, 100])
def test_short_reads_and_writes_are_continued(most):
    disk = LossyDisk(short_writes=most)
    pread = disk.pread
    disk.pread = lambda handle, size, offset: pread(handle, min(size, most), offset)
    handle = disk.open(FOLDER / "segment", writable=True, create=True)
    assert read_all(disk, handle) == b""
    write_all(disk, handle, b"abcdefghij", 2)
    write_zeros(disk, handle, 3, 10, 3)
    assert read_all(disk, handle) == b"\0\0a\0\0\0\0\0\0\0ij"
    assert read_all(disk, handle, 11) == b"j"
    disk.close(handle)


@pytest.mark.parametrize(
    ("error", "kind", "fragment", "hint"),
    [
        (OSError(errno.ENOSPC, "No space"), DiskFull, "cannot grow: No space.", "Free space"),
        (OSError(errno.EIO, "Bad disk"), SyncFailed, "could not be written: Bad disk.", "What is on disk is unknown"),
        (OSError("no number"), SyncFailed, "could not be written: no number.", "What is on disk is unknown"),
    ],
)
def test_fatal_error_has_path_cause_and_hint(error, kind, fragment, hint):
    final = fatal_error(error, FOLDER)
    assert (type(final), final.message) == (kind, f"The log in {FOLDER} {fragment}")
    assert final.hint.startswith(hint)
