"""The assumption about rocksdict on which views rest."""

import pytest

from rewinddb.model.errors import RewindError
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.rocks_views import MovingBound


@pytest.mark.parametrize(("opener", "name"), [(RocksEngine, "new"), (RocksEngine, "old"), (RocksReader, "old")])
def test_engine_refuses_a_library_that_copies_the_bound(tmp_path, monkeypatch, opener, name):
    RocksEngine(tmp_path / "old").close()
    monkeypatch.setattr(MovingBound, "set", lambda self, high: None)  # the iterator would not see it
    with pytest.raises(RewindError, match="rocksdict does not work"):
        opener(tmp_path / name)
