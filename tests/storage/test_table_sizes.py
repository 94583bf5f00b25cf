"""The shares of tables follow their bytes in the engine's files, not their row counts."""

from contextlib import closing
from random import Random

import pytest

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.storage import rocks_errors
from rewinddb.storage.engine import StoredFile, WriteSet
from rewinddb.storage.layout import sindex_prefix, table_prefix
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import MAX_AGE_S, TableSizes, estimate_live_bytes, estimate_row_bytes


class Tables:
    def __init__(self, engine):
        self.engine = engine
        self.catalog = Catalog()
        self.counts = {}
        self.now_s = 0
        self.sizes = TableSizes(lambda: self.now_s)
        self.rng = Random(1)

    def add(self, table_id, row_sizes):
        self.catalog.tables[table_id] = Table(table_id, str(table_id), "db", f"t{table_id}", "id", {})
        self.counts[table_id] = len(row_sizes)
        self.write(table_prefix(table_id), row_sizes)

    def write(self, prefix, row_sizes):
        changes = WriteSet()
        for number, size in enumerate(row_sizes):
            changes.put(prefix + number.to_bytes(4, "big"), self.rng.randbytes(size))
        self.engine.write(changes, self.engine.applied_index + 1)

    def shares(self, after_s=MAX_AGE_S):
        self.now_s += after_s
        return self.sizes.shares(self.engine, self.engine.files(), self.catalog, self.counts.get)


@pytest.fixture
def tables(tmp_path):
    engine = RocksEngine(tmp_path / "rows")
    yield Tables(engine)
    engine.close()


@pytest.mark.parametrize("flushes", ["never", "once", "after each table"])
def test_shares_follow_bytes(tables, flushes):
    contents = {1: [300_000] * 10, 2: [10] * 2000, 3: [200] * 5000, 4: [], 5: [10] * 500 + [100_000] * 5 + [10] * 500}
    for table_id, row_sizes in contents.items():
        tables.add(table_id, row_sizes)
        if flushes == "after each table":
            tables.engine.flush()
    if flushes == "once":
        tables.engine.flush()
    total = sum(map(sum, contents.values()))
    expected = {table_id: sum(sizes) / total for table_id, sizes in contents.items() if sizes}
    assert tables.shares() == pytest.approx(expected, abs=0.04)


def test_an_index_counts_for_its_table(tables):
    tables.add(1, [1000] * 100)
    tables.add(2, [1000] * 100)
    assert tables.shares() == pytest.approx({1: 0.5, 2: 0.5}, abs=0.01)
    tables.catalog.tables[2].indexes["i"] = Index(3, "i", {})
    tables.write(sindex_prefix(3), [2000] * 100)
    tables.engine.flush()
    assert tables.shares() == pytest.approx({1: 0.25, 2: 0.75}, abs=0.02)


def test_one_call_reads_a_bounded_amount_and_unchanged_files_are_not_read_again(tables, monkeypatch):
    for table_id in range(1, 301):
        tables.add(table_id, [10])
    tables.engine.flush()
    sampled, scan = set(), tables.engine.scan_chunk
    monkeypatch.setattr(tables.engine, "scan_chunk", lambda low, *rest: sampled.add(low[:5]) or scan(low, *rest))
    assert len(tables.shares()) == 300 > len(sampled)
    assert tables.shares(after_s=1) is tables.shares(after_s=1)
    tables.shares(), tables.shares()
    assert len(sampled) == 300
    sampled.clear()
    assert sum(tables.shares().values()) == pytest.approx(1) and not sampled


def test_a_small_table_beside_one_with_files_of_its_own(tables):
    tables.add(1, [1000] * 100)
    tables.add(2, [1000] * 100)
    large = table_prefix(2)
    files = [StoredFile(b"m", large + b"a", 1_000_000), StoredFile(large + b"b", large + b"z", 9_000_000)]
    shares = tables.sizes.shares(tables.engine, files, tables.catalog, tables.counts.get)
    assert shares == pytest.approx({1: 0.01, 2: 0.99}, abs=0.001)


@pytest.mark.parametrize("deleted", [range(30_000), range(5_000, 35_000)], ids=["head", "tail"])
def test_queue_with_one_end_deleted(tables, deleted):
    tables.add(1, [20] * 35_000)
    tables.add(2, [20] * 5_000)
    changes = WriteSet()
    for number in deleted:
        changes.delete(table_prefix(1) + number.to_bytes(4, "big"))
    tables.engine.write(changes, tables.engine.applied_index + 1)
    tables.counts[1] = 5_000
    assert tables.shares() == pytest.approx({1: 0.5, 2: 0.5}, abs=0.1)
    assert estimate_row_bytes(tables.engine, 1, 100_000) == pytest.approx(2_500_000, rel=0.25)


def test_damaged_block_is_reported_and_left_out_of_an_estimate(tmp_path, monkeypatch):
    """An error would keep the release of a damaged kept table, and so its repair, from ever happening."""
    with closing(RocksEngine(tmp_path / "rows")) as engine:
        Tables(engine).add(1, [200] * 3000)
        engine.flush()
    [file] = (tmp_path / "rows").glob("*.sst")
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)
    monkeypatch.setattr(rocks_errors.SUSPICIONS, "report", (reported := []).append)
    with closing(RocksEngine(tmp_path / "rows")) as engine:
        assert estimate_live_bytes(engine, {table_prefix(1): 3000}) == pytest.approx(600_000, rel=0.1)
    assert len(reported) == 1
