"""Frees the disk space of dropped tables and indexes.

A drop only writes a range tombstone. RocksDB would keep the files until other writes happen to compact that range.

A compaction of the range first rewrites the rows of other tables that share files with it. Where the disk has no room
for that, the engine is reopened without the files that hold only dropped data, which takes no space. That also clears
the error of a compaction that has met a full disk, after which RocksDB cancels others without reporting it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.storage.compaction_sizes import ROOM_FACTOR, Ranges, files_within, freeing_bytes
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import estimate_live_bytes

log = logging.getLogger("rewinddb.storage")

DELAY_S: Final = 5.0  # after a drop, so that the drops of one script share a compaction
INTERVAL_S: Final = 60.0  # between compactions, each of which also rewrites the neighbors' files
RETRY_S: Final = 5.0
MIN_ROWS: Final = 100  # a smaller table is worth a compaction only if it begins or ends a file


class DroppedSpaceCollector:
    """Call `tick` every second.

    Args:
        in_thread: Runs a blocking call.
        is_short: Returns whether writes are refused for lack of space. Nothing is postponed then.
        reopen_without: Reopens the engine without the files that lie within some ranges. None on a branch.
    """

    def __init__(
        self,
        machine: Machine,
        seconds: MonotonicClock,
        in_thread: Callable[[Callable[[], None]], Deferred[Any]],
        is_short: Callable[[], bool] = lambda: False,
        reopen_without: Callable[[Ranges], Awaitable[None]] | None = None,
    ) -> None:
        self._machine = machine
        self._seconds = seconds
        self._in_thread = in_thread
        self._is_short = is_short
        self._reopen_without = reopen_without
        self._engine: RocksEngine | None = None  # the engine whose files were last examined
        self._dead: set[bytes] = set()  # the prefixes that remain to be freed
        self._has_failed = False  # a compaction of these has not fit
        self._due_s: float | None = None
        self._compacted_s = -INTERVAL_S
        self._freeing = BackgroundTask("freeing the space of dropped tables", log, retry_s=RETRY_S, seconds=seconds)

    def tick(self) -> None:
        machine, now_s = self._machine, self._seconds()
        engine = cast(RocksEngine, machine.engine)
        if self._due_s is None and (machine.dropped or self._dead or engine is not self._engine):
            self._due_s = max(now_s + DELAY_S, self._compacted_s + INTERVAL_S)
        if self._due_s is None or not self._freeing.is_due or machine.has_partial_entry:
            return
        if not engine.allows_compactions:  # one that met damage would stop all writes
            return
        if now_s >= self._due_s or self._is_short():
            self._due_s = None
            self._find_dead(engine)
            if self._dead:
                self._freeing.start(self._free, engine)

    def _find_dead(self, engine: RocksEngine) -> None:
        dropped, min_rows = self._machine.dropped, 1 if self._is_short() else MIN_ROWS
        dead = {prefix for prefix, rows in dropped.items() if rows >= min_rows}
        if dropped or engine is not self._engine:
            # File boundaries also reveal drops from before a restart or a snapshot.
            edges = {key[:PREFIX_BYTES] for file in engine.files() for key in (file.first_key, file.last_key)}
            dead |= {prefix for prefix in edges if prefix[:1] in b"ri"}
            self._has_failed = False
        dropped.clear()
        self._engine, self._dead = engine, (self._dead | dead) - self._live_prefixes()

    def _live_prefixes(self) -> set[bytes]:
        tables = self._machine.catalog.stored_tables
        indexes = (index.index_id for table in tables.values() for index in table.indexes.values())
        return {*map(table_prefix, tables), *map(sindex_prefix, indexes)}

    def _does_rest_fit(self, engine: RocksEngine) -> bool:
        """Whether all live data fits once more. The sizes of the files do not show how much of them was dropped."""
        rows: dict[bytes, int] = {}
        for table in self._machine.catalog.stored_tables.values():
            if any(index.definition.get("multi") for index in table.indexes.values()):
                return False  # the number of its entries is unknown
            prefixes = (table_prefix(table.table_id), *(sindex_prefix(one.index_id) for one in table.indexes.values()))
            rows |= dict.fromkeys(prefixes, self._machine.store.stored_count(table.table_id))
        return not self._has_failed and ROOM_FACTOR * estimate_live_bytes(engine, rows) <= engine.room_bytes()

    async def _free(self, engine: RocksEngine) -> None:
        ranges, files = _ranges(self._dead, self._live_prefixes()), engine.files()
        errors = engine.sizes()["background_errors"]
        fits = freeing_bytes(files, engine.base_level, ranges) <= engine.room_bytes() or self._does_rest_fit(engine)
        may_be_cancelled = errors and engine.room_bytes() < sum(file.size_bytes for file in files)
        if self._has_failed and not fits:
            return
        if self._reopen_without is not None and (may_be_cancelled or (not fits and files_within(files, ranges))):
            await self._reopen_without(ranges)
        elif fits or self._is_short():  # then this is what the reserve is for
            await self._in_thread(partial(engine.compact, ranges))
            self._compacted_s = self._seconds()
            self._has_failed = engine is self._machine.engine and engine.sizes()["background_errors"] > errors
            if not self._has_failed:
                self._dead.clear()


def _ranges(dead: set[bytes], live: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """The key ranges of the dead prefixes, joined where nothing live lies between them."""
    ranges: list[tuple[bytes, bytes]] = []
    previous = b""
    for prefix in sorted(dead.union(live)):
        if prefix in dead:
            is_joined = previous in dead and previous[0] == prefix[0]
            ranges.append((ranges.pop()[0] if is_joined else prefix, prefix_end(prefix)))
        previous = prefix
    return ranges
