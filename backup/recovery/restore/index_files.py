"""Computes the entries of secondary indexes from a storage directory, on all cores, and sorts them into SST files.

    key ranges of the tables ──scan──► sorted runs ──merge──► SST files (`storage/sorted_runs`)

Each row is read and decoded once, for all indexes of its table. The calling process does the work itself, unless its
first rows show that starting more processes will pay.
"""

import sys
import time
from collections.abc import Collection, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, as_completed, wait
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.key_ranges import KeyRange, KeyRangeQueue
from rewinddb.model.errors import NoSpace
from rewinddb.model.text.formatting import format_size
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.data.disk_space import measure
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.process_pool import ProcessPool
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.sindex import Sindex, joint_decoder
from rewinddb.storage.sindex_bulk import IndexFiles
from rewinddb.storage.sorted_runs import RUN_BYTES, Run, partitions, write_partition, write_run

PHASE: Final = "indexes"
BLOCK_BYTES: Final = 64 << 10  # of rows that are decoded together

SCAN_SHARE: Final = 0.75  # of the progress; the rest is merging


class BuildLimits(NamedTuple):
    """How the work is divided.

    Attributes:
        run_bytes: the entries that one process holds in memory.
        first_scan_s: the duration of the scans in the calling process, from which it estimates the rest.
        scan_s: the longest scan of another process, and so the interval between progress reports.
        min_parallel_s: less remaining work than this is not worth starting processes.
    """

    run_bytes: int = RUN_BYTES
    first_scan_s: float = 0.2
    scan_s: float = 2.0
    min_parallel_s: float = 1.5


DEFAULT_LIMITS: Final = BuildLimits()


class _Scan(NamedTuple):
    """The result of reading a range up to the key `rest`, or to its end if that is None."""

    rows: int
    run: Run | None
    with_long_keys: list[int]
    rest: bytes | None


class _Scanner:
    """Turns key ranges of a storage directory into sorted runs. Each process has one."""

    def __init__(self, reader: CheckpointReader, index_ids: Collection[int], scratch: Path, run_bytes: int) -> None:
        self._reader = reader
        self._index_ids = index_ids
        self._scratch = scratch
        self._run_bytes = run_bytes

    def scan(self, key_range: KeyRange, duration_s: float) -> _Scan:
        """Reads from the start of a range until a run is full or the time is over."""
        sindexes = self._compile(key_range.table_id)
        decode = joint_decoder(sindexes)
        deadline_s = time.monotonic() + duration_s
        entries: dict[bytes, bytes] = {}
        count = size = 0
        rest = None
        for _, keys, rows in self._reader.blocks(key_range.table_id, key_range.low, BLOCK_BYTES, key_range.high):
            decoded = decode(rows)
            for sindex in sindexes:
                found = sindex.entries_of_rows(keys, decoded)
                size += sum(map(len, found)) + sum(map(len, found.values()))
                entries.update(found)
            count += len(keys)
            if size >= self._run_bytes or time.monotonic() >= deadline_s:
                rest = keys[-1] + b"\0"
                break
        run = write_run(self._scratch / f"{key_range.number}.run", entries, self._run_bytes) if entries else None
        return _Scan(count, run, [sindex.index_id for sindex in sindexes if sindex.has_long_keys], rest)

    def _compile(self, table_id: int) -> list[Sindex]:
        table = self._reader.catalog.tables[table_id]
        sindexes = []
        for index in table.indexes.values():
            if index.index_id in self._index_ids:
                sindexes.append(sindex := Sindex(table_id, index.index_id))
                sindex.function = index_function(table, index)
        return sindexes


class _Build:
    """The state of one build in the calling process."""

    def __init__(
        self, reader: CheckpointReader, index_ids: Collection[int], scratch: Path, workers: int, progress: Progress
    ) -> None:
        tables = [
            table.table_id
            for table in reader.catalog.tables.values()
            if any(index.index_id in index_ids for index in table.indexes.values())
        ]
        tables.sort(key=reader.count, reverse=True)
        ranges = [(table_id, *span) for table_id in tables if (span := reader.span(table_id))]
        self._ranges = KeyRangeQueue(ranges, max(workers, 1))
        self._scratch = scratch
        self._workers = workers
        self._progress = progress
        self._total = sum(map(reader.count, tables))
        self._scanned = 0
        self._runs: list[Run] = []
        self.with_long_keys: set[int] = set()
        self._report(0)

    def scan_here(self, scanner: _Scanner, limits: BuildLimits) -> bool:
        """Scans in this process. Returns whether it stopped because other processes should do the rest."""
        began_s = time.monotonic()
        while (key_range := self._ranges.next_range()) is not None:
            self._collect(key_range, scanner.scan(key_range, limits.first_scan_s if self._workers else limits.scan_s))
            elapsed_s = time.monotonic() - began_s
            remaining_s = elapsed_s * (self._total - self._scanned) / max(self._scanned, 1) / SCAN_SHARE
            if self._workers and elapsed_s >= limits.first_scan_s and remaining_s > limits.min_parallel_s:
                return True
        return False

    def scan_in(self, pool: ProcessPool, limits: BuildLimits) -> None:
        running: dict[Future[_Scan], KeyRange] = {}
        while self._ranges.has_waiting or running:
            if len(running) < self._workers and self._ranges.has_waiting:
                key_range = self._ranges.next_range()
                assert key_range is not None
                running[pool.submit(_scan_in_worker, key_range, limits.scan_s)] = key_range
                continue
            for future in wait(running, return_when=FIRST_COMPLETED).done:
                self._collect(running.pop(future), future.result())

    def merge(self, pool: ProcessPool | None) -> list[Path]:
        """Merges the runs into SST files, and deletes them."""
        files = {self._scratch / f"{number}.sst": part for number, part in enumerate(partitions(self._runs))}
        steps: Iterable[None]
        if pool is None:
            steps = map(write_partition, files.values(), files, strict=True)
        else:
            futures = [pool.submit(write_partition, partition, path) for path, partition in files.items()]
            steps = (future.result() for future in as_completed(futures))
        for merged, _ in enumerate(steps, 1):
            self._check_space()
            self._report(merged / len(files))
        for run in self._runs:
            run.path.unlink()
        self._report(1)
        return list(files)

    def _collect(self, key_range: KeyRange, scan: _Scan) -> None:
        self._ranges.complete(key_range, scan.rest)
        self._scanned += scan.rows
        self.with_long_keys.update(scan.with_long_keys)
        if scan.run is not None:
            self._runs.append(scan.run)
            self._check_space()
        self._report(0)

    def _check_space(self) -> None:
        space = measure(self._scratch)
        if not space.spare_bytes and not space.fits_scratch(0, sum(run.path.stat().st_size for run in self._runs)):
            raise OSError(f"only {format_size(space.free_bytes)} of disk space are left")

    def _report(self, merged_share: float) -> None:
        done = SCAN_SHARE * self._scanned + (1 - SCAN_SHARE) * self._total * merged_share
        self._progress(PHASE, round(done), self._total)


def write_index_files(
    rows: Path,
    index_ids: Collection[int],
    scratch: Path,
    progress: Progress,
    workers: int,
    limits: BuildLimits = DEFAULT_LIMITS,
) -> IndexFiles:
    """Writes the entries of indexes into the new directory `scratch`, which the caller deletes.

    No engine may have `rows` open for writing, and the recursion limit must be a server's. `progress` counts rows.
    Raises Corrupt, NoSpace or RewindError.
    """
    index_ids = frozenset(index_ids)
    try:
        scratch.mkdir(mode=0o700)
        with CheckpointReader(rows) as reader:
            build = _Build(reader, index_ids, scratch, workers, progress)
            is_large = build.scan_here(_Scanner(reader, index_ids, scratch, limits.run_bytes), limits)
        if is_large:
            with ProcessPool(
                workers, "built indexes", _init_worker, rows, index_ids, scratch, limits.run_bytes
            ) as pool:
                build.scan_in(pool, limits)
                paths = build.merge(pool)
        else:
            paths = build.merge(None)
    except OSError as error:
        raise NoSpace(
            f"Index entries could not be sorted in {scratch}: {error}.",
            "Sorting needs about 100 bytes of disk space per entry, and more for long keys.",
        ) from error
    return IndexFiles(paths, sorted(build.with_long_keys), sorted(index_ids))


_SCANNER: _Scanner | None = None  # set in worker processes


def _init_worker(rows: Path, index_ids: Collection[int], scratch: Path, run_bytes: int) -> None:
    global _SCANNER
    sys.setrecursionlimit(RECURSION_LIMIT)
    _SCANNER = _Scanner(CheckpointReader(rows), index_ids, scratch, run_bytes)


def _scan_in_worker(key_range: KeyRange, duration_s: float) -> _Scan:
    assert _SCANNER is not None
    return _SCANNER.scan(key_range, duration_s)
