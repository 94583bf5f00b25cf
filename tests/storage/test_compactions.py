"""Pausing compactions never blocks closing or writing indefinitely."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from rewinddb.model.errors import Overloaded
from rewinddb.storage.compactions import COMPACTIONS, NICENESS, THREAD
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.platforms import needs_linux

SMALL = RocksSettings(cache_bytes=8 << 20, memtable_bytes=4 << 20)
FILES = 9  # of level 0: RocksDB compacts four


@pytest.fixture(autouse=True)
def resume_compactions() -> Iterator[None]:
    """Compactions are shared by all engines of the process, including those of other tests."""
    yield
    COMPACTIONS.resume()


def write_files(engine: RocksEngine, files: int) -> None:
    """Files of level 0 with the same keys."""
    for index in range(1, files + 1):
        changes = WriteSet()
        for number in range(100):
            changes.put(b"r%06d" % number, os.urandom(100))
        engine.write(changes, index)
        engine.flush()


def files_of_level_0(engine: RocksEngine) -> int:
    return int(engine._db.property_value("rocksdb.num-files-at-level0"))


def nicenesses() -> list[int]:
    tasks = [task for task in Path("/proc/self/task").iterdir() if (task / "comm").read_text().strip() == THREAD]
    return [os.getpriority(os.PRIO_PROCESS, int(task.name)) for task in tasks]


@needs_linux("a priority for each thread")
def test_files_accumulate_until_resume(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    COMPACTIONS.pause()
    write_files(engine, FILES)
    assert files_of_level_0(engine) == FILES
    COMPACTIONS.resume()
    assert set(nicenesses()) == {NICENESS}
    while files_of_level_0(engine) == FILES:
        engine.flush()
    COMPACTIONS.resume()
    engine.close()


def test_engine_closes_while_paused(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    COMPACTIONS.pause()
    write_files(engine, FILES)
    engine.close()
    again = RocksEngine(tmp_path / "db", SMALL)
    assert again.applied_index == FILES
    again.close()


def test_write_stall_resumes_compactions(tmp_path: Path) -> None:
    tiny = RocksSettings(cache_bytes=1 << 20, memtable_bytes=64 << 10, memtables=2)
    engine = RocksEngine(tmp_path / "db", tiny, lambda pause_s: None)
    COMPACTIONS.pause()
    changes = WriteSet()
    for number in range(900):
        changes.put(b"r%06d" % number, os.urandom(200))
    written = 0
    with suppress(Overloaded):
        while COMPACTIONS.are_paused and written < 2000:
            written += 1
            engine.write(changes, written)
    assert not COMPACTIONS.are_paused and written > 1
    engine.close()
