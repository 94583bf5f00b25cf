"""The on-disk storage engine: RocksDB through rocksdict, in raw bytes mode, with RocksDB's own WAL disabled.

All workarounds for rocksdict belong here or in `prefetch`. These were found in 0.3.29, and each has a test:

- `Snapshot.items/keys/iter` read live data (only `Snapshot[key]` is fixed), so a view is implemented by an iterator
  created when the view is taken.
- `ReadOptions.set_iterate_lower_bound` sets the *upper* bound and is never called; reverse scans trim their results.
- The upper bound is passed to C++ as a pointer into the Python bytes, which must outlive the iterator. RocksDB allows
  the bound to change between seeks, so a view overwrites those bytes (`_MovingBound`).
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

from __future__ import annotations

import ctypes
import logging
import sys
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
    RdictIter,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from rewinddb.model.errors import (
    Corrupt,
    DiskFull,
    FolderInUse,
    NoSpace,
    Overloaded,
    ReqlOpFailedError,
    RewindError,
    StorageDamaged,
)
from rewinddb.model.scan_pause import SCAN_PAUSE
from rewinddb.storage.compaction_sizes import (
    AMPLE_ROOM_BYTES,
    MAX_FILE_BYTES,
    ROOM_FACTOR,
    STALL_FACTOR,
    file_bytes_for,
    next_compaction_bytes,
    size_options,
)
from rewinddb.storage.compactions import COMPACTIONS, lower_priority
from rewinddb.storage.damage import ENGINE_FAILED, SUSPICIONS, damaged_file
from rewinddb.storage.disk_latency import DiskLatency
from rewinddb.storage.engine import StoredFile, WriteSet, scan
from rewinddb.storage.engine_caches import EngineCaches
from rewinddb.storage.index_lookups import is_lookup
from rewinddb.storage.key_windows import KEY_BYTES, KeyWindows
from rewinddb.storage.layout import OMITTED_HIGH, OMITTED_LOW, UNUSED_PREFIX
from rewinddb.storage.manifest import CURRENT, is_complete
from rewinddb.storage.prefetch import VERSION_PROPERTY, Prefetcher
from rewinddb.storage.rocks_options import (
    DEFAULT_SETTINGS,
    MAX_SKIPS,
    SLOWDOWN_FILES,
    RocksSettings,
    database_options,
)
from rewinddb.storage.tombstone_ranges import TombstoneRanges

log = logging.getLogger("rewinddb.storage")

FORMAT_VERSION: Final = 1
APPLIED_KEY: Final = b"m applied"
APPLIED_BYTES: Final = 10
"""All releases read any length, and each reveals itself by the one that it writes.

Those that do not list the rows that indexes omit write 8 bytes. Version 0.4.0 writes 9, and recomputes its lists
after any other length.
"""
UNLISTING_APPLIED_BYTES: Final = 8
FORMAT_KEY: Final = b"m format"
STEPPED_ROWS: Final = 64  # shorter ranges use an iterator directly, since its status reports errors
MULTI_GET_KEYS: Final = 32  # more in one call would hold the GIL too long where rows are not cached
SCANNED_PER_LOOKUP: Final = 3  # keys that a scan passes in less than the time of one lookup
CHECKPOINT_WAIT_S: Final = 2.0  # how long a checkpoint waits for an entry to be written completely
WINDOW_ROWS: Final = 8  # a reverse scan narrows a window that has this many
FAR_SKIPS_FACTOR: Final = 32
REVERSE_COST: Final = 2  # of skipping a small key, relative to a forward scan
MIN_GAP_S: Final = 0.0005  # a run of tombstones that is passed faster is not worth one of the few remembered gaps
WINDOW_S: Final = 0.008  # the most CPU time that a window should take
INGEST_FILES: Final = SLOWDOWN_FILES // 2  # level 0 file count up to which a running engine ingests more
INGEST_PENDING_BYTES: Final = 32 << 30  # of compactions; RocksDB slows down writes at 64 GiB
BULK_MEMTABLES: Final = 2  # that wait for a flush; RocksDB slows down writes at three
PAUSES_S: Final = (0.001, 0.002, 0.004)  # how long a write waits for a stall to pass
ROOM_CHECKS: Final = 16  # the free space is measured again when 1/N of it has been written,
MIN_UNCHECKED_BYTES: Final = 128 << 10  # within these bounds
MAX_UNCHECKED_BYTES: Final = 64 << 20
_AFTER_ALL_KEYS: Final = b"\xff" * KEY_BYTES
_FILE_FIELDS: Final = itemgetter("start_key", "end_key", "size", "name", "level", "num_deletions", "num_entries")

DAMAGE_HINT: Final = "`rewinddb status` shows how a server with damaged storage is repaired."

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


_AddGap = Callable[[bytes, bytes], None]


class _TooManySkips(RewindError):
    """An iterator reached its limit of skipped tombstones. `rows` are those that it had read."""

    rows: Sequence[tuple[bytes, bytes]] = ()


def convert_error(error: Exception) -> RewindError:
    """Converts a RocksDB error. rocksdict raises plain `Exception`s whose text starts with the status."""
    text = str(error)
    if "Too many internal keys skipped" in text:
        return _TooManySkips(text)
    if (file := damaged_file(text)) is not None:
        SUSPICIONS.report(file)
        return StorageDamaged(f"{ENGINE_FAILED}{text.rstrip('.')}.", DAMAGE_HINT, file)
    if "Write stall" in text:
        return Overloaded("the storage engine is behind with its compactions")
    if "No space left" in text:  # RocksDB keeps its memtables, polls for space every few seconds, and resumes
        return NoSpace(f"the storage engine cannot write: {text}", "Free disk space, then start the server again.")
    if "Read-only file system" in text or "quota" in text:
        return DiskFull(f"the storage engine cannot write: {text}", "Free disk space, then start the server again.")
    if "lock" in text.lower() and ("Resource temporarily unavailable" in text or "No locks available" in text):
        return FolderInUse(f"the storage directory is in use by another process: {text}")
    return Corrupt(f"{ENGINE_FAILED}{text}", "Check the disk and the limits of the server's process.")


def damage_error(file: Path, problem: str) -> RewindError:
    """The error for damage that RocksDB itself overlooks."""
    return convert_error(Exception(f"Corruption: {file} {problem}"))


def has_database(directory: Path) -> bool:
    """Whether a directory has any part of a database that a new one would destroy."""
    return (directory / CURRENT).exists() or any(directory.glob("*.sst"))


def _open(
    directory: Path, settings: RocksSettings, access: AccessType | None = None, cache: Cache | None = None
) -> Rdict:
    if not (directory / CURRENT).exists() and (access is not None or has_database(directory)):
        raise damage_error(directory / CURRENT, "is missing")
    options = database_options(settings, cache)
    families = {"default": options}  # otherwise `settings` would apply only to a new database
    try:
        if access is None:
            return Rdict(str(directory), options, families)
        return Rdict(str(directory), options, families, access)
    except Exception as error:  # rocksdict raises plain Exception
        raise convert_error(error) from error


KeyValue = tuple[bytes, bytes]


class _MovingBound:
    """The upper bound that all views of a database share. Each read sets it first, on the one thread that reads."""

    def __init__(self) -> None:
        self._key = bytes(KEY_BYTES)  # a new object, which nothing else sees
        address = ctypes.cast(ctypes.c_char_p(self._key), ctypes.c_void_p).value or 0
        self._bytes = memoryview((ctypes.c_char * KEY_BYTES).from_address(address)).cast("B")
        self.options = ReadOptions(), ReadOptions()  # of a view's usual iterator, and of its far-reaching one
        for options, skips in zip(self.options, (MAX_SKIPS, FAR_SKIPS_FACTOR * MAX_SKIPS), strict=True):
            options.set_iterate_upper_bound(self._key)
            options.set_max_skippable_internal_keys(skips)

    def set(self, high: bytes) -> None:
        """Its length is fixed, so an iterator may also return `high`, and keys that only add zero bytes to it."""
        self._bytes[:] = high.ljust(KEY_BYTES, b"\0") if len(high) <= KEY_BYTES else _AFTER_ALL_KEYS


def _seek(cursor: RdictIter, low: bytes, high: bytes, reverse: bool) -> Callable[[], None]:
    """Moves an iterator to the first or the last key of [low, high). Returns its method for the next step."""
    if not reverse:
        cursor.seek(low)
        return cursor.next
    cursor.seek_for_prev(high)
    if cursor.valid() and cursor.key() >= high:
        cursor.prev()
    return cursor.prev


def _first_key(cursor: RdictIter, low: bytes, high: bytes) -> bytes | None:
    """Unlike `_walk`, this takes no step beyond that key."""
    cursor.seek(low)
    try:
        cursor.status()
    except Exception as error:
        raise convert_error(error) from error
    return cursor.key() if cursor.valid() and cursor.key() < high else None


def _walk(cursor: RdictIter, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
    """Reads up to `limit` (key, value) pairs of [low, high) with an iterator. Raises Corrupt on a read error."""
    rows: list[KeyValue] = []
    add, valid, key_of, value_of = rows.append, cursor.valid, cursor.key, cursor.value
    if reverse:
        step = _seek(cursor, low, high, reverse)
    else:  # saves a call in each index lookup
        step = cursor.next
        cursor.seek(low)
    for _ in range(limit):
        if not valid():
            try:
                cursor.status()
            except Exception as error:
                raise _walk_error(error, rows) from error
            break
        key = key_of()
        if key < low or key >= high:
            break
        add((key, value_of()))
        if reverse and key == low:  # a further step could skip any number of tombstones
            break
        step()
    return rows


def _walk_error(error: Exception, rows: list[KeyValue]) -> RewindError:
    """As a local of `_walk`, the error would form a cycle that keeps the iterator, and so the database, open."""
    converted = convert_error(error)
    if isinstance(converted, _TooManySkips):
        converted.rows = rows
    return converted


def _walk_values(cursor: RdictIter, low: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Like `_walk` up to the iterator's own bound. Returns the values, and the last key if `limit` was reached."""
    values: list[bytes] = []
    add, valid, value_of, step = values.append, cursor.valid, cursor.value, cursor.next
    cursor.seek(low)
    for _ in range(limit - 1):
        if not valid():
            break
        add(value_of())
        step()
    if valid():
        add(value_of())
        return values, cursor.key()
    try:
        cursor.status()
    except Exception as error:
        raise convert_error(error) from error
    return values, b""


def _last_key(rows: list[KeyValue], limit: int) -> bytes:
    return rows[-1][0] if len(rows) == limit else b""


def _columns(rows: list[KeyValue], skip: int) -> tuple[list[bytes], list[bytes]]:
    """The keys, without their first `skip` bytes, and the values. Two comprehensions are the fastest: 0.1 µs a row."""
    return [key[skip:] for key, _ in rows], [value for _, value in rows]


class RocksReader:
    """The read operations of a database. Used directly, it opens a checkpoint read-only (in about 6 ms).

    Readers with the same `cache` share the blocks of the files that their directories have in common.
    """

    readahead_bytes = 0  # raise for long scans of uncached files
    _get: Callable[[bytes], bytes | None]

    def __init__(self, directory: Path, settings: RocksSettings = DEFAULT_SETTINGS, cache: Cache | None = None) -> None:
        self._tombstones = TombstoneRanges()
        self._adopt(_open(directory, settings, AccessType.read_only(), cache), directory)
        if stale := self._stale_markers():
            get = self._get
            self._get = lambda key: None if key in stale else get(key)

    def _stale_markers(self) -> set[bytes]:
        """The `omitted_key`s, if the last write was by a release that does not maintain what they vouch for."""
        if len(self.get(APPLIED_KEY) or b"") in range(UNLISTING_APPLIED_BYTES + 1, APPLIED_BYTES + 1):
            return set()
        return {key for key, _ in scan(self, OMITTED_LOW, OMITTED_HIGH)}

    def _adopt(self, db: Rdict, directory: Path) -> None:
        self._db: Any = db  # the type stub does not cover raw mode (bytes keys and values)
        self._get = db.get
        self._views: WeakSet[RocksView] = WeakSet()
        self._bound = _MovingBound()
        self.directory = directory
        self.applied_index = int.from_bytes(self.get(APPLIED_KEY) or b"", "big")
        version = self.get(FORMAT_KEY)
        if version is not None and version != bytes([FORMAT_VERSION]):
            db.close()
            raise Corrupt(
                f"{directory} has storage format {version[0]}; this version reads {FORMAT_VERSION}",
                "Use a newer version of RewindDB with this data directory.",
            )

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
            return _columns(self._rows(low, high, limit, reverse), skip)
        except _TooManySkips:
            pass
        with closing(self.view()) as view:
            return view.scan_chunk(low, high, limit, reverse, skip)

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        try:
            return self._values(low, high, limit, reverse)
        except _TooManySkips:
            pass
        with closing(self.view()) as view:
            return view.scan_values(low, high, limit, reverse)

    def _values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        if reverse or limit > STEPPED_ROWS or low >= high or limit <= 0 or self._tombstones.has_gaps(low):
            rows = self._rows(low, high, limit, reverse)
            return [value for _, value in rows], _last_key(rows, limit) if rows else b""
        options = ReadOptions()
        options.set_iterate_upper_bound(high)
        options.set_max_skippable_internal_keys(MAX_SKIPS)
        return _walk_values(self._db.iter(options), low, limit)

    def _rows(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        """Raises _TooManySkips at a long run of tombstones that is not a known gap."""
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
            return _walk(self._db.iter(options), low, high, limit, reverse=False)
        rows: list[KeyValue] = list(islice(self._db.items(backwards=False, from_key=low, read_opt=options), limit))
        if len(rows) < limit:
            start = rows[-1][0] + b"\0" if rows else low
            rows += _walk(self._db.iter(options), start, high, limit - len(rows), reverse=False)
        return rows

    def _reverse_rows(self, options: ReadOptions, low: bytes, high: bytes, limit: int) -> list[KeyValue]:
        if limit <= STEPPED_ROWS:
            return _walk(self._db.iter(options), low, high, limit, reverse=True)
        rows: list[KeyValue] = list(islice(self._db.items(backwards=True, from_key=high, read_opt=options), limit))
        if rows and rows[0][0] >= high:
            del rows[0]
        if rows and rows[-1][0] < low:
            del rows[bisect_left(rows, x=True, key=lambda row: row[0] < low) :]
        elif len(rows) < limit:
            rows += _walk(self._db.iter(options), low, rows[-1][0] if rows else high, limit - len(rows), reverse=True)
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
                rows += _walk(self._db.iter(options), start, high, limit - len(rows), reverse=False)
            return rows

        return next_rows

    def files(self) -> list[StoredFile]:
        return [StoredFile(*_FILE_FIELDS(one)) for one in self._db.live_files()]

    def view(self) -> RocksView:
        near, far = self._bound.options
        view = RocksView(
            (self._db.iter(near), self._db.iter(far)),
            self.applied_index,
            self._bound,
            TombstoneRanges(self._tombstones),
        )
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


class RocksView:
    """A point-in-time view backed by two iterators, which pin the current memtables and files.

    It also serves the scans of its database that meet many tombstones, because those yield (`model/scan_pause`).
    """

    def __init__(
        self, cursors: tuple[RdictIter, RdictIter], applied_index: int, bound: _MovingBound, gaps: TombstoneRanges
    ) -> None:
        self._cursors: tuple[RdictIter, RdictIter] | None = cursors
        self._bound = bound
        self._gaps = gaps
        self.applied_index = applied_index

    def _cursor_below(self, high: bytes, is_far: bool = False) -> RdictIter:
        if self._cursors is None:
            raise RuntimeError("the view is closed")
        self._bound.set(high)
        return self._cursors[is_far]

    def get(self, key: bytes) -> bytes | None:
        cursor = self._cursor_below(key + b"\0")
        cursor.seek(key)
        if cursor.valid():
            return cursor.value() if cursor.key() == key else None
        try:
            cursor.status()
        except Exception as error:
            raise convert_error(error) from error
        return None

    def _rows(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        if low >= high:
            return []
        if not self._gaps.has_gaps(low):
            try:
                return self._walk(low, high, limit, reverse)
            except _TooManySkips:
                pass
        rows: list[KeyValue] = []
        with self._gaps.sharing(low, high) as add_gap:
            while len(rows) < limit and (part := next(self._gaps.subranges(low, high, reverse), None)):
                start, end = part
                try:
                    rows += self._walk(start, end, limit - len(rows), reverse)
                except _TooManySkips as stop:
                    rows += stop.rows
                    if stop.rows:
                        start, end = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", end)
                    found = self._walk_far(start, end, limit - len(rows), reverse, add_gap)
                    if found := found or self._cross(start, end, reverse, add_gap):
                        rows += found
                        start, end = (rows[-1][0], end) if reverse else (start, rows[-1][0] + b"\0")
                        if len(rows) < limit:
                            self._pause()
                low, high = (low, start) if reverse else (end, high)
        return rows

    def _walk(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        return _walk(self._cursor_below(_AFTER_ALL_KEYS if reverse else high), low, high, limit, reverse)

    def _pause(self) -> None:
        SCAN_PAUSE.get()()
        if self._cursors is None:
            raise ReqlOpFailedError("The rows were replaced or closed during the scan. Run the query again.")

    def _walk_far(self, low: bytes, high: bytes, limit: int, reverse: bool, add_gap: _AddGap) -> list[KeyValue]:
        """Returns the next rows that the far-reaching iterator finds in one time slice, which may be none.

        If a deletion has left one row in 300, each has too many tombstones before it for the usual iterator, and
        searching for each by windows would take ten times as long. An error ends the walk, and the next read raises it.
        """
        bound, began_s = _AFTER_ALL_KEYS if reverse else high, time.thread_time()
        _seek(self._cursor_below(bound), low, high, reverse)  # shows what a skip costs, which follows the rows' size
        found_s = time.thread_time()
        if (found_s - began_s) * FAR_SKIPS_FACTOR > WINDOW_S * (REVERSE_COST if reverse else 1):
            return []
        if reverse:  # an iterator has no lower bound, so this keeps it out of the tombstones of the preceding table
            with suppress(_TooManySkips):
                if not (first := _first_key(self._cursor_below(high, is_far=True), low, high)):
                    return []
                low = first
        rows: list[KeyValue] = []
        cursor = self._cursor_below(bound, is_far=True)
        step = _seek(cursor, low, high, reverse)
        while cursor.valid() and low <= (key := cursor.key()) < high:
            previous_s, found_s = found_s, time.thread_time()
            if not rows or found_s - previous_s > MIN_GAP_S:
                add_gap(*((key + b"\0", high) if reverse else (low, key)))
            rows.append((key, cursor.value()))
            if len(rows) >= limit or (reverse and key == low) or found_s - began_s > WINDOW_S:
                break
            low, high = (low, key) if reverse else (key + b"\0", high)
            step()
        return rows

    def _cross(self, low: bytes, high: bytes, reverse: bool, add_gap: _AddGap) -> list[KeyValue]:
        """Returns the first or last row of a range that has many tombstones before it, and records those as a gap.

        An iterator has no lower bound, so even a reverse scan reads each window forward. Small windows cost more per
        key, but skipping large rows takes long, so the far-reaching iterator is used only while it is quick.
        """
        windows, is_far = KeyWindows(low, high, reverse), False
        while windows.low < windows.high:
            start, end = windows.next()
            began_s = time.thread_time()
            try:
                found = _walk(self._cursor_below(end, is_far), start, end, WINDOW_ROWS if reverse else 1, reverse=False)
            except _TooManySkips:
                windows.too_wide()
                is_far = (time.thread_time() - began_s) * (1 if is_far else FAR_SKIPS_FACTOR) < WINDOW_S
            else:
                if len(found) == WINDOW_ROWS:
                    windows.too_wide()
                elif found:
                    add_gap(*((found[-1][0] + b"\0", high) if reverse else (low, found[0][0])))
                    return found[-1:]
                else:
                    windows.passed(start, end)
                    add_gap(*((start, high) if reverse else (low, end)))
                    if windows.low >= windows.high:
                        break
            self._pause()
        return []

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        return _columns(self._rows(low, high, limit, reverse), skip)

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        rows = self._rows(low, high, limit, reverse)
        return [value for _, value in rows], _last_key(rows, limit) if rows else b""

    @property
    def is_open(self) -> bool:
        return self._cursors is not None

    def close(self) -> None:
        self._cursors = None


class RocksEngine(RocksReader):
    """A database open for writing. `pause(seconds)` sleeps between the attempts of a stalled write.

    Attributes:
        on_growth: Called by a write whenever the writes have taken a noticeable part of the free space.
    """

    def __init__(
        self,
        directory: Path,
        settings: RocksSettings = DEFAULT_SETTINGS,
        pause: Callable[[float], None] = time.sleep,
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
        self.shrink_caches = self._caches.shrink
        self._tombstones = TombstoneRanges()
        self.get = self._caches.rows.get  # type: ignore[method-assign]  # bound directly to save a call per read
        self._pause = pause
        self._compacts = settings.compacts
        self.room_bytes = settings.room_bytes or (lambda: sys.maxsize)
        self.on_growth: Callable[[], object] = lambda: None
        self._has_room = settings.room_bytes is None  # for the next compaction
        self._file_bytes, self._max_memtable_bytes = MAX_FILE_BYTES, settings.write_buffer_bytes
        self._unchecked_bytes = 0  # that may be written before `fit_compactions` is due
        self._next_compaction = (-1, 0)  # the version of the set of files, and its `next_compaction_bytes`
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
        self.fit_compactions()
        first = WriteSet()
        first.rows = dict.fromkeys(self._stale_markers())
        if self.get(FORMAT_KEY) is None:
            first.put(FORMAT_KEY, bytes([FORMAT_VERSION]))
        if first.rows:
            self.write(first, self.applied_index)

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
        with suppress(_TooManySkips):  # any other error that has ended the scan is raised here
            if not _walk(self._db.iter(options), low, high, 1, reverse=False):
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
            return _columns(self._timed(self._rows, low, high, limit, reverse), skip)
        except _TooManySkips:
            return super().scan_chunk(low, high, limit, reverse, skip)

    def write(self, changes: WriteSet, applied_index: int) -> None:
        for pause_s in PAUSES_S:
            try:
                return self._write(changes, applied_index)
            except Overloaded:
                self._pause(pause_s)
        COMPACTIONS.resume()  # paused compactions may be the cause of the stall
        return self._write(changes, applied_index)

    def _write(self, changes: WriteSet, applied_index: int) -> None:
        batch = WriteBatch(raw_mode=True)
        for low, high in changes.ranges:
            batch.delete_range(low, high)
        for key, value in changes.rows.items():
            if value is None:
                del batch[key]
            else:
                batch[key] = value  # 1.4 µs, where `put` takes 1.9
        batch[APPLIED_KEY] = applied_index.to_bytes(APPLIED_BYTES, "big")
        self._unchecked_bytes -= batch.size_in_bytes()
        if self._unchecked_bytes < 0:
            self._unchecked_bytes = MAX_UNCHECKED_BYTES
            self.fit_compactions()
            self.on_growth()
            if self._is_compaction_short_of_room():
                self._unchecked_bytes = 0
                raise Overloaded("the storage engine needs the free disk space for a compaction")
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
        if not self._has_room or self._db.property_int_value(PROPERTIES["background_errors"]):
            raise NoSpace("the storage engine cannot compact its files", "Check the disk, and free space on it.")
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
                if self.starts_compactions and self._level0_files() + 1 >= SLOWDOWN_FILES:
                    raise Overloaded("the storage engine is behind with its compactions")
                self._create_checkpoint(directory)
            log_index = self.applied_index
        except Overloaded:
            raise
        except Exception as error:
            raise convert_error(error) from error
        finally:
            self._lock.release()
        for manifest in directory.glob("MANIFEST-*"):  # copied without being read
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
            self._set_options()
            Checkpoint(self._db).create_checkpoint(str(directory))

    def _set_options(self) -> None:
        """RocksDB also writes all its options to a new file."""
        is_disabled = str(not (self._compacts and self._has_room)).lower()
        sizes = size_options(self._file_bytes, self._max_memtable_bytes)
        self._db.set_options({"disable_auto_compactions": is_disabled, **sizes})

    def block_checkpoints(self) -> AbstractContextManager[object]:
        return self._lock

    @property
    def is_open(self) -> bool:
        return self._is_open

    @property
    def allows_compactions(self) -> bool:
        return self._compacts

    @property
    def starts_compactions(self) -> bool:
        """Whether RocksDB may start a compaction at any moment."""
        return self._is_open and self._compacts and self._has_room

    def allow_compactions(self, is_allowed: bool) -> None:
        if is_allowed == self._compacts:
            return
        self._compacts = is_allowed
        self._apply_options()

    def fit_compactions(self) -> None:
        """Sizes compactions for the free space, and pauses them while the next one may not fit.

        Writes call it. Call it every second as well, since other files change the free space too.
        """
        room = self.room_bytes()
        # Only a write renews its allowance. If frequent calls did, no write would ever check whether it has to stall.
        self._unchecked_bytes = min(self._unchecked_bytes, max(MIN_UNCHECKED_BYTES, room // ROOM_CHECKS))
        if (file_bytes := file_bytes_for(room, self._file_bytes)) != self._file_bytes:
            self._file_bytes = file_bytes
            self._apply_options()  # first, because that may move the base level
        has_room = room >= AMPLE_ROOM_BYTES or room > ROOM_FACTOR * self._next_compaction_bytes()
        if has_room != self._has_room:
            self._has_room = has_room
            self._apply_options()

    def _is_compaction_short_of_room(self) -> bool:
        """Whether writes must wait for a running compaction.

        They could push it into the reserve, or add so many files that the next one would never fit.
        """
        room = self.room_bytes()
        if room >= AMPLE_ROOM_BYTES or room >= STALL_FACTOR * self._next_compaction_bytes():
            return False
        return not self._compacting.locked() and self.sizes()["running_compactions"] > 0

    def _next_compaction_bytes(self) -> int:
        version = self._db.property_int_value(VERSION_PROPERTY)
        if version != self._next_compaction[0]:
            self._next_compaction = version, next_compaction_bytes(self.files(), self.base_level)
        return self._next_compaction[1] + self.memtable_bytes  # a flush may come first

    @property
    def base_level(self) -> int:
        """The level into which level 0 is merged."""
        return int(self._db.property_int_value("rocksdb.base-level"))

    @property
    def memtable_bytes(self) -> int:
        """What the next flushes will write."""
        return int(self._db.property_int_value(PROPERTIES["memtable_bytes"]))

    def _apply_options(self) -> None:
        try:
            self._set_options()
        except Exception as error:  # the option applies even if its file cannot be written
            log.info("the storage engine could not record its options: %s", error)

    def report_background_error(self) -> None:
        """Passes the error of a failed compaction to `convert_error`. RocksDB reveals it only to a write."""
        with self._lock:
            try:
                self._db.write(WriteBatch(raw_mode=True))
            except Exception as error:
                log.info("a flush or compaction has failed: %s", convert_error(error).message)

    def sizes(self) -> dict[str, int]:
        return {name: self._db.property_int_value(rocks_name) or 0 for name, rocks_name in PROPERTIES.items()}

    def close(self) -> None:
        COMPACTIONS.resume()  # RocksDB waits for scheduled compactions
        with self._closing:
            if self._is_open:
                self._is_open = False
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
