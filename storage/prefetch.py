"""Loads the blocks that a read will need into RocksDB's block cache, in threads that do not hold the GIL.

Invariant: a prefetch returns no data. The read itself follows on the serving thread, so its result and its order
among writes are the same with or without one. A prefetch that fails or loads too little only makes that read slow.

In rocksdict only the batched `get([key])` releases the GIL, and only `key_may_exist` avoids the disk. Iterators do
neither. A range is therefore prefetched by looking up absent keys (`range_probes`). Bloom filters would answer such a
lookup without loading anything, so probes go to a secondary instance of the database that ignores the filters and
shares the block cache.
"""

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
from rewinddb.storage.key_loader import MAX_JOB_KEYS, KeyLoader
from rewinddb.storage.range_probes import forward_probes, reverse_probes
from rewinddb.storage.read_threads import ReadThreads, Soon
from rewinddb.storage.rocks_options import MAX_SKIPS, unfiltered_options
from rewinddb.storage.tombstone_ranges import TombstoneRanges

log = logging.getLogger("rewinddb.storage")

JOBS_PER_READ: Final = 16  # the probes of a view are divided into this many jobs, or more if they would be too large
MISS_STREAK: Final = 8  # after N consecutive misses, only every Nth get probes the block cache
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
        self.threads = ReadThreads()
        self.load_keys = KeyLoader(partial(self._read, db), self.threads, caches, latency).load
        self._secondary: Any = None
        self._secondary_version: int | None = None
        self._is_closed = False
        self._miss_streak = 0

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

    def is_likely_cached(self, key: bytes) -> bool:
        """Like `is_cached`, but while nearly all keys miss the block cache, it probes it only for a sample."""
        if self._caches.rows.has(key):
            return True
        self._miss_streak += 1
        if self._miss_streak > MISS_STREAK and self._miss_streak % MISS_STREAK:
            return False
        if is_cached := self.is_cached(key):
            self._miss_streak = 0
        return is_cached

    def view_jobs(self, keys: Sequence[bytes]) -> list[Job]:
        """The jobs that load these keys for a view, which reads them with its iterator and so needs more blocks."""
        if not self._catch_up():
            return []
        probes = [probe for key in keys for probe in (key, key + b"\0") if self._is_uncached(probe)]
        size = min(len(probes) // JOBS_PER_READ + 1, MAX_JOB_KEYS)
        return [partial(self._probe, [probes[at : at + size]]) for at in range(0, len(probes), size)]

    def range_jobs(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> list[Job]:
        """The job that loads the first `limit` keys of [low, high), or none if they are cached."""
        if low >= high or not self._catch_up():
            return []
        missing = self._range_probes(list(self._tombstones.subranges(low, high, reverse)), limit, reverse)
        first = next(missing, None)
        return [] if first is None else [partial(self._probe, chain([first], missing))]

    def _is_uncached(self, probe: bytes) -> bool:
        return _cached_value(self._secondary, probe) is _UNKNOWN

    def _range_probes(self, ranges: list[tuple[bytes, bytes]], limit: int, reverse: bool) -> Iterator[list[bytes]]:
        for low, high in ranges:
            options = ReadOptions()
            options.set_iterate_upper_bound(high)  # `high` must outlive the iterator; this frame keeps it alive
            options.set_max_skippable_internal_keys(MAX_SKIPS)  # the prefetch ends there
            probes = reverse_probes if reverse else forward_probes
            limit -= yield from probes(self._db.iter(options), low, high, limit, self._is_uncached)
            if limit <= 0:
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
                self.threads.resume(done)

        for job in jobs:
            self.threads.submit(job, soon, finished)

    def _probe(self, batches: Iterable[list[bytes]]) -> float:
        waits_s = []
        try:
            for probes in batches:
                if self._is_closed:
                    break
                waits_s.append(self._read(self._secondary, probes, are_adjacent=True)[1])
        except Exception as error:  # of the iterator; the read that follows reports it
            log.debug("a prefetch failed: %s", error)
        return sum(waits_s) / max(len(waits_s), 1)

    def _read(self, db: Any, keys: list[bytes], are_adjacent: bool = False) -> tuple[list[bytes | None], float]:
        """See `key_loader.Read`. Adjacent keys count as one read."""
        if self._is_closed:
            return [], 0.0
        before, began_s = thread_usage(), perf_counter()
        try:
            values = db.get(keys)
        except Exception as error:  # the read that follows reports it, unless the file was merely compacted away
            log.debug("a prefetch failed: %s", error)
            values = []
        return values, blocked_s(perf_counter() - began_s, before, thread_usage()) / (1 if are_adjacent else len(keys))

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
        self.threads.close()
        secondary, self._secondary = self._secondary, None
        if secondary is not None:
            secondary.close()


def _cached_value(db: Any, key: bytes) -> Any:
    """The key's value, None if it has none, or `_UNKNOWN` if only the disk can tell.

    `key_may_exist(key, True)` leaks 32 bytes whenever it returns False, so the variant without a value comes first.
    """
    if not db.key_may_exist(key):
        return None
    may_exist, value = db.key_may_exist(key, fetch=True)
    if not may_exist:  # another thread has just loaded the block
        return None
    return value or _UNKNOWN  # a secondary instance reports an unknown value as b""
