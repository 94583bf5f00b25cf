"""Connects time-travel queries to a server."""

from __future__ import annotations

import time
from collections.abc import Callable

from twisted.internet.threads import deferToThread

from rewinddb.backup.service.restore.restore_runner import RestoreRunner
from rewinddb.backup.service.time_travel.cache import TimeTravelCache
from rewinddb.backup.service.wiring import WORK_DIR
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.host.data_directory import DataDirectory


def wire_time_travel(
    restores: RestoreRunner, fibers: FiberPool, folder: DataDirectory, now_ms: Callable[[], int]
) -> TimeTravelCache:
    """Builds the cache of recovery targets. Call its `tick` once per second."""
    return TimeTravelCache(restores.past, folder.path / WORK_DIR, fibers, deferToThread, time.monotonic, now_ms)
