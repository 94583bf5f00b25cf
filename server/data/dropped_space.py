"""Frees the disk space of dropped tables and indexes.

A drop only writes a range tombstone. RocksDB would keep the files until other writes happen to compact that range.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine

log = logging.getLogger("rewinddb.storage")

DELAY_S: Final = 5.0  # after a drop, so that the drops of one script share a compaction
INTERVAL_S: Final = 60.0  # between compactions, each of which also rewrites the neighbors' files
MIN_ROWS: Final = 100  # a smaller table is worth a compaction only if it begins or ends a file


class DroppedSpaceCollector:
    """Call `tick` every second. `in_thread` runs a blocking call."""

    def __init__(
        self, machine: Machine, seconds: MonotonicClock, in_thread: Callable[[Callable[[], None]], Deferred[Any]]
    ) -> None:
        self._machine = machine
        self._seconds = seconds
        self._in_thread = in_thread
        self._engine: RocksEngine | None = None  # the engine whose files were last examined
        self._due_s: float | None = None
        self._compaction = BackgroundTask(
            "freeing the space of dropped tables", log, retry_s=INTERVAL_S, seconds=seconds
        )

    def tick(self) -> None:
        machine, now_s = self._machine, self._seconds()
        if self._due_s is None and (machine.dropped or machine.engine is not self._engine):
            self._due_s = now_s + DELAY_S
        if self._due_s is None or now_s < self._due_s or not self._compaction.is_due or machine.has_partial_entry:
            return
        engine = cast(RocksEngine, machine.engine)
        if not engine.allows_compactions:  # one that met damage would stop all writes
            return
        self._due_s, self._engine = None, engine
        dead = {prefix for prefix, rows in machine.dropped.items() if rows >= MIN_ROWS}
        machine.dropped.clear()
        # File boundaries also reveal drops from before a restart or a snapshot.
        live = self._live_prefixes()
        edges = {key[:PREFIX_BYTES] for file in engine.files() for key in (file.first_key, file.last_key)}
        dead |= {prefix for prefix in edges if prefix[:1] in b"ri" and prefix not in live}
        if dead:
            self._compaction.start(self._compact, engine, _ranges(dead, live))

    def _live_prefixes(self) -> set[bytes]:
        tables = self._machine.catalog.stored_tables
        indexes = (index.index_id for table in tables.values() for index in table.indexes.values())
        return {*map(table_prefix, tables), *map(sindex_prefix, indexes)}

    async def _compact(self, engine: RocksEngine, ranges: list[tuple[bytes, bytes]]) -> None:
        await self._in_thread(partial(engine.compact, ranges))
        self._compaction.postpone(INTERVAL_S)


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
