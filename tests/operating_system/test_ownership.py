"""Root gives away what it has written, and nothing else."""

import os

import pytest

from rewinddb.operating_system.ownership import Owner, other_owner, secret_mode

pytestmark = pytest.mark.needs("root")
SERVICE = Owner(65534, 65533)


def test_links_to_files_elsewhere_are_not_followed(tmp_path):
    (data := tmp_path / "data").mkdir()
    for path in (elsewhere := tmp_path / "elsewhere", data / "own"):
        path.touch()
    (data / "shared").hardlink_to(data / "own")
    (data / "hard").hardlink_to(elsewhere)
    (data / "soft").symlink_to(tmp_path)
    SERVICE.take([data])
    assert [path.stat().st_uid for path in (data, data / "own", elsewhere, tmp_path)] == [65534, 65534, 0, 0]


def test_owner_is_that_of_the_nearest_directory_unless_it_is_shared(tmp_path):
    assert other_owner(tmp_path / "a/b") is None
    os.chown(tmp_path, *SERVICE)
    assert other_owner(tmp_path / "a/b") == SERVICE
    tmp_path.chmod(0o1777)
    assert other_owner(tmp_path / "a/b") is None


@pytest.mark.parametrize(("directory", "file"), [(0o2750, 0o640), (0o750, 0o600), (0o2755, 0o600)])
def test_secret_is_shared_only_with_the_group_of_a_private_directory(tmp_path, directory, file):
    tmp_path.chmod(directory)
    assert secret_mode(tmp_path / "key") == file
