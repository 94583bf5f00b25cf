"""Tells a storage engine that is behind from one that hangs. Both refuse writes, but only one of them is working."""

import heapq
from contextlib import suppress
from typing import Final

from rewinddb.operating_system.paths import entries
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine

NEWEST_FILES: Final = 16  # more than the flushes and compactions write at once


def engine_activity(engine: RocksEngine) -> object:
    """Returns a value that changes while the engine writes files, or completes reads in its threads."""
    sizes: dict[str, int] = {}
    with suppress(OSError):  # a compaction has just deleted the file
        files = heapq.nlargest(NEWEST_FILES, entries(engine.directory, "*.sst"), key=lambda file: file.name.zfill(20))
        sizes = {file.name: file.stat().st_size for file in files}
    return sizes, engine.prefetcher.threads.wake_count


def is_compacting(machine: Machine) -> bool:
    engine = machine.engine
    return isinstance(engine, RocksEngine) and engine.sizes()["running_compactions"] > 0
