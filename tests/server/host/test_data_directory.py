"""The data directory: locking, identity, foreign files and crash safety."""

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from rewinddb.model.errors import Corrupt, DiskFull, FolderInUse
from rewinddb.server.host.data_directory import STAGING, DataDirectory


def test_identity_persists(tmp_path):
    first = DataDirectory(tmp_path / "data")
    assert first.is_new
    first.close()
    again = DataDirectory(tmp_path / "data")
    assert not again.is_new
    assert again.identity == first.identity
    assert again.identity.server_id != again.identity.cluster_id
    again.close()


def test_directory_is_private(tmp_path):
    folder = DataDirectory(tmp_path / "data")
    assert folder.path.stat().st_mode & 0o077 == 0
    folder.close()


def test_second_holder_is_refused(tmp_path):
    folder = DataDirectory(tmp_path)
    with pytest.raises(FolderInUse, match=f"in use by process {os.getpid()}") as caught:
        DataDirectory(tmp_path)
    assert "--data-dir" in caught.value.hint
    folder.close()
    DataDirectory(tmp_path).close()


@pytest.mark.slow
def test_lock_is_released_on_process_exit(tmp_path):
    code = """if True:
        import os, pathlib, sys
        from rewinddb.server.host.data_directory import DataDirectory
        DataDirectory(pathlib.Path(sys.argv[1]))
        os._exit(9)
    """
    assert subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=False).returncode == 9
    DataDirectory(tmp_path).close()


def test_foreign_files_are_refused(tmp_path):
    (tmp_path / "thesis.txt").write_text("years of work")
    with pytest.raises(Corrupt, match=r"holds thesis\.txt but no identity\.json"):
        DataDirectory(tmp_path)
    assert [entry.name for entry in tmp_path.iterdir()] == ["thesis.txt"]


def test_rethinkdb_directory_is_recognized(tmp_path):
    for name in ("metadata", "log_file", "0a7f0b7c-9b5d-4c5c-8d0c-2f6f0f5f6a11"):
        (tmp_path / name).touch()
    with pytest.raises(Corrupt, match=r"RethinkDB data directory.*`rewinddb serve`"):
        DataDirectory(tmp_path)


def test_log_without_identity_is_refused(tmp_path):
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "1").write_bytes(b"records")
    with pytest.raises(Corrupt, match=r"holds log but no identity\.json"):
        DataDirectory(tmp_path)


@pytest.mark.parametrize("text", ["", "{", "{}", '{"format": 1}', "[]"])
def test_damaged_identity_is_refused(tmp_path, text):
    (tmp_path / "identity.json").write_text(text)
    with pytest.raises(Corrupt, match=r"identity\.json cannot be read"):
        DataDirectory(tmp_path)


def test_newer_format_is_refused(tmp_path):
    DataDirectory(tmp_path).close()
    identity = json.loads((tmp_path / "identity.json").read_text())
    (tmp_path / "identity.json").write_text(json.dumps({**identity, "format": 2}))
    with pytest.raises(Corrupt, match="says format 2; this version reads 1"):
        DataDirectory(tmp_path)


def test_unusable_path_is_reported(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(DiskFull, match="file/data"):
        DataDirectory(tmp_path / "file" / "data")


class Crash(BaseException):
    """Simulates a crash of the process."""


def with_data(path):
    folder = DataDirectory(path)
    (folder.log / "segment").write_text("log")
    (folder.rows / "file").write_text("rows")
    return folder


def crash_in(action, monkeypatch, after_renames):
    left = [after_renames]

    def counted(rename):
        def run(*arguments):
            left[0] -= 1
            if left[0] < 0:
                raise Crash
            return rename(*arguments)

        return run

    with monkeypatch.context() as patch, suppress(Crash):
        patch.setattr(Path, "rename", counted(Path.rename))
        patch.setattr(Path, "replace", counted(Path.replace))
        action()


@pytest.mark.parametrize("after_renames", range(1, 7))
def test_adopt_staged_survives_a_crash(tmp_path, monkeypatch, after_renames):
    folder = DataDirectory(tmp_path / "data")
    staged = with_data(folder.path / STAGING)
    staged.close()
    crash_in(folder.adopt_staged, monkeypatch, after_renames)
    folder.close()
    folder = DataDirectory(tmp_path / "data")
    assert folder.has_cluster and folder.identity.cluster_id == staged.identity.cluster_id
    assert ((folder.log / "segment").read_text(), (folder.rows / "file").read_text()) == ("log", "rows")
    folder.close()


@pytest.mark.parametrize("after_renames", range(6))
def test_set_aside_survives_a_crash(tmp_path, monkeypatch, after_renames):
    folder = with_data(tmp_path / "data")
    before = folder.identity
    crash_in(folder.set_aside, monkeypatch, after_renames)
    folder.close()
    folder = DataDirectory(tmp_path / "data")
    assert not folder.has_cluster and not any(folder.rows.iterdir()) and folder.identity != before
    [kept] = map(DataDirectory, folder.path.glob("superseded-*"))
    assert kept.identity == before and (kept.log / "segment").exists() and (kept.rows / "file").exists()
    for one in (folder, kept):
        one.close()


def test_staged_log_is_moved_through_a_link(tmp_path):
    for name in ("data", "disk"):
        (tmp_path / name).mkdir()
    (tmp_path / "data/log").symlink_to(tmp_path / "disk")
    directory, staged = DataDirectory(tmp_path / "data"), DataDirectory(tmp_path / "data/staging")
    (staged.log / "0.wal").write_text("entries")
    staged.close()
    directory.adopt_staged()
    directory.close()
    assert directory.log.is_symlink() and (tmp_path / "disk/0.wal").read_text() == "entries"
    assert directory.identity.cluster_id == staged.identity.cluster_id
