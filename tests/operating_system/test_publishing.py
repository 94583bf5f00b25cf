"""A command's file or directory appears complete or not at all, through links and despite other runs."""

import errno
import os
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from rewinddb.model.errors import BadSetting, FolderInUse, ToolFailed
from rewinddb.operating_system import publishing
from rewinddb.operating_system.publishing import publish_directory, publish_file


@contextmanager
def writing_file(path, text):
    with publish_file(path, overwrite=False) as file:
        file.write(text.encode())
        yield


@contextmanager
def writing_directory(path, text):
    with publish_directory(path, ".part") as staging:
        (staging / "rows").write_text(text)
        yield


def files(top):
    return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}


@pytest.fixture(params=["file", "new directory", "new disk"])
def kind(request, tmp_path):
    """How to write `out`, the file that results, and that file's staging name."""
    if request.param == "file":
        return writing_file, "out", "out.part"
    if request.param == "new directory":
        return writing_directory, "out/rows", "out.part/rows"
    (tmp_path / "out" / "lost+found").mkdir(parents=True)
    return writing_directory, "out/rows", "out/.part/rows"


def test_second_run_is_refused_also_through_a_link(kind, tmp_path):
    writing, result, _ = kind
    (tmp_path / "link").symlink_to("out")
    with writing(tmp_path / "link", "first"):
        with pytest.raises(FolderInUse), writing(tmp_path / "out", "second"):
            pytest.fail("the work has begun")
        assert not (tmp_path / result).exists()
    with pytest.raises(BadSetting), writing(tmp_path / "link", "third"):
        pytest.fail("the work has begun")
    assert (tmp_path / "link").is_symlink() and (tmp_path / result).read_text() == "first"


def test_leftover_of_a_killed_run_is_removed(kind, tmp_path):
    writing, result, staged = kind
    (tmp_path / staged).parent.mkdir(exist_ok=True)
    (tmp_path / staged).write_text("half of something")
    with writing(tmp_path / "out", "new"):
        pass
    assert files(tmp_path) == {result: "new"} and not list(tmp_path.rglob("*.part"))


def test_failure_leaves_nothing(kind, tmp_path):
    before = set(tmp_path.rglob("*"))
    with pytest.raises(ToolFailed, match="No space"), kind[0](tmp_path / "out", "new"):
        raise OSError(errno.ENOSPC, "No space")
    assert set(tmp_path.rglob("*")) == before


def test_destination_that_appears_meanwhile_is_kept(kind, tmp_path):
    writing, result, _ = kind
    with pytest.raises(BadSetting), writing(tmp_path / "out", "new"):
        (tmp_path / result).parent.mkdir(exist_ok=True)
        (tmp_path / result).write_text("precious")
    assert files(tmp_path) == {result: "precious"}


@pytest.mark.parametrize("target", ["link", "unmounted/data", "file/data"])
@pytest.mark.parametrize("writing", [writing_file, writing_directory])
def test_unusable_link_is_refused_before_the_work(tmp_path, writing, target):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to(target)
    with pytest.raises(ToolFailed), writing(tmp_path / "link", "new"):
        pytest.fail("the work has begun")


def test_staging_file_of_another_program_is_not_published(tmp_path):
    (tmp_path / "out").write_text("good")
    with pytest.raises(ToolFailed, match="replaced"), publish_file(tmp_path / "out", overwrite=True):
        (tmp_path / "out.part").unlink()
        (tmp_path / "out.part").write_text("half")
    assert files(tmp_path) == {"out": "good", "out.part": "half"}


def test_mounted_file_is_refused(tmp_path, monkeypatch):
    (tmp_path / "an archive").touch()
    (tmp_path / "mounts").write_text(f"36 35 98:0 /a {tmp_path}/an\\040archive rw - ext4 /dev/sda rw\n")
    monkeypatch.setattr(publishing, "_MOUNTS", tmp_path / "mounts")
    with pytest.raises(BadSetting, match="mount point"):
        publishing.check_file(tmp_path / "an archive", overwrite=True)


@pytest.mark.parametrize("fails", [False, True])
def test_existing_directory_is_filled_with_its_marker_last(tmp_path, monkeypatch, fails):
    before, rename = tmp_path.stat(), Path.rename

    def checked_rename(path, target):
        if path.name == "b":
            assert (tmp_path / "a").exists() and (tmp_path / "c").exists()
            if fails:
                raise OSError(errno.EIO, "I/O error")
        rename(path, target)

    def publish():
        with publish_directory(tmp_path, ".part", last="b") as staging:
            for name in "abc":
                (staging / name).touch()

    monkeypatch.setattr(Path, "rename", checked_rename)
    with pytest.raises(ToolFailed) if fails else nullcontext():
        publish()
    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
    assert modes == dict.fromkeys("" if fails else "abc", 0o600) and os.path.samestat(before, tmp_path.stat())


@pytest.mark.parametrize("may_read_directory", [True, False])
def test_file_is_synced_before_its_rename_and_the_directory_after(tmp_path, monkeypatch, may_read_directory):
    synced = []

    def sync(subject):
        synced.append(files(tmp_path))
        if subject == tmp_path and not may_read_directory:
            raise PermissionError

    monkeypatch.setattr(publishing, "sync_file", sync)
    monkeypatch.setattr(publishing, "sync_path", sync)
    with writing_file(tmp_path / "out", "rows"):
        pass
    assert synced == [{"out.part": "rows"}, {"out": "rows"}]
