"""Per-row cost of the storage layer: python -m benchmarks.storage_engine [--rows N] [--row-bytes N].

Reports the calling thread's CPU time in the best of three rounds, which depends little on other load. The ratio to the
in-memory engine shows RocksDB's share.
"""

import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import click

from rewinddb.model.log.effect import Effect, Kind, encode
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import Engine, WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites
from rewinddb.storage.rocks import RocksEngine
from tests.memory_engine import MemoryEngine

ROUNDS = 3
SAMPLE = 10_000
TABLE = 1


def measure(work: Callable[[], int]) -> float:
    """Returns the CPU microseconds per item. `work` returns the number of items that it processed."""
    best = float("inf")
    for _ in range(ROUNDS):
        start = time.thread_time()
        items = work()
        best = min(best, (time.thread_time() - start) / items * 1e6)
    return best


class Bench:
    """One engine, filled with rows in random key order."""

    def __init__(self, engine: Engine, rows: int, row_bytes: int) -> None:
        rng = Random(7)
        self.engine = engine
        self.machine = Machine(engine)
        self.store = self.machine.store
        self.rows = rows
        self.keys = [b"\1" + rng.randbytes(18).hex().encode() + b"\0" for _ in range(rows)]
        self.row = b'{"id":"%s","text":"%s"}' % (self.keys[0][1:-1], b"x" * max(0, row_bytes - 60))
        self.sample = [rng.choice(self.keys) for _ in range(SAMPLE)]
        self.absent = [key + b"x" for key in self.sample]
        self.writes = 0
        catalog: list[Effect] = [(Kind.CREATE_DATABASE, "d", "bench")]
        catalog.append((Kind.CREATE_TABLE, TABLE, "u", "d", "t", "id", {}))
        self.machine.apply([(1, encode(catalog, 0))])

    def modified_row(self) -> bytes:
        self.writes += 1
        return self.row[:-2] + b'%d"}' % self.writes

    def apply(self, effects: list[Effect], per_entry: int, per_call: int) -> int:
        """Applies effects with `per_entry` effects per log entry and `per_call` entries per call."""
        first = self.machine.applied_index + 1
        payloads = [encode(effects[at : at + per_entry], 0) for at in range(0, len(effects), per_entry)]
        entries = list(enumerate(payloads, first))
        for at in range(0, len(entries), per_call):
            self.machine.apply(entries[at : at + per_call])
        return len(effects)

    def puts(self) -> list[Effect]:
        return [(Kind.PUT_ROW, TABLE, key, self.modified_row()) for key in self.sample]

    def fill(self) -> int:
        return self.apply([(Kind.PUT_ROW, TABLE, key, self.row) for key in self.keys], 1, 64)

    def get(self) -> int:
        get = self.store.get
        for key in self.sample:
            get(TABLE, key)
        return SAMPLE

    def miss(self) -> int:
        get = self.store.get
        for key in self.absent:
            get(TABLE, key)
        return SAMPLE

    def get_many(self) -> int:
        for at in range(0, SAMPLE, 100):
            self.store.get_many(TABLE, self.sample[at : at + 100])
        return SAMPLE

    def pending_get(self) -> int:
        pending = PendingWrites(self.store)
        pending.stage(self.machine.applied_index + 1, [(Kind.PUT_ROW, TABLE, self.keys[0], self.row)])
        for key in self.sample:
            pending.get(TABLE, key)
        return SAMPLE

    def scan(self, limit: int, reverse: bool = False) -> int:
        low: bytes | None = None
        high: bytes | None = None
        seen = 0
        while True:
            keys, _ = self.store.scan_chunk(TABLE, low, high, limit, reverse)
            seen += len(keys)
            if len(keys) < limit:
                return seen
            if reverse:
                high = keys[-1]
            else:
                low = keys[-1] + b"\0"

    def short_scan(self) -> int:
        for key in self.sample:
            self.store.scan_chunk(TABLE, key, key + b"\0", 10)
        return SAMPLE

    def view_scan(self) -> int:
        view = self.store.view()
        seen = len(view.scan_chunk(TABLE, None, None, self.rows)[0])
        view.close()
        return seen

    def raw_write(self) -> int:
        changes = WriteSet()
        for key in self.keys[:900]:
            changes.put(b"z" + key, self.row)
        self.engine.write(changes, self.machine.applied_index)
        return len(changes.rows)

    def cases(self) -> Iterator[tuple[str, Callable[[], int]]]:
        yield "apply: 1 row per entry, 64 entries per call", lambda: self.apply(self.puts(), 1, 64)
        yield "apply: 1 row per entry, 1 entry per call", lambda: self.apply(self.puts(), 1, 1)
        yield "apply: 200 rows per entry", lambda: self.apply(self.puts(), 200, 1)
        yield "write of 900 rows", self.raw_write
        yield "get", self.get
        yield "get, no such row", self.miss
        yield "get 100 at once", self.get_many
        yield "get through pending writes", self.pending_get
        yield "range of one row", self.short_scan
        yield "scan, 1000 per chunk", lambda: self.scan(1000)
        yield "scan, 50 per chunk", lambda: self.scan(50)
        yield "scan in reverse, 1000 per chunk", lambda: self.scan(1000, reverse=True)
        yield "scan of a view", self.view_scan


def measure_checkpoint(bench: Bench, directory: Path) -> Iterator[tuple[str, float]]:
    """Measures creating a checkpoint, reading it and bulk-loading its rows."""
    start = time.perf_counter()
    bench.machine.checkpoint(directory / "copy")
    yield "checkpoint with its flush, ms", (time.perf_counter() - start) * 1e3
    start = time.perf_counter()
    reader = CheckpointReader(directory / "copy")
    yield "opening a checkpoint, ms", (time.perf_counter() - start) * 1e3
    yield (
        "checkpoint read, µs per row",
        measure(lambda: sum(len(block.rows) for table in reader.counts for block in reader.blocks(table))),
    )
    loads = iter(range(ROUNDS))

    def load() -> int:
        bulk_load = BulkLoad(directory / f"load{next(loads)}")
        for table in sorted(reader.counts):
            for block in reader.blocks(table):
                bulk_load.add(*block)
        bulk_load.finish(reader.catalog, reader.applied_index)
        return bench.rows

    yield "read and bulk load, µs per row", measure(load)
    reader.close()


@click.command()
@click.option("--rows", default=100_000)
@click.option("--row-bytes", default=300)
def main(rows: int, row_bytes: int) -> None:
    """Prints µs of CPU per row, on disk and in memory, and their ratio."""
    directory = Path(tempfile.mkdtemp(prefix="bench-storage-"))
    disk = Bench(RocksEngine(directory / "db"), rows, row_bytes)
    memory = Bench(MemoryEngine(), rows, row_bytes)
    click.echo(f"{rows} rows of {row_bytes} bytes; µs of CPU per row   on disk  in memory   ratio")
    filled = measure(disk.fill), measure(memory.fill)
    click.echo(f"{'apply: filling, then overwriting':46}{filled[0]:10.2f}{filled[1]:10.2f}{filled[0] / filled[1]:8.1f}")
    disk.machine.flush()
    for (name, on_disk), (_, in_memory) in zip(disk.cases(), memory.cases(), strict=True):
        disk_us, memory_us = measure(on_disk), measure(in_memory)
        click.echo(f"{name:46}{disk_us:10.2f}{memory_us:10.2f}{disk_us / memory_us:8.1f}")
    for name, value in measure_checkpoint(disk, directory):
        click.echo(f"{name:46}{value:10.2f}")
    disk.engine.close()
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
