"""Frees the disk space of dropped tables and indexes.

A drop only writes a range tombstone. RocksDB would keep the files until other writes happen to compact that range.

A compaction of the range first rewrites the rows of other tables that share files with it. Where the disk has no room
for that, the engine is reopened without the files that hold only dropped data, which takes no space. That also clears
the error of a compaction that has met a full disk, after which RocksDB cancels others without reporting it.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from math import inf, isinf
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.storage.compaction_sizes import ROOM_FACTOR, Ranges, files_within, freeing_bytes
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import ESTIMATE_FACTOR, estimate_live_bytes

log = logging.getLogger("rewinddb.storage")

DELAY_S: Final = 5.0  # after a drop, so that the drops of one script share a compaction
INTERVAL_S: Final = 60.0  # between compactions, each of which also rewrites the neighbors' files
RETRY_S: Final = 5.0
RECENT_S: Final = 30.0  # another member may have ended its shortage before this one applies the drop
MIN_ROWS: Final = 100  # a smaller table is worth a compaction only if it begins or ends a file


@dataclass(eq=False, repr=False)
class DroppedSpaceCollector:
    """Call `tick` every second.

    Args:
        in_thread: Runs a blocking call.
        is_short: Returns whether writes are refused for lack of space.
        free_bytes: Returns the free space, including the reserve.
        reopen_without: Reopens the engine without the files that lie within some ranges. None on a branch.
        is_cluster_short: Returns whether writes are refused because other members lack space.

    Attributes:
        required_bytes: The free space for which a compaction is waiting to end a shortage, or 0.
    """

    machine: Machine
    seconds: MonotonicClock
    in_thread: Callable[[Callable[[], None]], Deferred[Any]]
    disk: Disk
    is_short: Callable[[], bool] = lambda: False
    free_bytes: Callable[[], float] = lambda: inf
    reopen_without: Callable[[Ranges], Awaitable[None]] | None = None
    is_cluster_short: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self._cluster_short_s = -inf
        self._engine: RocksEngine | None = None  # the engine whose files were last examined
        self._dead: set[bytes] = set()  # the prefixes that remain to be freed
        self._ends_shortage = False  # the disk has been full meanwhile, so their compaction may use the reserve
        self.required_bytes = 0
        self._has_failed = False  # a compaction of these has not fit
        self._is_stuck = False  # the last attempt has freed nothing
        self._due_s: float | None = None
        self._compacted_s = -INTERVAL_S
        self._freeing = BackgroundTask(
            "freeing the space of dropped tables", log, retry_s=RETRY_S, seconds=self.seconds
        )

    def tick(self) -> None:
        self._start_if_due()
        self.disk.is_freeing = self._freeing.is_running or (self._may_free and not self._is_stuck)

    @property
    def _may_free(self) -> bool:
        engine = cast(RocksEngine, self.machine.engine)
        return engine.governor.allows_compactions and bool(self.machine.dropped or self._dead)

    def _start_if_due(self) -> None:
        machine, now_s = self.machine, self.seconds()
        engine = cast(RocksEngine, machine.engine)
        if self.is_cluster_short():
            self._cluster_short_s = now_s
        if self._due_s is None and (machine.dropped or self._dead or engine is not self._engine):
            self._due_s = max(now_s + DELAY_S, self._compacted_s + INTERVAL_S)
        if self.disk.has_released:  # it is large, and no longer counts against the history's share
            self.disk.has_released, self._is_stuck = False, False
            self._due_s = None if self._due_s is None else now_s
        if self._due_s is None or not self._freeing.is_due or machine.has_partial_entry:
            return
        if not engine.governor.allows_compactions:  # one that met damage would stop all writes
            return
        if now_s >= self._due_s or self.is_short() or self.disk.is_low:
            self._due_s = None
            self._find_dead(engine)
            if self._dead:
                # A full leader refuses writes just before its followers are full too. If they waited for their own
                # shortage, they would keep the dropped rows until even less room is left to compact them.
                self._ends_shortage |= self.is_short() or now_s - self._cluster_short_s < RECENT_S
                self._freeing.start(self._free, engine)

    def _find_dead(self, engine: RocksEngine) -> None:
        dropped, min_rows = self.machine.dropped, 1 if self.is_short() else MIN_ROWS
        dead = {prefix for prefix, rows in dropped.items() if rows >= min_rows}
        if dropped or engine is not self._engine:
            # File boundaries also reveal drops from before a restart or a snapshot.
            edges = {key[:PREFIX_BYTES] for file in engine.files() for key in (file.first_key, file.last_key)}
            dead |= {prefix for prefix in edges if prefix[:1] in b"ri"}
            self._has_failed = False
        dropped.clear()
        self._engine, self._dead = engine, (self._dead | dead) - self._live_prefixes()

    def _live_prefixes(self) -> set[bytes]:
        tables = self.machine.catalog.stored_tables
        indexes = (index.index_id for table in tables.values() for index in table.indexes.values())
        return {*map(table_prefix, tables), *map(sindex_prefix, indexes)}

    def _live_bytes(self, engine: RocksEngine) -> float:
        """Estimates the data that remains, since a file's size does not show how much of it was dropped."""
        rows: dict[bytes, int] = {}
        for table in self.machine.catalog.stored_tables.values():
            if any(index.definition.get("multi") for index in table.indexes.values()):
                return inf  # the number of its entries is unknown
            prefixes = (table_prefix(table.table_id), *(sindex_prefix(one.index_id) for one in table.indexes.values()))
            rows |= dict.fromkeys(prefixes, self.machine.store.stored_count(table.table_id))
        return estimate_live_bytes(engine, rows)

    async def _free(self, engine: RocksEngine) -> None:
        ranges, files, room = _ranges(self._dead, self._live_prefixes()), engine.files(), engine.governor.room_bytes()
        errors, file_bytes = engine.sizes()["background_errors"], sum(file.size_bytes for file in files)
        needed = freeing_bytes(files, engine.governor.base_level, ranges)
        fits, may_be_cancelled = needed <= room, errors and room < file_bytes
        self._is_stuck = True
        if self._has_failed and not fits:
            return
        live_bytes = inf if fits else self._live_bytes(engine)
        fits = fits or ROOM_FACTOR * live_bytes <= room
        # What it writes at least, if all dropped data is in its input. Without an estimate, only an attempt shows it.
        least_bytes = 0 if isinf(live_bytes) else int(ESTIMATE_FACTOR * max(0, needed - file_bytes + live_bytes))
        may_use_reserve = self._ends_shortage and least_bytes < self.free_bytes()
        if self.reopen_without is not None and (may_be_cancelled or (not fits and files_within(files, ranges))):
            await self.reopen_without(ranges)
            self._is_stuck = engine is self.machine.engine
        elif not fits and not may_use_reserve:
            self.required_bytes = least_bytes if self._ends_shortage else 0
            self._freeing.postpone(RETRY_S)
        else:
            await self.in_thread(partial(engine.compact, ranges))
            self._compacted_s = self.seconds()
            self._has_failed = engine is self.machine.engine and engine.sizes()["background_errors"] > errors
            self.required_bytes = 0
            if not self._has_failed:
                self._dead, self._ends_shortage, self._is_stuck = set(), False, False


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
