"""`SweepReader` yields the versions that `VersionReader` does."""

import random
import tracemalloc
from types import SimpleNamespace

import pytest

from rewinddb.backup.recovery.reading import sweeps
from rewinddb.backup.recovery.reading.image_rows import ImageRows
from rewinddb.backup.recovery.reading.row_versions import TableFamily, VersionReader
from rewinddb.backup.recovery.reading.row_writes import TouchedKeys, write_position
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.sweeps import SoleWrites, SweepFinder, SweepReader
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, encode

TABLES = {table_id: TableFamily.of(table_id) for table_id in (1, 2)}


class Past(ImageRows):
    """A base state in which `row_of` gives the rows, and the log after it."""

    def __init__(self, folder, row_of):
        self.folder, self.row_of = folder, row_of
        self.entries, self.positions, self.touched, self.finder = [], [], TouchedKeys(), SweepFinder(folder)

    def find(self, table, keys, keep=bytes):
        return {key: keep(row) for key in keys if (row := self.row_of(key)) is not None}

    def read(self, first, last, only):
        """Skips what a reader does not need, in runs of three entries."""
        for start in range(first, last + 1, 3):
            end = min(start + 2, last)
            if only.needs(SimpleNamespace(first_index=start, last_index=end, tables=TABLES, has_any=bool)):
                yield from self.entries[start - 1 : end]

    def write(self, effects, targeted=()):
        self.entries.append(LogEntry(log_index := len(self.entries) + 1, 1, 0, encode(effects, 0)))
        self.positions += [write_position(log_index, at) for at in targeted]
        self.touched.update([effects[at][2] for at in targeted])
        if targeted:
            self.finder.add(log_index, effects, len(targeted))

    def arguments(self, first_index):
        base = SimpleNamespace(log_index=0, tables=[SimpleNamespace(table_id=one) for one in TABLES])
        span = HistorySpan(base, len(self.entries), self, self, is_contiguous=True)
        return {
            "span": span,
            "tables": TABLES,
            "first_index": first_index,
            "keys": self.touched,
            "scratch": self.folder,
        }

    def swept(self, first_index):
        return SweepReader(**self.arguments(first_index), sweeps=self.finder.sweeps, positions=self.positions)


def key_of(number):
    return b"%04d" % number


@pytest.mark.parametrize("seed", range(20))
def test_versions_are_those_of_the_sorted_log(tmp_path, monkeypatch, seed):
    rng = random.Random(seed)
    for name, value in {"MIN_ROWS": 5, "BATCH_WRITES": rng.choice([3, 50])}.items():
        monkeypatch.setattr(sweeps, name, value)
    monkeypatch.setattr(sweeps, "BATCH_BYTES", rng.choice([10, 1 << 20]))
    past = Past(tmp_path, lambda key: b"base " + key if int(key) % 5 else None)

    def effect(table_id, number):
        key = key_of(number)
        return (DELETE_ROW, table_id, key) if rng.random() < 0.2 else (PUT_ROW, table_id, key, rng.randbytes(4))

    def write_others(count, share):
        for _ in range(count):
            effects = [effect(rng.choice([1, 2, 3]), rng.randrange(200)) for _ in range(rng.randrange(1, 4))]
            past.write(effects, [at for at, one in enumerate(effects) if one[1] in TABLES and rng.random() < share])

    write_others(rng.choice([0, 100]), 0)
    first_index, share = len(past.entries) + 1, rng.choice([1, 1, 0.7])
    for table_id in rng.sample([1, 2], rng.randrange(1, 3)):
        for start in range(10, 190, 6):
            past.write(
                [effect(table_id, start + at) for at in range(5)], [at for at in range(5) if rng.random() < share]
            )
            write_others(rng.choice([0, 0, 0, 2]), 0.1 * (seed % 2))
    write_others(20, 0.1)

    def targeted(reader):
        rows = ((row.family, row.key, row.before, list(row.writes)) for row in reader)
        return [row for row in rows if any(write.is_target for write in row[3])]

    is_target = set(past.positions).__contains__
    expected = VersionReader(**past.arguments(first_index), is_target=lambda write: is_target(write.position))
    assert targeted(past.swept(first_index)) == targeted(expected)
    assert any(isinstance(part, SoleWrites) and part.writes for part in past.swept(first_index).parts())


@pytest.mark.slow
def test_memory_is_bounded_when_large_rows_were_deleted(tmp_path):
    past, rows = Past(tmp_path, lambda key: key * (1 << 18)), 200
    past.write([(DELETE_ROW, 1, key_of(number)) for number in range(rows)], range(rows))
    tracemalloc.start()
    try:
        assert sum(row.before == past.row_of(row.key) for row in past.swept(1)) == rows
        assert tracemalloc.get_traced_memory()[1] < 64 << 20
    finally:
        tracemalloc.stop()
