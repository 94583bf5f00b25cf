"""The wiping engine leaves no deleted or overwritten data in its files."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from rewinddb.history.erasure.local_purge import RENEWAL_BYTES
from rewinddb.model.errors import DiskFull
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.wiping import NotRewritten, WipingEngine, wipe_deleted
from tests.storage.storage_log import SMALL

VALUES = {b"r%03d" % at: random.Random(at).randbytes(400) for at in range(100)}  # incompressible


def plenty(directory):
    return 1 << 40


def has(directory, value):
    """Whether any file in the directory contains a value or part of it."""
    return any(value[100:140] in path.read_bytes() for path in directory.iterdir() if path.is_file())


@pytest.fixture
def engine(tmp_path):
    engine = WipingEngine(tmp_path / "rows", SMALL, plenty)
    changes = WriteSet()
    for key, value in VALUES.items():
        changes.put(key, value)
    engine.write(changes, 1)
    engine.flush()
    yield engine
    engine.close()


def test_a_range_is_wiped_before_the_call_returns(engine):
    assert all(has(engine.directory, value) for value in VALUES.values())
    engine.wipe([(b"r010", b"r020"), (b"r050", b"r090")])
    tables = [path for path in engine.directory.iterdir() if path.suffix == ".sst"]
    stored = b"".join(path.read_bytes() for path in tables)
    left = [key for key, value in VALUES.items() if value[100:140] in stored]
    assert left == [key for key in VALUES if not (b"r010" <= key < b"r020" or b"r050" <= key < b"r090")]
    assert [key for key in VALUES if engine.get(key) is not None] == left


def test_close_erases_deleted_and_replaced_data(engine):
    engine.put({b"r001": None, b"r002": b"another", b"r003": VALUES[b"r003"], b"r099": None})
    engine.close_erased()
    assert [key for key, value in VALUES.items() if not has(engine.directory, value)] == [b"r001", b"r002", b"r099"]
    assert not any(b"r099" in path.read_bytes() for path in engine.directory.iterdir() if path.is_file())
    assert not list(engine.directory.glob("LOG*"))  # they contain keys
    again = WipingEngine(engine.directory, SMALL, plenty)
    assert (again.get(b"r001"), again.get(b"r002"), again.get(b"r003")) == (None, b"another", VALUES[b"r003"])
    again.close()


class FailingCompactions:
    """A database whose compactions fail. Like RocksDB, it does not report that."""

    def __init__(self, db):
        self._db = db

    def __getattr__(self, name):
        return getattr(self._db, name)

    def compact_range(self, low, high, options=None):
        pass


WIPES = {
    "wipe": lambda engine: engine.wipe([(b"r010", b"r020")]),
    "close_erased": WipingEngine.close_erased,
    "wipe_deleted": lambda engine: wipe_deleted(engine, [(b"r010", b"r020")], engine._spare),
}


@pytest.mark.parametrize("name", WIPES)
def test_compaction_that_fails_silently_is_detected(engine, name):
    engine.put({b"r015": None})
    engine._db = FailingCompactions(engine._db)
    with pytest.raises(NotRewritten):
        WIPES[name](engine)
    assert has(engine.directory, VALUES[b"r015"])


@pytest.mark.parametrize("name", WIPES)
def test_nothing_is_rewritten_without_room(engine, name):
    engine.put({b"r015": None})
    [file] = engine.files()
    engine._spare = lambda directory: file.size_bytes - 1
    with pytest.raises(DiskFull):
        WIPES[name](engine)
    assert file in engine.files()


@pytest.mark.slow
def test_file_that_only_spans_a_range_is_no_failure(engine):
    engine.compact([(b"r", b"s")])
    engine.put({b"a": b"first", b"z": b"last"})
    wipe_deleted(engine, [(b"b", b"c"), (b"r010a", b"r010b")], plenty)
    assert dict(scan(engine, b"r", b"s")) == VALUES


@pytest.mark.slow
def test_new_manifest_fits_into_the_space_that_a_purge_plans_for(engine):
    peak_bytes = 0
    with ThreadPoolExecutor(1) as threads:
        wiping = threads.submit(wipe_deleted, engine, [(b"r", b"s")], plenty)
        while not wiping.done():
            with suppress(FileNotFoundError):
                peak_bytes = max(peak_bytes, sum(path.stat().st_size for path in engine.directory.iterdir()))
        wiping.result()
    assert peak_bytes < RENEWAL_BYTES


def files_with(directory, text):
    return [path.name for path in directory.iterdir() if path.is_file() and text in path.read_bytes()]


SECRET_KEY = b"s" + random.Random(0).randbytes(30)


def test_close_erases_key_in_only_file(tmp_path):
    engine = WipingEngine(tmp_path, SMALL, plenty)
    engine.put({SECRET_KEY: b"value"})
    engine.put({SECRET_KEY: None})
    engine.close_erased()
    assert files_with(tmp_path, SECRET_KEY) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_flushed", [False, True])
def test_open_engine_keeps_no_trace_of_deleted_row(engine, is_flushed):
    engine.put({SECRET_KEY: VALUES[b"r001"], b"r001": None})
    if is_flushed:
        engine.flush()
        assert any(name.startswith("MANIFEST") for name in files_with(engine.directory, SECRET_KEY))
    engine.put({SECRET_KEY: None})
    wipe_deleted(engine, [(b"r", b"t")], plenty)
    kept = dict(scan(engine, b"r", b"\xff"))
    engine.close()  # waits for the deletion of obsolete files
    assert kept == {key: value for key, value in VALUES.items() if key != b"r001"}
    assert files_with(engine.directory, SECRET_KEY) == files_with(engine.directory, VALUES[b"r001"][100:140]) == []
    assert sum(path.stat().st_size for path in engine.directory.glob("*.sst")) < 100_000
