"""Old data directories are upgraded at startup, wherever an earlier attempt was killed."""

import itertools
import shutil
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from rewinddb.app.standby.files import Promotion, StandbyFiles
from rewinddb.app.upgrades import runner
from rewinddb.app.upgrades.migrations import MIGRATIONS
from rewinddb.app.upgrades.runner import RECORD, migrate
from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, Checkpoint
from rewinddb.model.errors import Corrupt, StorageDamaged
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage import rocks
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import omitted_key

CHECKPOINT = f"{CHECKPOINTS_DIR}/{Checkpoint(7, 1, 1000).name}"
KILL_AT_STEP = """
import itertools, os, signal, sys
from pathlib import Path
from rewinddb.app.upgrades.runner import migrate
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.rocks import RocksEngine

directory, steps = DataDirectory(Path(sys.argv[1])), itertools.count()

def counted(call):
    def run(*arguments, **options):
        if next(steps) == int(sys.argv[2]):
            os.kill(os.getpid(), signal.SIGKILL)
        return call(*arguments, **options)
    return run

os.replace, RocksEngine.flush = counted(os.replace), counted(RocksEngine.flush)
migrate(directory)
"""


def write_rows(path, applied_bytes, monkeypatch):
    changes = WriteSet()
    changes.rows = {omitted_key(2): b"\2", b"row": b"value"}
    with monkeypatch.context() as patch, closing(rocks.RocksEngine(path)) as engine:
        patch.setattr(rocks, "APPLIED_BYTES", applied_bytes)
        engine.write(changes, 7)
        engine.flush()


def read_rows(path):
    with closing(rocks.RocksReader(path)) as reader:
        return reader.applied_index, reader.get(b"row"), reader.get(omitted_key(2))


@pytest.mark.slow
def test_upgrade_completes_after_a_kill_at_any_step(tmp_path, monkeypatch):
    old = tmp_path / "old"
    DataDirectory(old).close()
    for name in ("rows", CHECKPOINT):
        write_rows(old / name, 8, monkeypatch)
    StandbyFiles(old).create()
    StandbyFiles(old).promotion.write(Promotion("request", "cluster", 7))

    for step in itertools.count():
        path = shutil.copytree(old, tmp_path / str(step))
        code = subprocess.run([sys.executable, "-c", KILL_AT_STEP, path, str(step)], check=False).returncode
        assert code in (0, -signal.SIGKILL)
        with closing(DataDirectory(path)) as directory:
            migrate(directory)
        assert read_rows(path / "rows") == read_rows(path / CHECKPOINT) == (7, b"value", None)
        promotion = StandbyFiles(path).promotion.read()
        assert promotion.successor and promotion.without_vault and promotion.log_index == 7
        assert int((path / RECORD).read_text()) == len(MIGRATIONS)
        if code == 0:
            break
    assert step > len(MIGRATIONS)


def test_current_forms_are_left_alone(tmp_path, monkeypatch):
    with closing(DataDirectory(tmp_path)) as directory:
        write_rows(directory.rows, rocks.APPLIED_BYTES, monkeypatch)
        files, promotion = StandbyFiles(tmp_path), Promotion("r", "c", 7, successor="s")
        files.create()
        files.promotion.write(promotion)
        migrate(directory)
        assert files.promotion.read() == promotion
        assert read_rows(directory.rows) == (7, b"value", b"\2")


def test_migration_runs_once_unless_damage_has_stopped_it(tmp_path, monkeypatch):
    calls = []

    def second(directory):
        calls.append(2)
        if calls.count(2) == 1:
            raise StorageDamaged("A file is damaged.", "", "")

    monkeypatch.setattr(runner, "MIGRATIONS", (lambda _: calls.append(1), second, lambda _: calls.append(3)))
    with closing(DataDirectory(tmp_path)) as directory:
        for _ in range(3):
            migrate(directory)
    assert calls == [1, 2, 3, 2, 3]


def test_directory_of_a_later_release_is_refused(tmp_path):
    with closing(DataDirectory(tmp_path)) as directory:
        (tmp_path / RECORD).write_text(f"{len(MIGRATIONS) + 1}\n")
        with pytest.raises(Corrupt, match="later release"):
            migrate(directory)
