"""A write over a table scan reads each row once, and still acts on the rows that others have changed since."""

import random
from contextlib import closing

import pytest
from rethinkdb import r

from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage import rocks, row_watch
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks_options import RocksSettings
from tests.stepping_kit import Server, T, increment

ROWS = 3000
TEXT = "x" * 1000  # the scan then takes several batches


@pytest.fixture
def looked_up(monkeypatch):
    """The keys that are read from RocksDB in bulk."""
    keys, get_many = [], rocks.RocksReader.get_many
    monkeypatch.setattr(rocks.RocksReader, "get_many", lambda self, some: keys.extend(some) or get_many(self, some))
    return keys


@pytest.fixture
def server(looked_up, tmp_path):
    with closing(rocks.RocksEngine(tmp_path, RocksSettings(is_main=True))) as engine:
        yield Server([{"id": key, "n": 0, "text": TEXT} for key in range(ROWS)], Machine(engine, index_function))


@pytest.mark.parametrize("write", [T.delete(), T.update(increment), T.has_fields("text").delete()])
def test_rows_are_not_looked_up_again(server, looked_up, write):
    looked_up.clear()
    result = server.run(write)
    assert result["deleted"] + result["replaced"] == ROWS
    assert len(looked_up) < ROWS // 20


@pytest.mark.parametrize("max_keys", [3, 10_000])
@pytest.mark.parametrize("seed", range(3))
def test_other_writes_are_kept_and_indexed(server, monkeypatch, seed, max_keys):
    monkeypatch.setattr(row_watch, "MAX_WRITTEN_KEYS", max_keys)
    rng, expected = random.Random(seed), dict.fromkeys(range(ROWS), 1)
    call = server.start(T.update(increment))
    while not call.is_done:
        key = rng.choice([*expected])
        if rng.random() < 0.3:
            server.run(T.get(key).delete())
            del expected[key]
        else:
            server.run(T.get(key).update({"n": r.row["n"] + 10}))
            expected[key] += 10

    assert call.error is None
    assert set(expected.values()) > {1} and len(expected) < ROWS
    indexed = server.run(T.order_by(index="n").map([r.row["n"], r.row["id"]]).coerce_to("array"))
    assert indexed == sorted([n, key] for key, n in expected.items())
