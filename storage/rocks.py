"""The on-disk storage engine: RocksDB through rocksdict, in raw bytes mode, with RocksDB's own WAL disabled.

`rocks_views` reads across tombstones, and `compaction_governor` fits compactions to the disk. All workarounds for
rocksdict belong in these modules or in `prefetch`. Its version is pinned, and each workaround has a test:

- `Snapshot.items/keys/iter` read live data (only `Snapshot[key]` is fixed), so a view is implemented by an iterator
  created when the view is taken.
- `ReadOptions.set_iterate_lower_bound` sets the *upper* bound and is never called; reverse scans trim their results.
- The upper bound is passed to C++ as a pointer into the Python bytes, which must outlive the iterator. RocksDB allows
  the bound to change between seeks, so a view overwrites those bytes (`MovingBound`).
- `items()` ends on a read error as if the range had ended, so `status()` is checked at the end of a range.
- A write stall holds the GIL, so writes set `no_slowdown` and fail instead. A failed batch cannot be reused.
- `create_checkpoint` holds the GIL while it flushes, so a flush (which releases the GIL) comes first.
- While compactions are paused, a database with a compaction pending does not close.
- Never fork with an open database: its threads do not exist in the child.
- An existing database opens with its original options and RocksDB's default 8 MB block cache, unless the options are
  also passed for its column family.

Measured (2 busy cores, 150,000 rows of 230 bytes): get 3.3-4.5 µs; miss 0.65 µs with the memtable and file bloom
filters (2.9 µs without the memtable's); per range row 0.42-0.49 µs by `items`, 0.61-0.67 µs by an iterator's
valid/key/value/next; an `items` call 2.4 µs; an iterator with one row and its status 3.8 µs.
"""

import logging
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from rocksdict import (
    AccessType,
    BottommostLevelCompaction,
    Cache,
    Checkpoint,
    CompactOptions,
    IngestExternalFileOptions,
    Rdict,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from rewinddb.model.errors import Corrupt, NoSpace, Overloaded
from rewinddb.operating_system.paths import entries, exists
from rewinddb.storage.compaction_governor import CompactionGovernor
from rewinddb.storage.compactions import COMPACTIONS, lower_priority
from rewinddb.storage.disk_latency import DiskLatency
from rewinddb.storage.engine import PinnedBytes, StoredFile, WriteSet
from rewinddb.storage.engine_caches import EngineCaches
from rewinddb.storage.index_lookups import is_lookup
from rewinddb.storage.layout import UNUSED_PREFIX
from rewinddb.storage.manifest import CURRENT, is_complete
from rewinddb.storage.prefetch import Prefetcher
from rewinddb.storage.rocks_errors import TooManySkips, convert_error, damage_error
from rewinddb.storage.rocks_options import DEFAULT_SETTINGS, MAX_SKIPS, SLOWDOWN_FILES, RocksSettings, database_options
from rewinddb.storage.rocks_views import KeyValue, MovingBound, RocksView, columns, last_key, walk, walk_values
from rewinddb.storage.row_watch import RowWatch
from rewinddb.storage.tombstone_ranges import TombstoneRanges

log = logging.getLogger("rewinddb.storage")

FORMAT_VERSION: Final = 1
APPLIED_KEY: Final = b"m applied"
APPLIED_BYTES: Final = 10  # any length is read; `app/upgrades` recognizes old releases by a shorter one
FORMAT_KEY: Final = b"m format"
STEPPED_ROWS: Final = 64  # shorter ranges use an iterator directly, since its status reports errors
MULTI_GET_KEYS: Final = 32  # more in one call would hold the GIL too long where rows are not cached
SCANNED_PER_LOOKUP: Final = 3  # keys that a scan passes in less than the time of one lookup
CHECKPOINT_WAIT_S: Final = 2.0  # how long a checkpoint waits for an entry to be written completely
INGEST_FILES: Final = SLOWDOWN_FILES // 2  # level 0 file count up to which a running engine ingests more
INGEST_PENDING_BYTES: Final = 32 << 30  # of compactions; RocksDB slows down writes at 64 GiB
BULK_MEMTABLES: Final = 2  # that wait for a flush; RocksDB slows down writes at three
STALL_RETRY_S: Final = 0.005
PAUSES_S: Final = (0.001, 0.002, 0.004)  # how long a write waits for a stall to pass
_FILE_FIELDS: Final = itemgetter("start_key", "end_key", "size", "name", "level", "num_deletions", "num_entries")

PROPERTIES: Final = {
    "live_bytes": "rocksdb.estimate-live-data-size",
    "file_bytes": "rocksdb.total-sst-files-size",
    "memtable_bytes": "rocksdb.cur-size-all-mem-tables",
    "cache_bytes": "rocksdb.block-cache-usage",
    "table_reader_bytes": "rocksdb.estimate-table-readers-mem",
    "compaction_pending_bytes": "rocksdb.estimate-pending-compaction-bytes",
    "running_compactions": "rocksdb.num-running-compactions",
    "running_flushes": "rocksdb.num-running-flushes",
    "keys": "rocksdb.estimate-num-keys",
    "is_write_stopped": "rocksdb.is-write-stopped",
    "background_errors": "rocksdb.background-errors",
}


def has_database(directory: Path) -> bool:
    """Whether a directory has any part of a database that a new one would destroy."""
    return exists(directory / CURRENT) or any(entries(directory, "*.sst"))


def outlasting_stalls[T](write: Callable[[], T]) -> T:
    """Repeats a write for as long as a slow disk stalls the storage engine."""
    while True:
        try:
            return write()
        except Overloaded:
            time.sleep(STALL_RETRY_S)


def _open(
    directory: Path, settings: RocksSettings, access: AccessType | None = None, cache: Cache | None = None
) -> Rdict:
    if not exists(directory / CURRENT) and (access is not None or has_database(directory)):
        raise damage_error(directory / CURRENT, "is missing")
    options = database_options(settings, cache)
    families = {"default": options}  # otherwise `settings` would apply only to a new database
    try:
        if access is None:
            return Rdict(str(directory), options, families)
        return Rdict(str(directory), options, families, access)
    except Exception as error:  # rocksdict raises plain Exception
        raise convert_error(error) from error


class RocksReader:
    """The read operations of a database. Used directly, it opens a checkpoint read-only (in about 6 ms).

    Readers with the same `cache` share the blocks of the files that their directories have in common.
    """

    readahead_bytes = 0  # raise for long scans of uncached files
    _get: Callable[[bytes], bytes | None]

    def __init__(self, directory: Path, settings: RocksSettings = DEFAULT_SETTINGS, cache: Cache | None = None) -> None:
        self._tombstones = TombstoneRanges()
        self._adopt(_open(directory, settings, AccessType.read_only(), cache), directory)

    def _adopt(self, db: Rdict, directory: Path) -> None:
        self._db: Any = db  # the type stub does not cover raw mode (bytes keys and values)
        self._get = db.get
        self._views: WeakSet[RocksView] = WeakSet()
        self._bound = MovingBound()
        self.directory = directory
        self.applied_index = int.from_bytes(self.get(APPLIED_KEY) or b"", "big")
        version = self.get(FORMAT_KEY)
        if version is not None and version != bytes([FORMAT_VERSION]):
            db.close()
            raise Corrupt(
                f"{directory} has storage format {version[0]}; this version reads {FORMAT_VERSION}",
                "Use a newer version of RewindDB with this data directory.",
            )
        if version is not None:
            self._bound.check(db, FORMAT_KEY)

    def get(self, key: bytes) -> bytes | None:
        try:
            return self._get(key)
        except Exception as error:  # rocksdict raises plain Exception
            raise convert_error(error) from error

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        found: list[bytes | None] = []
        try:
            for start in range(0, len(keys), MULTI_GET_KEYS):
                found += self._db.get(list(keys[start : start + MULTI_GET_KEYS]))
        except Exception as error:
            raise convert_error(error) from error
        return found

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        try:
            return columns(self._rows(low, high, limit, reverse), skip)
        except TooManySkips:
            pass
        with closing(self.view()) as view:
            return view.scan_chunk(low, high, limit, reverse, skip)

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        try:
            return self._values(low, high, limit, reverse)
        except TooManySkips:
            pass
        with closing(self.view()) as view:
            return view.scan_values(low, high, limit, reverse)

    def _values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        if reverse or limit > STEPPED_ROWS or low >= high or limit <= 0 or self._tombstones.has_gaps(low):
            rows = self._rows(low, high, limit, reverse)
            return [value for _, value in rows], last_key(rows, limit) if rows else b""
        options = ReadOptions()
        options.set_iterate_upper_bound(high)
        options.set_max_skippable_internal_keys(MAX_SKIPS)
        return walk_values(self._db.iter(options), low, limit)

    def _rows(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        """Raises TooManySkips at a long run of tombstones that is not a known gap."""
        if not self._tombstones.has_gaps(low):
            return self._read_range(low, high, limit, reverse)
        rows: list[KeyValue] = []
        for start, end in self._tombstones.subranges(low, high, reverse):
            rows += self._read_range(start, end, limit - len(rows), reverse)
            if len(rows) >= limit:
                break
        return rows

    def _read_range(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        """Reads a chunk of rows: 4 µs of setup, then 0.5 µs per row (0.7 µs in short chunks).

        A short range, such as an index lookup, uses one iterator, which can distinguish the end from an error. A longer
        chunk uses `items`, which builds its tuples in C. If `items` ends before the limit, an iterator continues from
        there to check for an error.
        """
        if low >= high or limit <= 0:
            return []
        options = ReadOptions()
        if self.readahead_bytes:
            options.set_readahead_size(self.readahead_bytes)
        options.set_iterate_upper_bound(high)  # `high` must outlive the iterator; this frame keeps it alive
        options.set_max_skippable_internal_keys(MAX_SKIPS)
        if reverse:
            return self._reverse_rows(options, low, high, limit)
        if limit <= STEPPED_ROWS:
            return walk(self._db.iter(options), low, high, limit, reverse=False)
        rows: list[KeyValue] = list(islice(self._db.items(backwards=False, from_key=low, read_opt=options), limit))
        if len(rows) < limit:
            start = rows[-1][0] + b"\0" if rows else low
            rows += walk(self._db.iter(options), start, high, limit - len(rows), reverse=False)
        return rows

    def _reverse_rows(self, options: ReadOptions, low: bytes, high: bytes, limit: int) -> list[KeyValue]:
        if limit <= STEPPED_ROWS:
            return walk(self._db.iter(options), low, high, limit, reverse=True)
        rows: list[KeyValue] = list(islice(self._db.items(backwards=True, from_key=high, read_opt=options), limit))
        if rows and rows[0][0] >= high:
            del rows[0]
        if rows and rows[-1][0] < low:
            del rows[bisect_left(rows, x=True, key=lambda row: row[0] < low) :]
        elif len(rows) < limit:
            rows += walk(self._db.iter(options), low, rows[-1][0] if rows else high, limit - len(rows), reverse=True)
        return rows

    def row_reader(self, low: bytes, high: bytes) -> Callable[[int], list[KeyValue]]:
        """Returns a function that reads the next n rows of [low, high), or fewer at the end. Raises Corrupt.

        It keeps one iterator for the whole range, so read-ahead data is not read twice as in a chunked scan.
        """
        options: Any = ReadOptions()  # the stub lacks the argument of `fill_cache`
        if self.readahead_bytes:
            options.set_readahead_size(self.readahead_bytes)
        options.fill_cache(False)  # each block is read once, and caching it would add a tenth to the time  # noqa: FBT003
        options.set_iterate_upper_bound(high)  # `high` must outlive the iterator; the closure keeps it alive
        following = self._db.items(backwards=False, from_key=low, read_opt=options) if low < high else iter(())
        start = low

        def next_rows(limit: int) -> list[KeyValue]:
            nonlocal start
            rows: list[KeyValue] = list(islice(following, limit))
            if rows:
                start = rows[-1][0] + b"\0"
            if len(rows) < limit and start < high:
                rows += walk(self._db.iter(options), start, high, limit - len(rows), reverse=False)
            return rows

        return next_rows

    def files(self) -> list[StoredFile]:
        return [StoredFile(*_FILE_FIELDS(one)) for one in self._db.live_files()]

    def view(self) -> RocksView:
        near, far = self._bound.options
        iterators = self._db.iter(near), self._db.iter(far)
        view = RocksView(iterators, self.applied_index, self._bound, TombstoneRanges(self._tombstones))
        self._views.add(view)
        return view

    def _close_views(self) -> None:
        for view in list(self._views):
            view.close()

    def close(self) -> None:
        self._close_views()
        self._get = _closed
        self._db.close()


def _closed(key: bytes) -> bytes | None:
    raise RuntimeError(f"the storage engine is closed; cannot read {key!r}")


class RocksEngine(RocksReader):
    """A database open for writing. `pause(seconds)` sleeps between the attempts of a stalled write."""

    def __init__(
        self, directory: Path, settings: RocksSettings = DEFAULT_SETTINGS, pause: Callable[[float], None] = time.sleep
    ) -> None:
        self._lock = threading.RLock()  # a checkpoint may be taken on another thread, between two writes
        self._closing = threading.Lock()  # rocksdict refuses to close while another thread flushes
        self._compacting = threading.Lock()
        self.latency = DiskLatency(self._cached_block_bytes)
        self._timed = timed = self.latency.timed
        self._uncached_values = partial(timed, super()._values)
        self._caches = EngineCaches(
            settings, partial(timed, super().get), partial(timed, super().get_many), self._uncached_values
        )
        self.resize_caches = self._caches.resize
        self.columns = self._caches.columns
        self._tombstones = TombstoneRanges()
        self.get = self._caches.rows.get  # type: ignore[method-assign]  # bound directly to save a call per read
        self._pause = pause
        self._is_open = True
        directory.mkdir(parents=True, exist_ok=True)
        db = _open(directory, settings, cache=self._caches.blocks)
        write_options: Any = WriteOptions()
        write_options.disable_wal = True  # a property, contrary to the type stub
        write_options.no_slowdown = True
        db.set_write_options(write_options)
        lower_priority()
        self.prefetcher = Prefetcher(db, directory, self._caches, self._tombstones, self.latency)
        self._adopt(db, directory)
        self.governor = CompactionGovernor(db, settings, self.files)
        self.governor.fit_compactions()
        if self.get(FORMAT_KEY) is None:
            first = WriteSet()
            first.put(FORMAT_KEY, bytes([FORMAT_VERSION]))
            self.write(first, self.applied_index)
            self._bound.check(db, FORMAT_KEY)

    def _cached_block_bytes(self) -> int | None:
        return self._caches.block_bytes_unless_full()

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._caches.rows.get_many(keys)

    def _values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        if 0 < limit <= STEPPED_ROWS and not reverse and is_lookup(low, high):
            return self._caches.lookups.values(low, high, limit)
        return self._uncached_values(low, high, limit, reverse)

    def existing(self, keys: Sequence[bytes]) -> set[bytes]:
        """Scans as far as the stored keys are about as dense as these, and looks up the rest."""
        options, high = ReadOptions(), keys[-1] + b"\0"
        options.set_iterate_upper_bound(high)  # `high` must outlive the iterator; this frame keeps it alive
        options.set_max_skippable_internal_keys(MAX_SKIPS)
        scanned = list(islice(self._db.keys(from_key=keys[0], read_opt=options), SCANNED_PER_LOOKUP * len(keys)))
        found, low = set(keys).intersection(scanned), scanned[-1] + b"\0" if scanned else keys[0]
        with suppress(TooManySkips):  # any other error that has ended the scan is raised here
            if not walk(self._db.iter(options), low, high, 1, reverse=False):
                return found
        for start in range(bisect_left(keys, low), len(keys), MULTI_GET_KEYS):
            some = keys[start : start + MULTI_GET_KEYS]
            found.update([key for key, row in zip(some, super().get_many(some), strict=True) if row is not None])
        return found

    def has_cached_lookup(self, low: bytes, high: bytes, limit: int) -> bool:
        """Whether a forward `scan_values` would be answered by the cache of index lookups."""
        return limit <= STEPPED_ROWS and is_lookup(low, high) and self._caches.lookups.has(low)

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        try:
            return columns(self._timed(self._rows, low, high, limit, reverse), skip)
        except TooManySkips:
            return super().scan_chunk(low, high, limit, reverse, skip)

    def write(self, changes: WriteSet, applied_index: int) -> None:
        for pause_s in PAUSES_S:
            try:
                return self._write(changes, applied_index)
            except Overloaded:
                self._pause(pause_s)
        COMPACTIONS.resume()  # paused compactions may be the cause of the stall
        return self._write(changes, applied_index)

    def get_uncached(self, key: bytes) -> bytes | None:
        return super().get(key)

    def watch_rows(self, prefix: bytes) -> RowWatch | None:
        return self._caches.rows.watch(prefix)

    def _write(self, changes: WriteSet, applied_index: int) -> None:
        batch = WriteBatch(raw_mode=True)
        for low, high in changes.ranges:
            batch.delete_range(low, high)
        for key, value in sorted(changes.rows.items()):  # the memtable then finds each place near the last
            if value is None:
                del batch[key]
            else:
                batch[key] = value  # 1.4 µs, where `put` takes 1.9
        batch[APPLIED_KEY] = applied_index.to_bytes(APPLIED_BYTES, "big")
        governor = self.governor
        governor.unchecked_bytes -= batch.size_in_bytes()
        if governor.unchecked_bytes < 0:
            governor.before_growth(self._compacting.locked())
        with self._lock:
            try:
                self._db.write(batch)
            except Exception as error:
                raise convert_error(error) from error
            self.applied_index = applied_index
        if changes.ranges:
            self._forget()
        self._caches.written(changes.rows)
        self._tombstones.written(changes.rows)

    def view(self) -> RocksView:
        with self._lock:
            return super().view()

    @property
    def has_views(self) -> bool:
        """Whether any view is still open."""
        return any(view.is_open for view in self._views)

    @property
    def files_version(self) -> int:
        version: int = self._db.property_int_value("rocksdb.current-super-version-number")
        return version

    def pinned_bytes(self, is_retired: bool) -> PinnedBytes:
        size = self._db.property_int_value
        memory, disk = size("rocksdb.size-all-mem-tables"), size(PROPERTIES["file_bytes"])
        if is_retired:
            return PinnedBytes(memory + size(PROPERTIES["cache_bytes"]), disk)
        live_memory, live_disk = size(PROPERTIES["memtable_bytes"]), size("rocksdb.live-sst-files-size")
        return PinnedBytes(max(0, memory - live_memory), max(0, disk - live_disk))

    def flush(self) -> int:
        covered = self.applied_index
        with self._closing:
            if self._is_open:
                try:
                    self._db.flush()
                except Exception as error:
                    raise convert_error(error) from error
        return covered

    def compact(self, ranges: Sequence[tuple[bytes, bytes]], rewrites_all: bool = False) -> None:
        """Compacts key ranges, which frees the space of deleted keys. Blocks, so run it in a thread.

        Without `rewrites_all`, a file may move to the last level as it is, with the keys of its tombstones. RocksDB
        does not report a compaction that fails, so `storage/wiping` checks the files afterwards.
        """
        options = CompactOptions()
        if rewrites_all:
            options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        options.set_exclusive_manual_compaction(False)
        with self._compacting:
            try:
                for low, high in ranges:
                    if self._is_open:
                        self._db.compact_range(low, high, options)
            except Exception as error:
                raise convert_error(error) from error

    def grow_manifest(self, size: int) -> None:
        """Adds at least `size` bytes to RocksDB's manifest, by means of a file with a key of that size. Blocks."""
        with self._lock:
            try:
                self._db.delete(UNUSED_PREFIX + bytes(size))
            except Exception as error:
                raise convert_error(error) from error
        self.flush()
        self.compact([(UNUSED_PREFIX, UNUSED_PREFIX + b"\1")], rewrites_all=True)

    def file_inodes(self) -> set[int]:
        """The inodes of the files that hold the present state."""
        inodes = set()
        for file in self._db.live_files():
            with suppress(FileNotFoundError):  # just compacted
                inodes.add((self.directory / file["name"].lstrip("/")).stat().st_ino)
        return inodes

    def ingest(self, files: Sequence[Path]) -> None:
        """Ingests SST files (storage/bulk_load) by moving them. Their keys must not already exist."""
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            self._db.ingest_external_file([str(file) for file in files], options)
        except Exception as error:
            raise convert_error(error) from error
        self._forget()

    def check_ingest_room(self) -> None:
        """Raises Overloaded while compactions are behind. Bulk work must check this before it adds files to level 0.

        RocksDB slows down all writes of an engine together. So bulk work has to wait at half of each limit, or the
        application's writes would wait with it.
        """
        pending_bytes = self._db.property_int_value(PROPERTIES["compaction_pending_bytes"]) or 0
        if self._level0_files() < INGEST_FILES and pending_bytes < INGEST_PENDING_BYTES:
            return
        if not self.governor.has_room or self._db.property_int_value(PROPERTIES["background_errors"]):
            raise NoSpace("the storage engine cannot compact its files.", "Check the disk, and free space on it.")
        COMPACTIONS.resume()
        raise Overloaded("the storage engine is behind with its compactions")

    def check_bulk_write_room(self) -> None:
        """Like `check_ingest_room`, for bulk writes, which must also leave the application a memtable to fill."""
        if (self._db.property_int_value("rocksdb.num-immutable-mem-table") or 0) >= BULK_MEMTABLES:
            if self._db.property_int_value(PROPERTIES["background_errors"]):
                return  # the flushes have stopped, and the write reports why
            raise Overloaded("the storage engine is behind with its flushes")
        self.check_ingest_room()

    def _level0_files(self) -> int:
        return int(self._db.property_value("rocksdb.num-files-at-level0") or 0)

    def _forget(self) -> None:
        self._caches.forget()
        self._tombstones.forget()

    def checkpoint(self, directory: Path) -> int:
        self.flush()  # releases the GIL; the checkpoint itself flushes the little that is written later
        if not self._lock.acquire(timeout=CHECKPOINT_WAIT_S):
            raise Overloaded("a large entry is being applied")
        try:
            with self._closing:
                if not self._is_open:  # as when a snapshot replaces it
                    raise Overloaded("the storage engine was closed before its checkpoint was taken")
                # A checkpoint flushes, which adds a file to level 0. If that reaches the limit, RocksDB first waits for
                # a compaction, and holds the GIL meanwhile. It does not wait while compactions are disabled.
                if self.governor.starts_compactions and self._level0_files() + 1 >= SLOWDOWN_FILES:
                    raise Overloaded("the storage engine is behind with its compactions")
                self._create_checkpoint(directory)
            log_index = self.applied_index
        except Overloaded:
            raise
        except Exception as error:
            raise convert_error(error) from error
        finally:
            self._lock.release()
        for manifest in entries(directory, "MANIFEST-*"):  # copied without being read
            if not is_complete(manifest.read_bytes()):
                raise damage_error(self.directory / manifest.name, "does not match its checksums")
        return log_index

    def _create_checkpoint(self, directory: Path) -> None:
        try:
            Checkpoint(self._db).create_checkpoint(str(directory))
        except Exception as error:
            if "/OPTIONS-" not in str(error):
                raise
            log.warning("the storage engine rewrites its options file, which a checkpoint needs: %s", error)
            self.governor.set_options()
            Checkpoint(self._db).create_checkpoint(str(directory))

    def block_checkpoints(self) -> AbstractContextManager[object]:
        return self._lock

    @property
    def is_open(self) -> bool:
        return self._is_open

    def report_background_error(self) -> None:
        """Passes the error of a failed compaction to `convert_error`. RocksDB reveals it only to a write."""
        with self._lock:
            try:
                self._db.write(WriteBatch(raw_mode=True))
            except Exception as error:
                log.info("a flush or compaction has failed: %s", convert_error(error).message)

    @property
    def file_bytes(self) -> int:
        return self._db.property_int_value(PROPERTIES["file_bytes"]) or 0

    def sizes(self) -> dict[str, int]:
        return {name: self._db.property_int_value(rocks_name) or 0 for name, rocks_name in PROPERTIES.items()}

    def close(self) -> None:
        COMPACTIONS.resume()  # RocksDB waits for scheduled compactions
        with self._closing:
            if self._is_open:
                self._is_open = False
                self.governor.close()
                self._forget()
                self._close_views()
                self.prefetcher.close()
                is_compacting = self._compacting.locked()
                if is_compacting:
                    self._db.cancel_all_background(wait=False)  # flushes first, and makes the flush of `close` fail
                try:
                    with self._compacting:
                        super().close()
                except Exception as error:  # closing flushes the memtables, whose data is also in the log
                    if not is_compacting:
                        log.warning("the storage engine could not flush while closing: %s", convert_error(error))
