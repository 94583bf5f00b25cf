"""Writes the rows of a checkpoint to a vault in parallel, using spare CPU cores.

Each process reads, compresses and stores key ranges independently; only block names, sizes and hashes are exchanged.
The resulting blocks are in key order and cover all rows.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock, spare_worker_count
from rewinddb.backup.images.key_ranges import KeyRange, KeyRangeQueue
from rewinddb.backup.images.rate_limit import RateLimit
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.catalog import Table
from rewinddb.model.errors import UnfitArchive
from rewinddb.server.jobs.process_pool import ProcessPool
from rewinddb.storage.checkpoint_reader import CheckpointReader

BLOCK_BYTES: Final = 4 << 20
RANGE_BYTES: Final = 16 << 20  # bytes read from a key range before an idle process may take the rest
RANGE_BLOCKS: Final = 100  # block numbers reserved per range, which has at most RANGE_BYTES / BLOCK_BYTES + 1 blocks
MIN_PARALLEL_ROWS: Final = 100_000  # with fewer rows, worker processes cost more than they save
MIN_PARALLEL_BYTES_PER_S: Final = 64 << 20  # below this rate limit, one process is fast enough

Progress = Callable[[str, int, int], None]
"""Called periodically with (table name, rows done, bytes done)."""


def capture_tables(
    image: CheckpointReader,
    vault: WritableVault,
    tables: Sequence[Table],
    directory: str,
    max_bytes_per_s: int,
    progress: Progress,
) -> list[TableImage]:
    """Stores the blocks of `tables` under `directory` in the vault. `max_bytes_per_s` is 0 for no limit.

    Raises VaultUnavailable, UnfitArchive or Corrupt.
    """
    found: dict[int, list[StoredBlock]] = {table.table_id: [] for table in tables}
    for stored in _ParallelCapture(image, vault, tables, directory, max_bytes_per_s, progress).run():
        found[stored.table_id].append(stored)
    for table in tables:
        if found[table.table_id]:
            vault.sync(f"{directory}/{table.uuid}")
    return [_table_image(image, table, found[table.table_id]) for table in tables]


def _table_image(image: CheckpointReader, table: Table, stored: list[StoredBlock]) -> TableImage:
    """Builds a table's manifest entry with its blocks in key order. Raises UnfitArchive if rows are missing."""
    stored.sort(key=lambda one: one.low)
    rows, counted = sum(one.block.rows for one in stored), image.count(table.table_id)
    if rows != counted:
        raise UnfitArchive(f"Table {table.name} has {rows} rows in the checkpoint, but {counted} counted.")
    database, blocks = image.catalog.database_name(table), tuple(one.block for one in stored)
    row_bytes = sum(block.row_bytes for block in blocks)
    return TableImage(table.table_id, table.uuid, database, table.name, rows, row_bytes, "", blocks)


class RangeResult(NamedTuple):
    """Result of one read: the blocks (of any range) uploaded meanwhile, and the key at which the range continues."""

    uploaded: list[StoredBlock]
    rest: bytes | None


class RangeReader:
    """Reads key ranges in one process and uploads them, within a rate limit."""

    def __init__(
        self, image: CheckpointReader, vault: WritableVault, directories: dict[int, str], bytes_per_s: int
    ) -> None:
        """`directories` maps table IDs to directories in the vault. `bytes_per_s` is 0 for no limit."""
        self._image = image
        self._writer = BlockWriter(vault)
        self._directories = directories
        self._limit = RateLimit(bytes_per_s)

    def read(self, key_range: KeyRange, on_progress: Callable[[int, int], None]) -> RangeResult:
        """Reads about RANGE_BYTES from the start of a range and starts uploading its blocks.

        Calls `on_progress(rows, bytes)` after each block, and periodically while throttled.
        """
        uploaded: list[StoredBlock] = []
        size = 0
        blocks = self._image.blocks(key_range.table_id, key_range.low, BLOCK_BYTES, key_range.high)
        for number, (table_id, keys, rows) in enumerate(blocks, key_range.number * RANGE_BLOCKS):
            uploaded += self._writer.write(f"{self._directories[table_id]}/{number:08d}", table_id, keys, rows)
            row_bytes = sum(map(len, rows))
            size += row_bytes + sum(map(len, keys))
            on_progress(len(rows), row_bytes)
            self._limit.wait(row_bytes, lambda: on_progress(0, 0))
            if size >= RANGE_BYTES:
                return RangeResult(uploaded, keys[-1] + b"\0")
        return RangeResult(uploaded, None)

    def finish(self) -> list[StoredBlock]:
        """Waits for the remaining uploads."""
        return self._writer.finish()

    def close(self) -> None:
        self._writer.close()


class _ParallelCapture:
    """One backup run and its worker processes."""

    def __init__(
        self,
        image: CheckpointReader,
        vault: WritableVault,
        tables: Sequence[Table],
        directory: str,
        max_bytes_per_s: int,
        progress: Progress,
    ) -> None:
        self._progress = progress
        self._lock = threading.Lock()
        self._rows = self._bytes = 0
        self._stored: list[StoredBlock] = []
        self._names = {table.table_id: table.name for table in tables}
        self._errors: list[Exception] = []
        largest_first = sorted(tables, key=lambda table: -image.count(table.table_id))
        ranges = [(table.table_id, *span) for table in largest_first if (span := image.span(table.table_id))]
        is_large = sum(image.count(table.table_id) for table in tables) >= MIN_PARALLEL_ROWS
        is_fast = not 0 < max_bytes_per_s < MIN_PARALLEL_BYTES_PER_S
        workers = spare_worker_count() if is_large and is_fast else 0
        share = -(-max_bytes_per_s // (1 + workers))
        self._ranges = KeyRangeQueue(ranges, 1 + workers)
        directories = {table.table_id: f"{directory}/{table.uuid}" for table in tables}
        self._reader = RangeReader(image, vault, directories, share)
        begin = (vault, image.directory, directories, share)
        self._workers = [ProcessPool(1, "compressed rows", _init_reader, *begin) for _ in range(workers)]
        self._drivers = [
            threading.Thread(target=self._drive, name="worker", args=(worker,), daemon=True) for worker in self._workers
        ]

    def run(self) -> list[StoredBlock]:
        """Stores all blocks and returns them in no particular order."""
        with ExitStack() as cleanup:
            cleanup.callback(self._reader.close)
            for worker in self._workers:
                cleanup.enter_context(worker)
            cleanup.callback(self._ranges.end)
            for driver in self._drivers:
                driver.start()
            while (key_range := self._ranges.next_range()) is not None:
                self._collect(key_range, self._reader.read(key_range, self._progress_of(key_range)))
            self._stored += self._reader.finish()
            for driver in self._drivers:
                driver.join()
            if self._errors:
                raise self._errors[0]
        return self._stored

    def _drive(self, worker: ProcessPool) -> None:
        """Feeds key ranges to one worker process. Runs in a thread."""
        try:
            while (key_range := self._ranges.next_range()) is not None:
                read, rows, size = worker.submit(_read_in_worker, key_range).result()
                self._progress_of(key_range)(rows, size)
                self._collect(key_range, read)
            self._stored += worker.submit(_finish_in_worker).result()
        except Exception as error:
            self._errors.append(error)
            self._ranges.end()

    def _collect(self, key_range: KeyRange, read: RangeResult) -> None:
        self._stored += read.uploaded
        self._ranges.complete(key_range, read.rest)

    def _progress_of(self, key_range: KeyRange) -> Callable[[int, int], None]:
        name = self._names[key_range.table_id]
        return lambda rows, size: self._report(name, rows, size)

    def _report(self, what: str, rows: int, size: int) -> None:
        with self._lock:
            self._rows += rows
            self._bytes += size
            self._progress(what, self._rows, self._bytes)


_READER: RangeReader | None = None  # set in worker processes


def _init_reader(vault: WritableVault, checkpoint: Path, directories: dict[int, str], bytes_per_s: int) -> None:
    global _READER
    _READER = RangeReader(CheckpointReader(checkpoint), vault, directories, bytes_per_s)


def _read_in_worker(key_range: KeyRange) -> tuple[RangeResult, int, int]:
    """Reads a range in a worker process. Returns the result and the numbers of rows and bytes read."""
    assert _READER is not None
    reports: list[tuple[int, int]] = []
    read = _READER.read(key_range, lambda rows, size: reports.append((rows, size)))
    return read, sum(rows for rows, _ in reports), sum(size for _, size in reports)


def _finish_in_worker() -> list[StoredBlock]:
    assert _READER is not None
    return _READER.finish()
