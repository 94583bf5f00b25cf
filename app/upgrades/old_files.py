"""Rewrites the storage files of version 0.8.0 and earlier, if their filters crowd the cache.

Such a file has one filter and one block index, which a lookup loads whole: half a megabyte, where a newer file needs
two parts of 16 KB. That is harmless while they stay cached. A rewritten file takes disk space again in each checkpoint
that has the old one, so no more are rewritten than necessary.
"""

import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.storage.compaction_sizes import ROOM_FACTOR
from rewinddb.storage.engine import StoredFile
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.wiping import rewrite_bytes

log = logging.getLogger("rewinddb.storage")

BYTES_PER_KEY: Final = 1.5  # of the filter and the block index
CACHE_SHARE: Final = 2  # they may take 1/N of the block cache
FILES_AT_ONCE: Final = 8  # each step also rewrites the upper levels, whatever its size
RETRY_S: Final = 600.0
TAIL_BYTES: Final = 1024  # a file ends with the names of its metadata blocks
PARTITIONED_FILTER: Final = b"partitionedfilter."


class OldFileRewriter:
    """Call `tick` every second. `in_thread` runs a blocking call."""

    def __init__(
        self,
        machine: Machine,
        block_cache_bytes: int,
        seconds: MonotonicClock,
        in_thread: Callable[[Callable[[], Any]], Deferred[Any]],
    ) -> None:
        self._machine = machine
        self._max_keys = block_cache_bytes / CACHE_SHARE / BYTES_PER_KEY
        self._in_thread = in_thread
        self._settled: RocksEngine | None = None  # needs no rewriting; a snapshot may bring old files again
        self._task = BackgroundTask(
            "rewriting the storage files of an earlier version", log, retry_s=RETRY_S, seconds=seconds
        )

    def tick(self) -> None:
        engine = cast(RocksEngine, self._machine.engine)
        if engine is not self._settled and engine.governor.allows_compactions and self._task.is_due:
            self._task.start(self._rewrite_some, engine)

    async def _rewrite_some(self, engine: RocksEngine) -> None:
        old = files = engine.files()
        if self._is_too_much(files):
            old = await self._in_thread(lambda: [file for file in files if _is_old(engine.directory, file)])
        if not self._is_too_much(old):
            self._settled = engine
            return
        deepest = max(file.level for file in old)
        chosen = sorted(file for file in old if file.level == deepest)[-FILES_AT_ONCE:]  # rows, before index entries
        ranges = [(chosen[0].first_key, max(file.last_key for file in chosen))]
        if ROOM_FACTOR * rewrite_bytes(files, ranges) > engine.governor.room_bytes():
            self._task.postpone(RETRY_S)
            return
        log.info("rewriting %d of the %d storage files of an earlier version, to save memory", len(chosen), len(old))
        await self._in_thread(partial(engine.compact, ranges, rewrites_all=True))
        if engine is self._machine.engine and engine.is_open and set(engine.files()).issuperset(chosen):
            raise RewindError(f"The storage engine has kept {chosen[0].name}. The file LOG beside it has the reason.")

    def _is_too_much(self, files: list[StoredFile]) -> bool:
        return sum(file.keys for file in files) > self._max_keys


def _is_old(directory: Path, file: StoredFile) -> bool:
    try:
        with (directory / file.name.lstrip("/")).open("rb") as handle:
            return PARTITIONED_FILTER not in os.pread(handle.fileno(), TAIL_BYTES, max(0, file.size_bytes - TAIL_BYTES))
    except FileNotFoundError:  # just compacted
        return False
