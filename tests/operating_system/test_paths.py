"""A path that cannot be examined raises an error, and does not count as absent."""

import errno
import os

import pytest

from rewinddb.operating_system import paths

CHECKS = [paths.exists, paths.is_dir, paths.is_file, paths.is_symlink, paths.entries, paths.descendants]


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize("name", ["missing", "file/below"])
def test_absent_path(tmp_path, check, name):
    (tmp_path / "file").touch()
    assert not check(tmp_path / name)


@pytest.mark.parametrize("check", CHECKS)
def test_other_errors_are_raised(tmp_path, check):
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(OSError, match=os.strerror(errno.ELOOP)):
        check(tmp_path / "loop" / "below")


def test_kinds_and_listings(tmp_path):
    directory, file, link = tmp_path / "directory", tmp_path / "directory" / "a.sst", tmp_path / "link"
    directory.mkdir()
    file.touch()
    link.symlink_to("missing")
    everything = [directory, file, link]

    assert list(filter(paths.exists, everything)) == [directory, file]
    assert paths.exists(link, follow_symlinks=False)
    assert list(filter(paths.is_dir, everything)) == [directory]
    assert list(filter(paths.is_file, everything)) == [file]
    assert list(filter(paths.is_symlink, everything)) == [link]
    assert sorted(paths.descendants(tmp_path)) == everything
    assert paths.entries(directory, "*.sst") == [file]
    assert paths.entries(directory, "*.wal") == []
