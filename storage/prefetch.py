"""Loads the blocks that a read will need into RocksDB's block cache, in threads that do not hold the GIL.

Invariant: a prefetch returns no data. The read itself follows on the serving thread, so its result and its order
among writes are the same with or without one. A prefetch that fails or loads too little only makes that read slow.

In rocksdict only the batched `get([key])` releases the GIL, and only `key_may_exist` avoids the disk. Iterators do
neither. A range is therefore prefetched by looking up a *probe*, the absent key just after each key of the range, which
loads the block with the next key from every file. Bloom filters would answer such a lookup without loading anything,
so probes go to a secondary instance of the database that ignores the filters and shares the block cache.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from time import perf_counter
from typing import Any, Final

from rocksdict import AccessType, Rdict, ReadOptions

from rewinddb.storage.disk_latency import DiskLatency, blocked_s, thread_usage
from rewinddb.storage.engine_caches import EngineCaches
from rewinddb.storage.read_threads import ReadThreads, Soon
from rewinddb.storage.rocks_options import unfiltered_options
from rewinddb.storage.row_cache import LOOKUP_KEYS
from rewinddb.storage.tombstone_ranges import TombstoneRanges

log = logging.getLogger("rewinddb.storage")

THREADS: Final = 64  # started on demand
JOBS_PER_READ: Final = 16  # a read of many keys is divided into this many jobs,
MAX_JOB_KEYS: Final = 16  # or into more if they would be larger than this
SECONDARY_DIR: Final = "secondary"  # holds only the secondary instance's info log
VERSION_PROPERTY: Final = "rocksdb.current-super-version-number"  # changes with the set of files
_UNKNOWN: Final = object()

Job = Callable[[], float]
"""Loads blocks, and returns the mean time that one read waited."""


class Prefetcher:
    """Plans and runs the prefetches of one engine. Jobs run on any thread, everything else on the serving thread."""

    def __init__(
        self, db: Rdict, directory: Path, caches: EngineCaches, tombstones: TombstoneRanges, latency: DiskLatency
    ) -> None:
        self._db: Any = db
        self._directory = directory
        self._caches = caches
        self._tombstones = tombstones
        self._latency = latency
        self._threads: ReadThreads[float] = ReadThreads(THREADS)
        self._secondary: Any = None
        self._secondary_version: int | None = None
        self._is_closed = False

    # -- planning

    def is_cached(self, key: bytes, keeps: bool = True) -> bool:
        """Whether a key can be read without the disk. With `keeps`, its value enters the row cache."""
        rows = self._caches.rows
        if rows.has(key):
            return True
        value = _cached_value(self._db, key)
        if value is _UNKNOWN:
            return False
        if keeps:
            rows.add(key, value)
        return True

    def key_jobs(self, keys: Sequence[bytes], is_view: bool = False) -> list[Job]:
        """The jobs that load these keys. A view reads keys with its iterator, and so needs more blocks."""
        if not is_view:
            keeps = len(keys) <= LOOKUP_KEYS
            return self._divided(self._db, [key for key in keys if not self.is_cached(key, keeps)])
        if not self._catch_up():
            return []
        probes = (probe for key in keys for probe in (key, key + b"\0"))
        return self._divided(self._secondary, list(self._uncached(probes)))

    def range_jobs(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> list[Job]:
        """The job that loads the first `limit` keys of [low, high), or none if they are cached."""
        if low >= high or not self._catch_up():
            return []
        missing = self._uncached(self._probes(list(self._tombstones.subranges(low, high, reverse)), limit, reverse))
        first = next(missing, None)
        if first is None:
            return []
        return [partial(self._load, self._secondary, ([probe] for probe in chain([first], missing)))]

    def _divided(self, db: Any, keys: list[bytes]) -> list[Job]:
        size = min(len(keys) // JOBS_PER_READ + 1, MAX_JOB_KEYS)
        return [partial(self._load, db, [keys[at : at + size]]) for at in range(0, len(keys), size)]

    def _uncached(self, probes: Iterable[bytes]) -> Iterator[bytes]:
        db = self._secondary
        return (probe for probe in probes if _cached_value(db, probe) is _UNKNOWN)

    def _probes(self, ranges: list[tuple[bytes, bytes]], limit: int, reverse: bool) -> Iterator[bytes]:
        """Steps through the ranges, and yields before each step the probes that load what the step will read."""
        for low, high in ranges:
            options = ReadOptions()
            options.set_iterate_upper_bound(high)  # `high` must outlive the iterator; this frame keeps it alive
            cursor = self._db.iter(options)
            for probes in _steps_back(cursor, low, high) if reverse else _steps(cursor, low):
                yield from probes
                limit -= 1
                if limit < 0:  # a scan steps once beyond its last row
                    return

    # -- running

    def start(self, jobs: Sequence[Job], soon: Soon, done: Callable[[], object]) -> None:
        """Runs the jobs, then calls `done` on the serving thread."""
        left = len(jobs)

        def finished(waited_s: float) -> None:
            nonlocal left
            self._latency.note_prefetch(waited_s)
            left -= 1
            if not left:
                done()

        for job in jobs:
            self._threads.submit(job, soon, finished)

    def _load(self, db: Any, batches: Iterable[list[bytes]]) -> float:
        waited_s, count = 0.0, 0
        try:
            for keys in batches:
                if self._is_closed:
                    break
                before, began_s = thread_usage(), perf_counter()
                db.get(keys)
                waited_s += blocked_s(perf_counter() - began_s, before, thread_usage())
                count += len(keys)
        except Exception as error:  # the read that follows reports it, unless the file was merely compacted away
            log.debug("a prefetch failed: %s", error)
        return waited_s / max(count, 1)

    # -- the secondary instance

    def _catch_up(self) -> bool:
        """Opens the secondary instance, or updates its list of files. Returns whether it can be used."""
        version = self._db.property_int_value(VERSION_PROPERTY)
        if version != self._secondary_version:
            self._secondary_version = version
            try:
                if self._secondary is None:
                    options = unfiltered_options(self._caches.blocks)
                    access = AccessType.secondary(str(self._directory / SECONDARY_DIR))
                    self._secondary = Rdict(str(self._directory), options, {"default": options}, access)
                else:
                    self._secondary.try_catch_up_with_primary()
            except Exception as error:  # tried again after the next flush or compaction
                log.warning("scans cannot be prefetched, so they may delay other queries: %s", error)
        return self._secondary is not None

    def tick(self) -> None:
        """Call every second."""
        if self._secondary is not None:
            self._catch_up()  # closes deleted files, which frees their space

    def close(self) -> None:
        """Waits for the reads in progress. Jobs that have not started finish without reading."""
        self._is_closed = True
        self._threads.close()
        secondary, self._secondary = self._secondary, None
        if secondary is not None:
            secondary.close()


def _cached_value(db: Any, key: bytes) -> Any:
    """The key's value, None if it has none, or `_UNKNOWN` if only the disk can tell.

    `key_may_exist(key, True)` leaks 32 bytes whenever it returns False, so the variant without a value comes first.
    """
    if not db.key_may_exist(key):
        return None
    may_exist, value = db.key_may_exist(key, True)
    if not may_exist:  # another thread has just loaded the block
        return None
    return value or _UNKNOWN  # a secondary instance reports an unknown value as b""


def _steps(cursor: Any, low: bytes) -> Iterator[Sequence[bytes]]:
    yield low, low + b"\0"  # a lookup of `low` alone ends at the first file that has that key
    cursor.seek(low)
    while cursor.valid():
        yield (cursor.key() + b"\0",)
        cursor.next()


def _steps_back(cursor: Any, low: bytes, high: bytes) -> Iterator[Sequence[bytes]]:
    """A lookup cannot reach the block before a key, so these probes are extrapolated from the keys seen so far."""
    yield high, _subtract(high, 1, len(high))
    cursor.seek_for_prev(high)
    first = last = b""
    count = 0
    while cursor.valid() and (key := cursor.key()) >= low:
        if count:
            width = max(len(first), len(last), len(key))
            step, distance = (_number(other, width) - _number(key, width) for other in (last, first))
            yield [max(low, _subtract(key, by, width)) for by in (2 * step, 4 * distance // count)]
        else:
            first = key
        last, count = key, count + 1
        cursor.prev()


def _number(key: bytes, width: int) -> int:
    return int.from_bytes(key.ljust(width, b"\0"), "big")


def _subtract(key: bytes, amount: int, width: int) -> bytes:
    return max(0, _number(key, width) - amount).to_bytes(width, "big")
