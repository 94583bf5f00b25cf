"""The RocksDB engine, with all its caches, behaves like a sorted dict."""

import random
from itertools import islice
from pathlib import Path

import pytest

from rewinddb.model.values.keys import after_prefix
from rewinddb.storage import rocks, rocks_views
from rewinddb.storage.engine import Reader, WriteSet, scan
from rewinddb.storage.layout import prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.rocks import STEPPED_ROWS, RocksEngine, RocksReader
from rewinddb.storage.rocks_options import RocksSettings
from tests.memory_engine import MemoryEngine
from tests.storage.storage_log import SMALL

PREFIXES = [table_prefix(1), table_prefix(2), sindex_prefix(3), sindex_prefix(4)]
TAILS = [b"%d\0%d" % (first, second) for first in range(10) for second in range(10)]


def written(rng: random.Random, number: int) -> WriteSet:
    """A few rows, or many, and sometimes a range that is deleted before."""
    changes = WriteSet()
    prefix = rng.choice(PREFIXES)
    if rng.random() < 0.2:
        changes.delete_range(*sorted([prefix + rng.choice(TAILS), prefix + rng.choice(TAILS)]))
    for tail in rng.sample(TAILS, rng.choice([1, 3, 80])):
        if rng.random() < 0.4:
            changes.delete(prefix + tail)
        else:
            changes.put(prefix + tail, b"%d" % number)
    return changes


def compare(rng: random.Random, found: Reader, expected: Reader) -> None:
    prefix = rng.choice(PREFIXES)
    keys = [prefix + tail for tail in rng.sample(TAILS, rng.choice([1, 40, 80]))]
    assert found.get_many(keys) == expected.get_many(keys) == [found.get(key) for key in keys]
    beginning = prefix + rng.choice(TAILS).partition(b"\0")[0] + b"\0"
    for low, high in (
        (prefix, prefix_end(prefix)),
        (beginning, after_prefix(beginning)),
        (rng.choice(keys), prefix_end(prefix)),
        (prefix, rng.choice(keys)),
        (rng.choice(keys), rng.choice(keys)),
    ):
        limit, reverse = rng.choice([0, 1, 5, STEPPED_ROWS, STEPPED_ROWS + 1, 1000]), rng.random() < 0.5
        assert found.scan_chunk(low, high, limit, reverse) == expected.scan_chunk(low, high, limit, reverse)
        assert found.scan_values(low, high, limit, reverse) == expected.scan_values(low, high, limit, reverse)
        skipped = expected.scan_chunk(low, high, limit, skip=len(prefix))
        assert found.scan_chunk(low, high, limit, skip=len(prefix)) == skipped


@pytest.mark.parametrize("settings", [SMALL, RocksSettings(cache_bytes=4 << 30)], ids=["small", "large"])
@pytest.mark.parametrize(("seed", "has_gaps"), [(1, False), (2, True)])
def test_reads_match_sorted_dict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, has_gaps: bool, settings: RocksSettings
) -> None:
    """With `has_gaps`, even a few tombstones make a scan record their range. Large caches store rows differently."""
    rng = random.Random(seed)
    if has_gaps:
        monkeypatch.setattr(rocks, "MAX_SKIPS", 12)
        monkeypatch.setattr(rocks_views, "MAX_SKIPS", 12)
    engine, model = RocksEngine(tmp_path / "db", settings), MemoryEngine()
    views = (engine.view(), model.view())
    for number in range(1, 40):
        changes = written(rng, number)
        for each in (engine, model):
            each.write(changes, number)
        if rng.random() < 0.1:
            engine.flush()
        if number == 30:
            list(engine.resize_caches(SMALL))
        if rng.random() < 0.1:
            views[0].close()
            views = (engine.view(), model.view())
        compare(rng, engine, model)
        compare(rng, *views)
        assert engine.applied_index == number and views[0].applied_index == views[1].applied_index
    assert engine.has_views
    for low, high in ((first, prefix_end(last)) for first, last in (PREFIXES[:2], PREFIXES[2:])):  # rows, and indexes
        take, rows = engine.row_reader(low, high), scan(model, low, high)
        while expected := list(islice(rows, 70)):
            assert take(70) == expected
        assert take(1) == []
    views[0].close()
    assert not engine.has_views
    engine.close()
    reader = RocksReader(tmp_path / "db", settings)
    for _ in range(20):
        compare(rng, reader, model)
    reader.close()


def test_multi_chunk_scan_in_both_directions(tmp_path: Path) -> None:
    rows = {b"r%05d" % number: b"%d" % number for number in range(1500)}
    changes = WriteSet()
    changes.rows.update(rows)
    for engine in (MemoryEngine(), RocksEngine(tmp_path / "db", SMALL)):
        engine.write(changes, 1)
        assert list(scan(engine, b"r", b"s")) == list(rows.items())
        assert list(scan(engine, b"r", b"s", reverse=True)) == list(rows.items())[::-1]
        engine.close()


def test_zero_limit_scan_does_not_poison_cache(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    low = sindex_prefix(3) + b"a\0"
    changes = WriteSet()
    changes.put(low + b"1", b"1")
    engine.write(changes, 1)
    for limit, expected in ((0, []), (9, [b"1"])):
        assert engine.scan_values(low, after_prefix(low), limit) == (expected, b"")
    engine.close()
