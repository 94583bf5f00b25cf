"""Keeps a reader's earlier checkpoints open while queries still read them, and then deletes them."""

import shutil
from dataclasses import replace
from math import inf
from typing import Any, Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.data.cursor_files import PURGE_GRACE_S, release_for_purge, release_until
from rewinddb.storage.read_states import ReadStates
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

MAX_ENGINES: Final = 16  # each has open files and threads of its own
CACHE_BYTES: Final = 8 << 20


class RetiredEngines:
    """Call `tick` about every second."""

    def __init__(self, states: ReadStates[Any], settings: RocksSettings, seconds: MonotonicClock) -> None:
        self._states = states
        self._settings = replace(settings, cache_bytes=min(CACHE_BYTES, settings.cache_bytes), is_main=False)
        self._seconds = seconds
        self._engines: list[RocksEngine] = []
        self._purge_s = inf

    def add(self, engine: RocksEngine, is_purged: bool) -> None:
        """`is_purged` means that a purge waits for the files of all engines so far."""
        self._engines.append(engine)
        if engine.has_views:
            for _ in engine.resize_caches(self._settings):
                pass
        if is_purged:
            self._purge_s = min(self._purge_s, self._seconds() + PURGE_GRACE_S)
        self.tick()

    def tick(self) -> None:
        if self._seconds() >= self._purge_s:
            release_for_purge(self._states, 0)
        if self._delete_unused() > MAX_ENGINES:
            release_until(self._states, lambda: self._delete_unused() <= MAX_ENGINES, "too many old states are open")
        if not self._delete_unused():
            self._purge_s = inf

    def _delete_unused(self) -> int:
        """Returns the number of engines that remain."""
        for engine in [engine for engine in self._engines if not engine.has_views]:
            self._engines.remove(engine)
            engine.close()
            shutil.rmtree(engine.directory, ignore_errors=True)
        return len(self._engines)
