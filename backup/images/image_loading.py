"""Bulk-loads the blocks of a base backup into a storage directory, using threads or worker processes.

A table counts as loaded only if every block, in order, matches its hash in the manifest and the row count is right.
Checking the hash over all rows would prove no more and take a fifth of the time; verification and restore drills check
it (`backup/recovery/checks/verify`).
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from rewinddb.backup.images.blocks import check_count
from rewinddb.backup.images.table_reader import TablePart, read_rows, reading_order, split_table, whole_table
from rewinddb.backup.vaults.format.manifest import ImageBlock, TableImage
from rewinddb.backup.vaults.format.prefetch import prefetching
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.operating_system.control_groups import core_count
from rewinddb.server.host.heap import reuse_large_blocks
from rewinddb.server.host.memory import workers_that_fit
from rewinddb.server.jobs.process_pool import ProcessPool
from rewinddb.storage.bulk_load import BulkLoad, SortedFile, write_sorted
from rewinddb.storage.rocks_options import DEFAULT_SETTINGS, RocksSettings

RUN_BYTES: Final = 48 << 20  # bytes of rows per file that a worker process writes
MIN_PARALLEL_ROWS: Final = 300_000  # with fewer rows, worker processes cost more than they save
SMALL_TABLE_BYTES: Final = 1 << 20  # of rows; loading them takes less time than a remote request
MAX_WORKERS: Final = 8

Progress = Callable[[str, int, int], None]


def max_worker_count() -> int:
    """Returns the number of worker processes to use when no server needs the CPU: one per core, as memory allows."""
    cores = core_count()
    return workers_that_fit(min(cores, MAX_WORKERS)) if cores > 1 else 0


class ImageLoader:
    """Loads tables with `workers` processes, or in threads if that is 0. For `is_packed`, see `storage/bulk_load`."""

    def __init__(self, vault: Vault, workers: int, settings: RocksSettings = DEFAULT_SETTINGS, is_packed: bool = True):
        self._vault = vault
        self._workers = workers
        self._settings = settings
        self._is_packed = is_packed

    def load(self, tables: Sequence[TableImage], load: BulkLoad, progress: Progress) -> None:
        """Adds the rows of all tables. Raises UnfitArchive, VaultUnavailable, Corrupt or DiskFull."""
        total = sum(table.rows for table in tables)
        ordered = sorted(tables, key=lambda table: table.table_id)
        if self._workers and total >= MIN_PARALLEL_ROWS:
            self._load_in_workers(ordered, load, progress, total)
            return
        loaded = 0
        with prefetching(self._vault, reading_order(map(whole_table, ordered))) as vault:
            for table in ordered:
                before = loaded
                for keys, rows in read_rows(vault, whole_table(table)):
                    load.add(table.table_id, keys, rows)
                    loaded += len(rows)
                    progress(table.name, loaded, total)
                check_count(table, loaded - before)

    def _load_in_workers(self, tables: Sequence[TableImage], load: BulkLoad, progress: Progress, total: int) -> None:
        """Has worker processes write one sorted file per run of blocks, and ingests the files in key order.

        Small tables in a remote vault are read here instead, because a worker would wait for each in turn.
        """
        is_remote = not self._vault.traits.is_local
        small = {one.table_id: whole_table(one) for one in tables if is_remote and one.row_bytes <= SMALL_TABLE_BYTES}
        with (
            ProcessPool(self._workers, "loaded rows", _init_worker, self._vault) as pool,
            prefetching(self._vault, reading_order(small.values())) as vault,
        ):
            runs = ((table, run) for table in tables for run in self._parts(whole_table(table)))
            waiting: deque[tuple[TableImage, Callable[[], SortedFile | None]]] = deque()

            def submit(count: int) -> None:
                for table, run in islice(runs, count):
                    job = (run, table.table_id, load.new_file(), self._settings, self._is_packed)
                    is_small = table.table_id in small
                    waiting.append(
                        (table, partial(_write_run, vault, *job) if is_small else pool.submit(_load_run, *job).result)
                    )

            submit(2 * self._workers)
            loaded = 0
            counts: Counter[int] = Counter()
            while waiting:
                table, finish = waiting.popleft()
                file = finish()
                submit(1)
                if file is not None:
                    load.adopt(file)
                    counts[table.table_id] += file.rows
                    loaded += file.rows
                    progress(table.name, loaded, total)
            for table in tables:
                check_count(table, counts[table.table_id])

    def _parts(self, table: TablePart) -> Iterator[TablePart]:
        return split_table(self._vault, table, list(split_into_runs(table.blocks)))


def split_into_runs(blocks: Sequence[ImageBlock]) -> Iterator[tuple[ImageBlock, ...]]:
    """Splits a table's blocks into consecutive runs of about RUN_BYTES of rows."""
    run: list[ImageBlock] = []
    size = 0
    for block in blocks:
        run.append(block)
        size += block.row_bytes
        if size >= RUN_BYTES:
            yield tuple(run)
            run, size = [], 0
    if run:
        yield tuple(run)


_VAULT: Vault | None = None  # set in worker processes


def _init_worker(vault: Vault) -> None:
    global _VAULT
    _VAULT = vault
    reuse_large_blocks()


def _load_run(run: TablePart, table_id: int, path: Path, settings: RocksSettings, is_packed: bool) -> SortedFile | None:
    """Writes a run of blocks to a sorted file, in a worker process. Returns None if there are no rows."""
    assert _VAULT is not None
    with prefetching(_VAULT, reading_order([run])) as vault:
        return _write_run(vault, run, table_id, path, settings, is_packed)


def _write_run(
    vault: Vault, run: TablePart, table_id: int, path: Path, settings: RocksSettings, is_packed: bool
) -> SortedFile | None:
    return write_sorted(path, table_id, read_rows(vault, run), settings, is_packed)
