"""Building the indexes of a rebuilt storage directory."""

import pytest

from rewinddb.backup.service.time_travel.indexes import build_indexes
from rewinddb.model.effect import PUT_ROW, Kind, encode
from rewinddb.model.errors import NoSpace
from rewinddb.model.keys import primary_key_bytes
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

FUNCTION = [69, [[2, [1]], [170, [[10, [1]], "id"]]]]


@pytest.fixture
def rows(tmp_path):
    """A table with two indexes that are not built."""
    machine = Machine(RocksEngine(tmp_path, RocksSettings(cache_bytes=1 << 20)))
    effects = [
        (int(Kind.CREATE_DATABASE), "d", "shop"),
        (int(Kind.CREATE_TABLE), 1, "t", "d", "items", "id", {}),
        *((PUT_ROW, 1, primary_key_bytes(at), b'{"id":%d}' % at) for at in range(900)),
        *((int(Kind.CREATE_INDEX), 1, index_id, f"i{index_id}", {"function": FUNCTION}) for index_id in (2, 3)),
    ]
    machine.apply([(1, encode(effects, 0))])
    machine.close()
    return tmp_path


def test_each_index_is_built_once_with_progress(rows, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.service.time_travel.indexes.BUILD_S", 0.0)
    shown = []
    assert build_indexes(rows, lambda *step: shown.append(step), []) == 0 and shown == []
    assert build_indexes(rows, lambda *step: shown.append(step)) == 2 and shown[0] == ("indexes", 0, 2)
    assert build_indexes(rows, print) == 0


def test_failed_flush_raises_and_closes_engine(rows, monkeypatch):
    def flush(machine):
        raise NoSpace("The disk is full.")

    with monkeypatch.context() as patches:
        patches.setattr(Machine, "flush", flush)
        with pytest.raises(NoSpace) as failure:
            build_indexes(rows, print)
    RocksEngine(rows).close()  # while the traceback still references the open objects
    assert str(failure.value) == "The disk is full."
