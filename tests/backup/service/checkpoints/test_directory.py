"""The files of checkpoints and of the retained log."""

import os
import stat
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.policy import CheckpointUsage
from rewinddb.operating_system import os_calls
from rewinddb.wal.segment import segment_name
from tests.backup.service.checkpoints.kit import CheckpointServer
from tests.platforms import path_of


@pytest.fixture
def server(tmp_path):
    made = CheckpointServer(tmp_path / "data")
    made.create_table()
    yield made
    made.end()


def write_much(server):
    for key in range(300):
        server.put(key)


def names_in(folder):
    return {path.name for path in folder.iterdir()}


@pytest.mark.slow
def test_retained_files_are_synced(server, monkeypatch):
    """Each directory and small file is unchanged since its last sync."""
    synced, sync = {}, os_calls.sync_file

    def watched(handle):
        sync(handle)
        is_folder = stat.S_ISDIR(os.fstat(handle).st_mode)
        synced[os.fstat(handle).st_ino] = names_in(path_of(handle)) if is_folder else os.pread(handle, 1 << 20, 0)

    monkeypatch.setattr(os_calls, "sync_file", watched)
    checkpoints, log = server.path / "checkpoints", server.path / "checkpoints" / "log"
    write_much(server)
    server.release_log()
    for kept in ([0], [0, 301]):
        assert len(list(log.iterdir())) > 2 and server.kept == kept
        assert synced[(log / "terms").stat().st_ino] == (log / "terms").read_bytes()
        assert "checkpoints" in synced[server.path.stat().st_ino]
        for folder in (log, checkpoints):
            assert synced[folder.stat().st_ino] == names_in(folder)
        server.pass_time(3700)


@pytest.mark.slow
def test_segment_that_cannot_be_retained_is_deleted(server):
    (server.path / "checkpoints").mkdir()
    (server.path / "checkpoints" / "log").write_text("in the way")
    write_much(server)
    server.release_log()
    server.settle()
    assert [path.name for path in (server.path / "log").glob("0*")] == [server.store.segments[-1].path.name]
    server.pass_time(3700)
    assert server.kept == [301]
    (server.path / "checkpoints" / "log").unlink()


@pytest.mark.slow
@pytest.mark.parametrize("text", ["", "[5]", "[[1, null]]"])
def test_retained_log_is_unused_without_terms(server, text):
    """Its entries cannot be attributed to a history then, so the window starts with the live log."""
    write_much(server)
    server.release_log()
    server.pass_time(3700)
    first = server.store.first_index()
    server.put(1)
    server.end()
    (server.path / "checkpoints" / "log" / "terms").write_text(text)
    server.start()
    assert first > 100 and server.kept == [301]


@pytest.mark.slow
def test_concurrently_deleted_file_is_not_counted(server, monkeypatch):
    server.put(*range(500))
    server.pass_time(3700)
    [checkpoint] = server.folder.checkpoints()
    listed = os.scandir

    def scandir(folder):
        entries = list(listed(folder))
        if folder == server.rows:
            (folder / "999999.sst").touch()
            entries[:0] = [entry for entry in listed(folder) if entry.name == "999999.sst"]
            (folder / "999999.sst").unlink()
        return nullcontext(entries)

    monkeypatch.setattr(os, "scandir", scandir)
    assert server.folder.measure([checkpoint]).size < 100_000


# -- with placeholder files for rows and log


@pytest.fixture
def data(tmp_path):
    (tmp_path / "rows").mkdir()
    (tmp_path / "rows" / "CURRENT").touch()
    return SimpleNamespace(path=tmp_path, rows=tmp_path / "rows")


def take_checkpoint(folder, data, log_index, *names):
    """Takes a checkpoint of these files."""
    for path in data.rows.glob("*.sst"):
        if path.name not in names:
            path.unlink()
    new = folder.begin()
    new.mkdir()
    for name in names:
        if not (data.rows / name).exists():
            (data.rows / name).write_bytes(os.urandom(8192))
        os.link(data.rows / name, new / name)
    folder.add(Checkpoint(log_index, 1, 0))
    return Checkpoint(log_index, 1, 0)


def release(folder, data, number, first_index):
    """Returns whether a released segment is retained. Its size equals its first index."""
    path = data.path / segment_name(number, first_index)
    path.write_bytes(b"x" * first_index)
    is_taken = folder.take(SimpleNamespace(number=number, first_index=first_index, end=first_index, path=path))
    assert path.exists() != is_taken
    return is_taken


def test_usage_counts_unshared_files_once(data):
    """Also after a restart."""
    folder = CheckpointDirectory(data)
    folder.retains_log = True
    for number, first_index in enumerate((1, 10, 100), 1):
        assert release(folder, data, number, first_index)
    first = take_checkpoint(folder, data, 8, "a.sst", "b.sst")
    second = take_checkpoint(folder, data, 9, "b.sst", "c.sst", "d.sst")
    third = take_checkpoint(folder, data, 500, "d.sst")
    size = (data.rows / "d.sst").stat().st_blocks * 512
    for known in (folder, CheckpointDirectory(data)):
        assert known.checkpoints() == [first, second, third] and known.log_files() == folder.log_files()
        assert [known.measure(some) for some in ([], [first], [second], [third], [third, second, first])] == [
            CheckpointUsage(0, 0, 0),
            CheckpointUsage(2 * size, 111, 2),
            CheckpointUsage(2 * size, 110, 3),
            CheckpointUsage(0, 100, 1),
            CheckpointUsage(3 * size, 111, 6),
        ]


def test_deleted_and_incomplete_checkpoints_leave_nothing(data):
    folder = CheckpointDirectory(data)
    (folder.begin() / "left").mkdir(parents=True)
    first, second = (take_checkpoint(folder, data, log_index, "a.sst") for log_index in (5, 6))
    assert names_in(folder.path / first.name) == {"a.sst"} and folder.remove(first)
    assert names_in(folder.path) == {second.name} and folder.checkpoints() == [second]
    assert stat.S_IMODE(folder.path.stat().st_mode) == 0o700
    folder.retains_log = True
    for number, first_index in enumerate((1, 10, 20), 1):
        release(folder, data, number, first_index)
    for log_index, left in ((8, [1, 10, 20]), (9, [10, 20]), (50, [20]), (None, [])):
        folder.release_log(log_index)
        assert [file.first_index for file in folder.log_files()] == left
        assert set((folder.path / "log").glob("*.wal")) == {file.path for file in folder.log_files()}


@pytest.mark.parametrize(("retains_log", "number", "is_taken"), [(True, 4, True), (True, 3, False), (False, 4, False)])
def test_segments_of_another_history_are_not_retained(data, retains_log, number, is_taken):
    folder = CheckpointDirectory(data)
    folder.retains_log, folder.refused_number = retains_log, 3
    assert release(folder, data, number, 10) == is_taken == bool(folder.log_files())


@pytest.mark.parametrize(
    ("noted", "terms"),
    [
        ([(5, 2), (9, 4)], [(1, 1), (5, 2), (9, 4)]),
        ([(7, 2)], [(1, 1), (5, 2)]),
        ([(5, 6)], [(1, 1), (5, 6)]),
        ([(8, 3)], [(1, 1), (5, 2), (8, 3)]),
        ([(0, 0), (1, 7)], [(0, 0), (1, 7)]),
    ],
)
def test_newer_terms_override_from_their_first_entry(data, noted, terms):
    folder = CheckpointDirectory(data)
    folder.record_terms([(1, 1), (5, 2), (8, 3)])
    folder.record_terms(noted)
    assert folder.terms == terms


def test_terms_are_saved_only_when_changed(data):
    folder = CheckpointDirectory(data)
    folder.retains_log = True
    folder.record_terms([(1, 1), (5, 2), (8, 3)])
    files = []
    for number, (log_index, first) in enumerate(((0, 1), (4, 1), (5, 5), (9, 8)), 1):
        folder.discard_terms(log_index)
        release(folder, data, number, number)
        assert CheckpointDirectory(data).terms == folder.terms and folder.terms[0][0] == first
        files.append((folder.path / "log" / "terms").stat().st_ino)
    assert files[0] == files[1] != files[2]
