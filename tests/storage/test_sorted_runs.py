"""The external sort returns every entry once, in order, in files of bounded size."""

import random

import pytest

from rewinddb.storage.engine import scan
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.sorted_runs import partitions, write_partition, write_run
from tests.storage.storage_log import SMALL

RUN_BYTES = 20_000
KEYS = {
    "random": lambda rng, at: rng.randbytes(8),
    "ascending": lambda rng, at: at.to_bytes(8, "big"),
    "skewed": lambda rng, at: b"a" * rng.choice([0, 0, 0, 300]) + rng.randbytes(4) + at.to_bytes(4, "big"),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KEYS)
def test_partitions_hold_all_entries_and_are_as_large_as_runs(kind, tmp_path):
    rng, runs, everything = random.Random(1), [], {}
    for number in range(20):
        entries, size = {}, 0
        while size < RUN_BYTES:
            key, value = b"i" + KEYS[kind](rng, len(everything)), rng.randbytes(rng.randrange(60))
            entries[key] = everything[key] = value
            size += len(key) + len(value)
        runs.append(write_run(tmp_path / f"{number}.run", entries, RUN_BYTES))
    parts = partitions(runs)
    paths = [tmp_path / f"{number}.sst" for number in range(len(parts))]
    for part, path in zip(parts, paths, strict=True):
        write_partition(part, path)
    engine = RocksEngine(tmp_path / "engine", SMALL)
    try:
        engine.ingest(paths)
        assert list(scan(engine, b"i", b"j")) == sorted(everything.items())
        sizes = [sum(len(key) + len(value) for key, value in scan(engine, low, high)) for low, high, _ in parts]
    finally:
        engine.close()
    assert 18 <= len(sizes) <= 22 and max(sizes) < 1.25 * RUN_BYTES


def test_no_runs_have_no_partitions():
    assert partitions([]) == []
